//! The assignments that the masters sent to this node.
//!
//! Invariant: the accepted term never decreases, even across restarts. Within a session, the generation never
//! decreases. A delta is applied only to the generation that it was computed from.
//!
//! See `lifecycle` for how the agent acts on assignments.

use std::{collections::BTreeMap, sync::Arc};

use serde::{Deserialize, Serialize};
use skein_common::{
    InstanceId,
    instance::{
        DesiredState,
        assignment::{Assignment, AssignmentContent, AssignmentUpdate},
    },
};

/// The set of assignments, and how current it is.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Assignments {
    /// The highest term accepted so far; 0 = none.
    term: u64,
    generation: u64,
    set: BTreeMap<InstanceId, Arc<Assignment>>,
    /// A full set was received in this session, so deltas may follow.
    #[serde(skip)]
    synced: bool,
    /// A full set was received since this agent started: instances missing from it are no longer wanted.
    #[serde(skip)]
    authoritative: bool,
}

/// The result of an update.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UpdateOutcome {
    Accepted,
    /// Already known, or older than what is known: nothing to do.
    Known,
    /// The update comes from a deposed leader, whose session must be closed.
    LowerTerm {
        obeyed: u64,
        offered: u64,
    },
    /// An update was missed: request a full set.
    Gap {
        held: u64,
        from: u64,
    },
}

impl Assignments {
    /// Starts a session with the leader of `term`. Its first set is accepted regardless of its generation, because each
    /// session restarts the generation count.
    ///
    /// # Errors
    /// `LowerTerm`, if a leader with a higher term has already been accepted.
    pub fn begin_session(&mut self, term: u64) -> Result<(), UpdateOutcome> {
        self.check_term(term)?;
        self.term = term;
        self.synced = false;
        Ok(())
    }

    /// Returns the state after a restart: the assignments apply, but instances missing from them may still be wanted.
    #[must_use]
    pub fn remembered(self) -> Self {
        Self { synced: false, authoritative: false, ..self }
    }

    /// Makes every instance stop, until a leader sends another set. Stopped containers and their volumes are kept.
    pub fn revoke(&mut self) {
        for assignment in self.set.values_mut().map(Arc::make_mut) {
            (assignment.desired, assignment.awaits_creation) =
                (assignment.desired.max(DesiredState::Stop), false);
        }
    }

    pub fn apply(&mut self, update: AssignmentUpdate) -> UpdateOutcome {
        if let Err(refused) = self.check_term(update.term) {
            return refused;
        }
        if update.term > self.term {
            self.term = update.term;
            self.synced = false;
        }
        match update.content {
            AssignmentContent::Full(assignments) => self.replace(update.generation, assignments),
            AssignmentContent::Delta { from, upserts, removals } => {
                self.change(from, update.generation, upserts, &removals)
            }
        }
    }

    fn check_term(&self, offered: u64) -> Result<(), UpdateOutcome> {
        if offered < self.term {
            Err(UpdateOutcome::LowerTerm { obeyed: self.term, offered })
        } else {
            Ok(())
        }
    }

    fn replace(&mut self, generation: u64, assignments: Vec<Assignment>) -> UpdateOutcome {
        if self.synced && generation < self.generation {
            return UpdateOutcome::Known;
        }
        self.set = assignments.into_iter().map(|each| (each.instance, Arc::new(each))).collect();
        self.generation = generation;
        self.synced = true;
        self.authoritative = true;
        UpdateOutcome::Accepted
    }

    fn change(
        &mut self,
        from: u64,
        generation: u64,
        upserts: Vec<Assignment>,
        removals: &[InstanceId],
    ) -> UpdateOutcome {
        if self.synced && generation <= self.generation {
            return UpdateOutcome::Known;
        }
        if !self.synced || from != self.generation {
            return UpdateOutcome::Gap { held: self.generation, from };
        }
        for instance in removals {
            self.set.remove(instance);
        }
        self.set.extend(upserts.into_iter().map(|each| (each.instance, Arc::new(each))));
        self.generation = generation;
        UpdateOutcome::Accepted
    }

    /// The highest term accepted so far; 0 = none.
    #[must_use]
    pub const fn term(&self) -> u64 {
        self.term
    }

    #[must_use]
    pub const fn generation(&self) -> u64 {
        self.generation
    }

    /// Whether instances missing from the set are no longer wanted. After a restart this needs a full set, because the
    /// checkpoint may be older than a container that was created just before.
    #[must_use]
    pub const fn is_authoritative(&self) -> bool {
        self.authoritative
    }

    #[must_use]
    pub fn get(&self, instance: InstanceId) -> Option<&Arc<Assignment>> {
        self.set.get(&instance)
    }

    pub fn iter(&self) -> impl Iterator<Item = &Arc<Assignment>> {
        self.set.values()
    }

    #[must_use]
    pub fn len(&self) -> usize {
        self.set.len()
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.set.is_empty()
    }
}

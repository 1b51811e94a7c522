//! Selects the instances of a service whose logs are shown.
//!
//! Invariant: the selection is pure. The default is the output of running instances, and `previous` selects the output
//! of containers that have exited. A slot in which nothing runs shows its last output in both while it waits for a
//! restart, so that the cause of a crash is never hidden.

use std::collections::BTreeMap;

use skein_common::{
    Revision,
    instance::{AttemptProgress, Instance, InstancePhase, Slot},
};

/// The properties of an instance that the selection depends on.
#[derive(Debug, Clone, Copy)]
pub struct Candidate {
    slot: Slot,
    created: Revision,
    progress: AttemptProgress,
    is_placed: bool,
}

impl From<&Instance> for Candidate {
    fn from(instance: &Instance) -> Self {
        Self {
            slot: instance.slot,
            created: instance.created_revision,
            progress: instance.observed.progress,
            is_placed: instance.node.is_some(),
        }
    }
}

impl Candidate {
    /// How many of its containers have started. The current attempt's container may not have started yet.
    pub fn containers(&self) -> u32 {
        let phase = self.progress.phase;
        let has_started = phase >= InstancePhase::Starting && phase != InstancePhase::Rejected;
        if self.is_placed { self.progress.attempt.saturating_sub(u32::from(!has_started)) } else { 0 }
    }

    /// Whether its first container has yet to start.
    pub fn is_upcoming(&self) -> bool {
        !self.progress.phase.is_terminal() && self.containers() == 0
    }

    fn is_running(&self) -> bool {
        !self.progress.phase.is_terminal() && self.containers() > 0
    }
}

/// A stream to request from an agent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogSelection {
    /// Position among the candidates.
    pub position: usize,
    /// Read the container before the current attempt.
    pub previous: bool,
}

/// Selects the streams. With `previous`, these are the earlier containers of running instances, and replaced instances.
pub fn choose(candidates: &[Candidate], previous: bool) -> Vec<LogSelection> {
    let mut slots = BTreeMap::<Slot, Vec<usize>>::new();
    for (position, candidate) in candidates.iter().enumerate() {
        slots.entry(candidate.slot).or_default().push(position);
    }
    let mut chosen = Vec::new();
    for mut slot in slots.into_values() {
        slot.sort_by_key(|position| candidates[*position].created);
        let runs = slot.iter().any(|position| candidates[*position].is_running());
        let last_with_output = slot.iter().rfind(|position| candidates[**position].containers() > 0);
        // If no instance has output, select the latest one so that it reports why.
        let last = last_with_output.or(slot.last()).copied();
        let latest = slot.last().copied();
        for position in slot {
            let candidate = &candidates[position];
            let is_present = if runs { candidate.is_running() } else { Some(position) == last };
            let is_replaced = !candidate.is_running()
                && (runs || Some(position) != latest || candidate.progress.phase == InstancePhase::Rejected);
            let is_chosen = match (previous, is_replaced) {
                (false, _) => is_present,
                (true, true) => candidate.containers() > 0,
                (true, false) => candidate.progress.attempt > 1,
            };
            if is_chosen {
                chosen.push(LogSelection { position, previous: previous && !is_replaced });
            }
        }
    }
    chosen
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the positions of the selected instances; `p` marks the previous container.
    fn chosen(instances: &[(u32, InstancePhase, u32)], previous: bool) -> String {
        let candidate = |(created, (slot, phase, attempt)): (u64, &(u32, InstancePhase, u32))| Candidate {
            slot: Slot::Number(*slot),
            created: Revision(created),
            progress: AttemptProgress { attempt: *attempt, phase: *phase },
            is_placed: *phase != InstancePhase::Pending,
        };
        let candidates: Vec<Candidate> = (1..).zip(instances).map(candidate).collect();
        let found = choose(&candidates, previous).into_iter();
        let shown = found.map(|one| format!("{}{}", one.position, if one.previous { "p" } else { "" }));
        shown.collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn previous_selects_exited_containers_instead_of_running_ones() {
        use InstancePhase::{Assigned, Failed, Pending, Ready, Rejected, Stopped};
        for (what, instances, present, ended) in [
            ("a replaced one", vec![(1, Stopped, 1), (1, Ready, 1)], "1", "0"),
            ("a restarted one", vec![(1, Ready, 3)], "0", "0p"),
            ("a first crash, before the restart", vec![(1, Assigned, 2)], "0", "0p"),
            ("a second crash, before the restart", vec![(1, Assigned, 3)], "0", "0p"),
            ("two during a rollout", vec![(1, Ready, 1), (1, Ready, 1)], "0 1", ""),
            ("a crash, and no room since", vec![(1, Failed, 1), (1, Pending, 1)], "0", "0"),
            ("a job that is done", vec![(1, Stopped, 1)], "0", ""),
            ("an image that is missing", vec![(1, Rejected, 1)], "0", ""),
            ("a slot that waits for a node", vec![(1, Pending, 1)], "0", ""),
            ("two slots", vec![(2, Ready, 1), (1, Ready, 2)], "1 0", "1p"),
        ] {
            assert_eq!(chosen(&instances, false), present, "{what}");
            assert_eq!(chosen(&instances, true), ended, "{what}");
        }
    }
}

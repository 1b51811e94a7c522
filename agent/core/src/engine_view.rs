//! The latest observed state of the engine, which stays correct when observations arrive out of order.
//!
//! Invariant: an inspection or a completed action updates an instance only if it is more recent than what is already
//! known. Observations are ordered by the [`ObservationSequence`] number taken when they happened, not by arrival.
//!
//! See `lifecycle` for the decisions based on this state.

use std::collections::BTreeMap;

use skein_common::InstanceId;

use crate::container::SeenContainer;

/// A position in the order of events on this node. It is taken from a single counter when an inspection starts and when
/// an action finishes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct ObservationSequence(pub u64);

/// The containers that the engine listed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ContainerList {
    /// Taken before the engine was queried.
    pub at: ObservationSequence,
    /// `None` = all of this node's containers.
    pub only: Option<InstanceId>,
    pub containers: Vec<SeenContainer>,
}

/// The engine's response about one container, which is cheaper to request than a [`ContainerList`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ContainerCheck {
    /// Taken before the engine was queried.
    pub at: ObservationSequence,
    pub instance: InstanceId,
    /// The engine's id.
    pub container: String,
    /// `None` = it is gone.
    pub found: Option<SeenContainer>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct EngineView {
    instances: BTreeMap<InstanceId, SeenInstance>,
    listed: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
struct SeenInstance {
    at: ObservationSequence,
    /// By attempt, lowest first.
    containers: Vec<SeenContainer>,
}

impl EngineView {
    /// Whether all containers have been listed at least once, so that a container missing here does not exist.
    pub(crate) const fn is_complete(&self) -> bool {
        self.listed
    }

    pub(crate) fn containers(&self, instance: InstanceId) -> &[SeenContainer] {
        self.instances.get(&instance).map_or(&[], |seen| &seen.containers)
    }

    pub(crate) fn runs(&self, instance: InstanceId, id: &str) -> bool {
        self.containers(instance).iter().any(|each| each.id == id && each.status.is_running())
    }

    pub(crate) fn instances(&self) -> impl Iterator<Item = (InstanceId, &[SeenContainer])> {
        self.instances.iter().map(|(id, seen)| (*id, seen.containers.as_slice()))
    }

    pub(crate) fn apply_list(&mut self, look: ContainerList) {
        let mut shown: BTreeMap<InstanceId, Vec<SeenContainer>> = BTreeMap::new();
        match look.only {
            Some(instance) => {
                shown.insert(instance, Vec::new());
            }
            None => {
                self.listed = true;
                // These instances have no containers left, and every inspection still in flight is as old as this one.
                self.instances.retain(|_, seen| !seen.containers.is_empty() || seen.at > look.at);
                shown.extend(self.instances.keys().map(|instance| (*instance, Vec::new())));
            }
        }
        for container in look.containers {
            shown.entry(container.instance).or_default().push(container);
        }
        for (instance, mut containers) in shown {
            let seen = self.instances.entry(instance).or_default();
            if look.at > seen.at {
                containers.sort_by_key(|container| container.attempt);
                *seen = SeenInstance { at: look.at, containers };
            }
        }
    }

    /// The instance to which a container belongs.
    fn holder(&self, id: &str) -> Option<InstanceId> {
        self.instances().find(|(_, all)| all.iter().any(|one| one.id == id)).map(|(instance, _)| instance)
    }

    /// The check may name the instance that created the container, instead of the one that has inherited it.
    pub(crate) fn apply_check(&mut self, glance: ContainerCheck) {
        let ContainerCheck { at, instance, container, found } = glance;
        let holder = self.holder(&container).unwrap_or(instance);
        let instance = found.as_ref().map_or(holder, |found| found.instance);
        if [holder, instance].iter().all(|id| at > self.instances.entry(*id).or_default().at) {
            self.remove(at, holder, &container);
            found.into_iter().for_each(|found| self.add(at, found));
        }
    }

    /// Records the container of an attempt, and takes it from the attempt that had it before.
    pub(crate) fn add(&mut self, at: ObservationSequence, container: SeenContainer) {
        let is_known = self
            .containers(container.instance)
            .iter()
            .any(|known| known.id == container.id && known.attempt == container.attempt);
        if let Some(holder) = self.holder(&container.id).filter(|_| !is_known) {
            self.remove(at, holder, &container.id);
        }
        let seen = self.instances.entry(container.instance).or_default();
        seen.at = seen.at.max(at);
        if !is_known {
            // A kept container that no longer fits has returned to its earlier attempt.
            seen.containers.retain(|known| !(known.is_reused && known.attempt == container.attempt));
            seen.containers.push(container);
            seen.containers.sort_by_key(|container| container.attempt);
        }
    }

    pub(crate) fn remove(&mut self, at: ObservationSequence, instance: InstanceId, id: &str) {
        if let Some(seen) = self.instances.get_mut(&instance) {
            seen.at = seen.at.max(at);
            seen.containers.retain(|container| container.id != id);
        }
    }

    /// Records that an action changed the instance, so inspections that started earlier are stale.
    pub(crate) fn touch(&mut self, at: ObservationSequence, instance: InstanceId) {
        let seen = self.instances.entry(instance).or_default();
        seen.at = seen.at.max(at);
    }
}

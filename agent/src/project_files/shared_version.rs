//! Decides which versions of a shared volume a new instance must not revert.
//!
//! After `up web`, the other services that mount its directory still have the previous version in their specs.

use std::collections::BTreeSet;

use skein_common::{ServiceId, instance::DesiredState, service::Generation};

/// An instance on this node that mounts the volume. It may have terminated.
#[derive(Debug, Clone, Copy)]
pub(super) struct VolumeUser<'a> {
    pub service: ServiceId,
    pub generation: Generation,
    pub desired: DesiredState,
    pub reference: &'a str,
}

/// The other versions that other services run. It omits the version that the service itself is leaving, so that a
/// rollback of several services takes effect with the first of them.
pub(super) fn versions_of_others<'a>(own: VolumeUser<'_>, all: &[VolumeUser<'a>]) -> BTreeSet<&'a str> {
    let predecessors =
        all.iter().filter(|one| one.service == own.service && one.generation != own.generation);
    let previous = predecessors.max_by_key(|one| one.generation).map(|one| one.reference);
    let running = all.iter().filter(|one| one.service != own.service && one.desired == DesiredState::Run);
    running.map(|one| one.reference).filter(|one| *one != own.reference && Some(*one) != previous).collect()
}

/// Whether only stopped services have unpacked this version. Unlike a rollback, a stop does not withdraw it.
pub(super) fn is_of_stopped_service(reference: &str, all: &[VolumeUser<'_>]) -> bool {
    let mut users = all.iter().filter(|one| one.reference == reference).peekable();
    users.peek().is_some()
        && users.all(|own| {
            let mut instances = all.iter().filter(|one| one.service == own.service);
            instances.all(|one| one.desired != DesiredState::Run && one.generation <= own.generation)
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn user(service: u64, generation: u64, desired: DesiredState, reference: &str) -> VolumeUser<'_> {
        VolumeUser {
            service: ServiceId::from_random(service),
            generation: Generation(generation),
            desired,
            reference,
        }
    }

    #[test]
    fn a_stop_does_not_withdraw_a_version() {
        use DesiredState::{Run, Stop};
        let (worker, web) = (user(1, 1, Run, "v1"), user(2, 2, Stop, "v2"));
        assert!(is_of_stopped_service("v2", &[worker, web, user(2, 1, Stop, "v1")]));
        assert!(!is_of_stopped_service("v2", &[worker, web, user(2, 1, Run, "v1")]));
        assert!(!is_of_stopped_service("v2", &[worker]));
        let migration = user(3, 2, Stop, "v2");
        assert!(!is_of_stopped_service("v2", &[migration, web, user(2, 1, Run, "v1")]));
    }

    #[test]
    fn only_a_service_that_leaves_a_version_reverts_it() {
        use DesiredState::{Run, Stop};
        let (own, web) = (user(1, 3, Run, "v1"), user(2, 2, Run, "v2"));
        for (case, all, is_kept) in [
            ("a first run", vec![web], true),
            ("a restart", vec![web, user(1, 1, Stop, "v2"), user(1, 2, Stop, "v1")], true),
            ("a rollback", vec![web, user(1, 1, Stop, "v1"), user(1, 2, Stop, "v2")], false),
            ("the other has stopped", vec![user(2, 2, Stop, "v2")], false),
            ("one version", vec![user(2, 2, Run, "v1")], false),
        ] {
            assert_eq!(
                Vec::from_iter(versions_of_others(own, &all)),
                Vec::from_iter(is_kept.then_some("v2")),
                "{case}"
            );
        }
    }
}

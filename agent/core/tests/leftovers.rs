//! A machine that has returned from a snapshot runs instances that the masters have long since replaced.

use skein_common::{
    instance::{DesiredState, InstancePhase},
    service::{Mount, MountKind, MountOptions, RestartPolicy},
};

use crate::model::{TestNode, assignment, instance};

#[test]
fn a_replica_with_data_starts_only_after_its_revived_predecessor_has_stopped() {
    let (source, target, options) = ("rows".to_owned(), "/data".to_owned(), MountOptions::default());
    let mount = Mount { kind: MountKind::Volume, source, target, read_only: false, options };
    for (is_still_assigned, slot, has_data, waits) in
        [(true, 1, true, true), (false, 1, true, true), (true, 2, true, false), (false, 2, false, false)]
    {
        let mut node = TestNode::running(RestartPolicy::default());
        let old = is_still_assigned.then(|| assignment(1, DesiredState::Stop, RestartPolicy::default()));
        let mut new = assignment(2, DesiredState::Run, RestartPolicy::default());
        new.slot = slot;
        new.container.mounts.extend(has_data.then(|| mount.clone()));
        node.set(old.into_iter().chain([new]).collect());
        let is_created = node.pass().actions.iter().any(|action| action.instance() == Some(instance(2)));
        assert_eq!(is_created, !waits, "{is_still_assigned} {slot} {has_data}");
        node.settle();
        assert_eq!(node.progress(2), (1, InstancePhase::Ready));
    }
}

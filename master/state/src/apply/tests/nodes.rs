//! Tests the registration, liveness and deletion of nodes.

use skein_common::service::{Mount, MountKind};

use super::*;
use crate::{command::RecoveryCommand, state::volumes};

#[test]
fn node_registration_checks_incarnation_and_name() {
    let mut cluster = Cluster::new(1);
    let id = cluster.node("n1");
    let register = |id, name: &str, incarnation| CommandKind::RegisterNode {
        id,
        description: Arc::new(node(name)),
        incarnation,
        replaces: None,
    };
    assert_eq!(cluster.accept(register(id, "n1", 1)).changes, [], "a reconnect");
    assert_eq!(reasons(&cluster.accept(register(id, "n1", 2))), [""; 0], "a restart");
    assert!(refused(&cluster.apply(register(id, "n1", 1))).contains("incarnation 2"));
    assert!(refused(&cluster.apply(register(id, "copy", 2))).contains("copies of the same data directory"));
    let other = NodeId::from_random(5);
    assert!(refused(&cluster.apply(register(other, "n1", 1))).contains("in use"));
    cluster.judge(id, Liveness::Down);
    assert!(refused(&cluster.apply(register(other, "n1", 1))).contains("skein node rm n1"));
    assert_eq!(reasons(&cluster.accept(register(id, "n1", 3))), ["NodeReady"]);
    assert_eq!(reasons(&cluster.accept(register(other, "n2", 1))), ["NodeJoined"]);
    let mut wrong = node("");
    wrong.address = String::new();
    wrong.capacity.memory_bytes = u64::MAX;
    let applied = cluster.apply(CommandKind::RegisterNode {
        id: other,
        description: Arc::new(wrong),
        incarnation: 2,
        replaces: None,
    });
    assert!(matches!(applied.outcome, Err(Rejection::Invalid { violations }) if violations.len() == 3));
    assert_invariants(&cluster);
}

#[test]
fn ports_follow_their_node_to_its_new_address() {
    let mut cluster = Cluster::new(1);
    let service = cluster.create(publishing(spec("web"), 80, PortPublishing::Host { port: 8080 }));
    cluster.settle();
    assert!(cluster.state.host_port_in_use("n1", skein_common::service::Protocol::Tcp, 8080));
    let mut moved = node("n1");
    moved.address = "10.0.0.1".to_owned();
    let id = cluster.node("n1");
    cluster.accept(CommandKind::RegisterNode {
        id,
        description: Arc::new(moved),
        incarnation: 2,
        replaces: None,
    });
    assert_eq!(cluster.state.host_ports("10.0.0.1").count(), 1);
    assert_invariants(&cluster);
    cluster.accept(CommandKind::DeleteService { id: service, expected: None });
    cluster.settle();
    assert_eq!(cluster.state.host_ports("10.0.0.1").count(), 0);
    assert_invariants(&cluster);
}

#[test]
fn node_deletion_requires_a_down_node_without_live_instances() {
    let delete = |id, force| CommandKind::DeleteNode { id, expected: None, force };
    let (mut cluster, service, _) = with_instance();
    let id = cluster.node("n1");
    assert!(refused(&cluster.apply(delete(id, false))).contains("is Ready"));
    cluster.judge(id, Liveness::Down);
    assert!(refused(&cluster.apply(delete(id, false))).contains("still has 1"));
    cluster.plan_out();
    assert_eq!(reasons(&cluster.accept(delete(id, false))), ["NodeRemoved"], "its instance is lost");
    assert_invariants(&cluster);
    assert_eq!(cluster.live(service).len(), 1, "pending");

    let (mut cluster, service, _) = with_instance();
    let id = cluster.node("n1");
    cluster.accept(delete(id, true));
    assert_invariants(&cluster);
    assert_eq!(cluster.live(service).len(), 0);
}

#[test]
fn liveness_change_emits_one_event() {
    let mut cluster = Cluster::new(1);
    let id = cluster.node("n1");
    for (liveness, reason, then) in [
        (Liveness::Ready, "", vec![]),
        (Liveness::Unknown, "late", vec!["NodeUnknown"]),
        (Liveness::Unknown, "late", vec![]),
        (Liveness::Unknown, "held", vec!["NodeUnknown"]),
        (Liveness::Down, "dead", vec!["NodeDown"]),
        (Liveness::Ready, "", vec!["NodeReady"]),
    ] {
        cluster.pass(Duration::from_secs(1));
        let verdict = cluster.verdict(id, liveness, reason);
        assert_eq!(reasons(&cluster.accept(verdict)), then, "{liveness:?} {reason}");
        let node = cluster.state.node(id).unwrap();
        assert_eq!((node.liveness, node.liveness_reason.as_str()), (liveness, reason));
    }
}

#[test]
fn a_verdict_on_a_node_that_registered_meanwhile_is_skipped() {
    let mut cluster = Cluster::new(1);
    let id = cluster.node("n1");
    cluster.judge(id, Liveness::Unknown);
    let early = cluster.verdict(id, Liveness::Down, "dead");
    let description = cluster.state.node(id).unwrap().description.clone().into();
    cluster.accept(CommandKind::RegisterNode { id, description, incarnation: 2, replaces: None });
    cluster.accept(early);
    assert_eq!(cluster.state.node(id).unwrap().liveness, Liveness::Ready);
    cluster.judge(id, Liveness::Down);
    assert_eq!(cluster.state.node(id).unwrap().liveness, Liveness::Down);
}

#[test]
fn a_successor_waits_when_the_node_comes_back_before_the_plan_is_applied() {
    let mut cluster = Cluster::new(2);
    let service = cluster.create(spec("web"));
    cluster.settle();
    let old = Instance::clone(&cluster.live(service)[0]);
    cluster.update(service, with_image(spec("web"), "web:2"));
    cluster.plan_out();
    let node = old.node.unwrap();
    cluster.judge(node, Liveness::Down);
    let plan = cluster.plan();
    assert!(plan.desire.iter().any(|change| change.lost) && !plan.place.is_empty(), "{plan:?}");
    let description = cluster.state.node(node).unwrap().description.clone().into();
    cluster.accept(CommandKind::RegisterNode { id: node, description, incarnation: 2, replaces: None });
    let before = cluster.state.clone();
    cluster.accept(CommandKind::Plan(plan));
    assert_eq!(invariant::check_step(&before, &cluster.state), []);
    assert!(!instance(&cluster, old.id).lost);
    assert_eq!(cluster.live(service)[0].node, None, "the one before it runs on");
    cluster.settle();
    assert_eq!(cluster.live(service)[0].observed.progress.phase, InstancePhase::Ready);
    assert_invariants(&cluster);
}

#[test]
fn a_node_is_rolled_back_only_if_it_has_lost_a_revision_that_it_had_saved() {
    let mut cluster = Cluster::new(1);
    cluster.state.level = FeatureLevel::NEWEST;
    let node = cluster.node("n1");
    assert!(!cluster.state.is_rolled_back(node, Revision(1)));
    cluster.accept(CommandKind::Recovery(RecoveryCommand::MarkSaved { node, revision: Revision(5) }));
    // Agents before version 0.5 report revision 0.
    let verdicts = [0, 4, 5, 6].map(|seen| cluster.state.is_rolled_back(node, Revision(seen)));
    assert_eq!(verdicts, [false, true, false, false]);
}

#[test]
fn the_reset_of_a_restored_node_is_applied_or_rejected() {
    let mut cluster = Cluster::new(1);
    cluster.state.level = FeatureLevel::NEWEST;
    let node = cluster.node("n1");
    let drawn_from = cluster.state.node(node).unwrap().modified_revision;
    let reset = CommandKind::Recovery(RecoveryCommand::ResetIncarnation { node, drawn_from });
    cluster.judge(node, Liveness::Unknown);
    cluster.accept(reset.clone());
    assert_eq!(cluster.state.node(node).unwrap().incarnation, 0);
    cluster.judge(node, Liveness::Ready);
    assert!(cluster.apply(reset).outcome.is_err());
}

#[test]
fn a_lost_instance_is_given_up_only_once_its_successor_is_placed() {
    let mut cluster = Cluster::new(1);
    cluster.state.level = FeatureLevel::NEWEST;
    let service = cluster.create(spec("web"));
    cluster.settle();
    let lost = cluster.live(service)[0].id;
    cluster.judge(cluster.node("n1"), Liveness::Down);
    cluster.settle();
    assert_eq!(instance(&cluster, lost).desired, DesiredState::Run);
    cluster.add_node(node("n2"));
    cluster.settle();
    assert_eq!(instance(&cluster, lost).desired, DesiredState::Remove);
}

#[test]
fn a_node_lists_only_its_own_volumes() {
    let (mut cluster, mut db) = (Cluster::new(1), spec("db"));
    let (kind, source, target) = (MountKind::Volume, "data".to_owned(), "/data".to_owned());
    db.container.mounts.push(Mount { kind, source, target, read_only: false, options: Default::default() });
    cluster.create(db);
    cluster.settle();
    let nodes = [cluster.node("n1"), cluster.add_node(node("n2"))];
    let listed = nodes.map(|node| volumes::list(&cluster.state.volumes().pinned_to(node)));
    assert_eq!(listed, ["data of db.1", ""]);
}

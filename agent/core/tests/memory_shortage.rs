//! Tests which instances a memory shortage hits, and how the kills are reported.

use std::time::Duration;

use skein_agent_core::memory_shortage::{MemoryKill, MemoryUse, NodeMemory, oom_score, victim_rank};
use skein_common::{
    instance::{DesiredState, InstancePhase, assignment::Assignment},
    service::RestartPolicy,
};

use crate::model::{TestNode, assignment};

const MIB: u64 = 1 << 20;
const EXHAUSTED: NodeMemory =
    NodeMemory { total: 2_000 * MIB, available: 20 * MIB, waiting_permille: 600, is_reclaiming: true };

fn instance(priority: u8, reserved_mib: u64, oom_score_adj: i32) -> Assignment {
    let mut instance = assignment(1, DesiredState::Run, RestartPolicy::default());
    instance.priority = Some(priority);
    instance.resources.reservation.memory_bytes = reserved_mib * MIB;
    instance.container.oom_score_adj = oom_score_adj;
    instance
}

fn growing(mib: u64) -> MemoryUse {
    MemoryUse::default().followed_by(mib * MIB)
}

#[test]
fn exhaustion_needs_low_memory_reclaim_and_stalls() {
    assert!(EXHAUSTED.is_exhausted());
    assert!(!NodeMemory { waiting_permille: 10, ..EXHAUSTED }.is_exhausted());
    assert!(!NodeMemory { available: 300 * MIB, ..EXHAUSTED }.is_exhausted());
    assert!(!NodeMemory { total: 500 * MIB, available: 100 * MIB, ..EXHAUSTED }.is_exhausted());
    assert!(!NodeMemory { is_reclaiming: false, ..EXHAUSTED }.is_exhausted());
}

#[test]
fn victims_are_ordered_by_priority_and_then_by_excess() {
    let instances = [
        ("important", instance(100, 0, 0), 900),
        ("slightly above", instance(50, 400, 0), 450),
        ("unreserved", instance(50, 0, 0), 100),
        ("batch", instance(0, 0, 0), 30),
        ("tiny", instance(0, 0, 0), 2),
        ("within", instance(0, 500, 0), 500),
        ("protected", instance(0, 0, -100), 500),
    ];
    let mut ranked =
        Vec::from_iter(instances.iter().filter_map(|(name, one, mib)| {
            Some((victim_rank(one, growing(*mib), 0, 0, &EXHAUSTED)?, *name))
        }));
    ranked.sort_unstable();
    assert_eq!(
        Vec::from_iter(ranked.iter().map(|(_, name)| *name)),
        ["batch", "unreserved", "slightly above", "important"]
    );
    assert_eq!(
        instances.map(|(_, one, mib)| oom_score(&one, growing(mib))),
        [600, 800, 800, 1_000, 1_000, 0, -100]
    );
}

#[test]
fn a_steady_instance_is_not_killed_for_a_foreign_process() {
    let (plain, steady) = (instance(50, 0, 0), growing(600).followed_by(620 * MIB));
    assert_eq!([MemoryUse::default(), steady].map(|used| oom_score(&plain, used)), [0, 0]);
    assert_eq!(oom_score(&plain, steady.followed_by(800 * MIB)), 800);
    let rank = |used, process_mib, instances_mib| {
        victim_rank(&plain, used, process_mib * MIB, instances_mib * MIB, &EXHAUSTED)
    };
    assert_eq!(rank(steady, 620, 700), None, "a build uses the rest");
    assert!(rank(steady, 620, 1_800).is_some(), "a slow leak looks steady");
    assert_eq!(rank(steady, 80, 1_500), None, "the build is larger than each worker");
    assert!(rank(growing(300), 300, 1_900).unwrap() < rank(steady, 200, 1_900).unwrap());
}

#[test]
fn kills_are_reported_with_their_cause() {
    let (mut node, hog) = (TestNode::default(), instance(50, 0, 0));
    node.set(vec![hog.clone()]);
    node.settle();
    let container = node.observed(1).container_id;
    node.state.record_memory_kill(hog.instance, &container, MemoryKill::Process, node.now);
    node.settle();
    assert!(node.observed(1).warns && node.observed(1).message.contains("ran out of memory"));
    node.pass_time(Duration::from_secs(601));
    assert!(!node.observed(1).warns);
    // The second report is about a container that has been replaced.
    for _ in 0..2 {
        node.state.record_memory_kill(
            hog.instance,
            &container,
            MemoryKill::Container { used: 70 * MIB },
            node.now,
        );
        node.settle();
        assert_eq!((node.progress(1), node.state.oom_kills(hog.instance)), ((2, InstancePhase::Ready), 1));
        assert!(node.observed(1).message.contains("the node ran out of memory: it used 70 MiB"));
        assert_eq!(
            node.observed(1).reported_cause,
            Some(skein_common::instance::InstanceCause::NodeOutOfMemory)
        );
    }
}

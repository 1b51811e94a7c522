//! Replacements with nodes that pull slowly or fail to pull.

use std::{collections::BTreeSet, time::Duration};

use skein_common::{
    InstanceId, ServiceId,
    image::{BlobDigest, FILES_PLATFORM, ImageBlob, ImageManifest},
    node::Availability,
    service::{
        FailureAction, Mount, MountKind, MountOptions, ServiceSpec, UpdateOrder,
        rollout::{Rollout, RolloutControl, RolloutPhase},
    },
};
use skein_master_state::{
    CommandKind,
    workloads::images::{ImageCommand, ImageSpec},
};

use super::*;
use crate::{
    orchestrator::{ImagePulls, PlanScope, plan_measured},
    testing::{Cluster, Planning as _, global, mix, replicated, with_image},
};

struct Leader {
    cluster: Cluster,
    pulls: ImagePulls,
    service: ServiceId,
    original: BTreeSet<InstanceId>,
}

impl Leader {
    fn running(nodes: usize, spec: ServiceSpec) -> Self {
        let mut cluster = Cluster::new(nodes);
        let service = cluster.create(spec);
        cluster.settle();
        let original = cluster.live(service).iter().map(|instance| instance.id).collect();
        Self { cluster, pulls: ImagePulls::default(), service, original }
    }

    fn updating(nodes: usize, mut spec: ServiceSpec) -> Self {
        spec.update.set_monitor(Duration::ZERO);
        let mut leader = Self::running(nodes, spec.clone());
        leader.cluster.update(leader.service, with_image(spec, "web:2"));
        leader
    }

    /// Starts an update that changes only the project files.
    fn send_files(&mut self, kind: MountKind, version: u8) {
        let mut spec = ServiceSpec::clone(&self.cluster.state.service(self.service).unwrap().spec);
        let config = ImageBlob { digest: BlobDigest::from_hash([version; 32]), size: 32 };
        let image = ImageSpec {
            reference: format!("skein.internal/web/files:{version}"),
            stack: spec.stack().to_owned(),
            name: "files:latest".to_owned(),
            manifest: ImageManifest { config, layers: Vec::new(), platform: FILES_PLATFORM.to_owned() },
        };
        let options = MountOptions { files: Some(image.reference.clone()), ..MountOptions::default() };
        let holders = self.cluster.state.nodes().map(|node| node.id).collect();
        self.cluster.accept(CommandKind::Image(ImageCommand::Register { spec: image.into(), holders }));
        spec.container.mounts =
            vec![Mount { kind, source: "site".into(), target: "/site".into(), read_only: true, options }];
        spec.update.set_monitor(Duration::ZERO);
        self.cluster.update(self.service, spec);
    }

    /// Plans until only pulls are left to do, and returns them.
    fn settle(&mut self) -> Vec<PullKey> {
        self.cluster.settle_with(|cluster| {
            let mut bits = cluster.bits();
            let mut ids = || {
                bits = mix(bits);
                InstanceId::from_random(bits)
            };
            let pulls = Some(&mut self.pulls);
            plan_measured(&cluster.state, &PlanScope::All, cluster.now, &BTreeMap::new(), pulls, &mut ids)
                .plan
        });
        self.pulls.take_requests()
    }

    /// Finishes pulls one at a time, and returns how many there were. No new instance may lack its image.
    fn pull(&mut self, succeeds: impl Fn(NodeId) -> bool) -> usize {
        let (mut open, mut pulled, mut count) = (self.settle(), BTreeSet::new(), 0);
        while let Some(key) = open.pop() {
            count += 1;
            pulled.extend(succeeds(key.node).then_some(key.node));
            let result = succeeds(key.node).then_some(()).ok_or_else(|| "not found".to_owned());
            self.pulls.finish(key, Some(result), self.cluster.now);
            open.extend(self.settle());
            for instance in self.cluster.live(self.service) {
                assert!(self.original.contains(&instance.id) || pulled.contains(&instance.node.unwrap()));
            }
        }
        count
    }

    fn untouched(&self) -> usize {
        self.cluster.live(self.service).iter().filter(|instance| self.original.contains(&instance.id)).count()
    }

    fn rollout(&self) -> &Rollout {
        self.cluster.state.service(self.service).unwrap().rollout.as_ref().unwrap()
    }
}

#[test]
fn successors_run_on_nodes_that_have_pulled() {
    for mut spec in [replicated("web", 1), replicated("web", 4), replicated("web", 8), global("web")] {
        for parallelism in 0..4 {
            spec.update.parallelism = parallelism;
            let mut leader = Leader::updating(4, spec.clone());
            assert!(leader.pull(|_| true) > 0);
            assert_eq!((leader.rollout().phase, leader.untouched()), (RolloutPhase::Completed, 0));
            let live = leader.cluster.live(leader.service);
            let nodes: BTreeSet<_> = live.iter().map(|instance| instance.node).collect();
            assert_eq!(nodes.len(), live.len().min(4), "still spread");
        }
    }
}

#[test]
fn later_batches_are_prefetched_and_do_not_depend_on_the_result() {
    for result in [Some(Ok(())), Some(Err("timeout".to_owned())), None] {
        let mut leader = Leader::updating(12, global("web"));
        let first = leader.settle();
        assert!(matches!(first[..], [PullKey { is_prefetch: false, .. }]), "{first:?}");
        leader.pulls.finish(first[0], Some(Ok(())), leader.cluster.now);
        let (ahead, required): (Vec<_>, Vec<_>) =
            leader.settle().into_iter().partition(|key| key.is_prefetch);
        assert_eq!((ahead.len(), required.len()), (MIN_PREFETCHED, 1));
        ahead.into_iter().for_each(|key| leader.pulls.finish(key, result.clone(), leader.cluster.now));
        assert_eq!((leader.settle(), leader.untouched()), (Vec::new(), 11));
        leader.cluster.pass(Duration::from_secs(61));
        assert_eq!((leader.settle(), leader.rollout().phase), (Vec::new(), RolloutPhase::Running));
    }
}

#[test]
fn a_failed_pull_pauses_the_rollout_until_it_is_resumed() {
    let mut leader = Leader::updating(9, replicated("web", 1));
    assert!(leader.pull(|_| false) <= 2);
    assert_eq!((leader.rollout().phase, leader.untouched()), (RolloutPhase::Paused, 1));
    assert_eq!(leader.rollout().reason, "not found");
    let (id, control) = (leader.service, RolloutControl::Resume);
    leader.cluster.accept(CommandKind::ControlRollout { id, expected: None, control });
    leader.pull(|_| true);
    assert_eq!((leader.rollout().phase, leader.untouched()), (RolloutPhase::Completed, 0));
}

#[test]
fn no_failure_action_stops_an_instance() {
    for action in [FailureAction::Rollback, FailureAction::Continue] {
        let mut spec = replicated("web", 2);
        spec.update.failure_action = action;
        let mut leader = Leader::updating(2, spec);
        leader.pull(|_| false);
        assert_eq!(
            (leader.rollout().is_rollback, leader.untouched()),
            (action == FailureAction::Rollback, 2)
        );
    }
}

#[test]
fn a_new_leader_requests_an_unfinished_pull_again() {
    let mut leader = Leader::updating(1, replicated("web", 1));
    let requested = leader.settle();
    assert_eq!((requested.len(), leader.settle().len()), (1, 0));
    leader.pulls = ImagePulls::default();
    assert_eq!((leader.settle(), leader.untouched()), (requested, 1));
}

#[test]
fn a_drain_waits_for_a_node_that_can_pull() {
    let mut leader = Leader::running(4, replicated("web", 1));
    let drained = leader.cluster.live(leader.service)[0].node.unwrap();
    leader.cluster.set_availability(drained, Availability::Drained);
    assert_eq!((leader.pull(|_| false), leader.untouched()), (3, 1));
    leader.cluster.pass(Duration::from_secs(60));
    let working = leader.cluster.state.nodes().map(|node| node.id).filter(|id| *id != drained).max();
    leader.pull(|node| Some(node) == working);
    assert_eq!(leader.cluster.live(leader.service)[0].node, working);
}

#[test]
fn files_that_a_node_cannot_receive_stop_no_instance() {
    let mut leader = Leader::running(1, replicated("web", 1));
    leader.send_files(MountKind::Files, 1);
    leader.pull(|_| false);
    assert_eq!((leader.rollout().phase, leader.untouched()), (RolloutPhase::Paused, 1));
}

#[test]
fn new_files_go_to_the_node_whose_volume_has_the_earlier_ones() {
    for order in [UpdateOrder::StopFirst, UpdateOrder::StartFirst] {
        let mut spec = replicated("web", 1);
        spec.update.order = order;
        let (mut leader, mut nodes) = (Leader::running(4, spec), BTreeSet::new());
        for version in 0..4 {
            leader.send_files(MountKind::Volume, version);
            while let Some(key) = leader.settle().pop() {
                leader.pulls.finish(key, Some(Ok(())), leader.cluster.now);
            }
            assert_eq!(leader.rollout().phase, RolloutPhase::Completed);
            nodes.insert(leader.cluster.live(leader.service)[0].node);
        }
        assert_eq!(nodes.len(), 1, "{order:?}");
    }
}

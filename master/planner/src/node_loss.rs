//! Decides which replicas are restored from their latest backup on another node after the node with their volumes is
//! lost.
//!
//! Invariant: this module is pure. A replica moves only if its service opts in, its node has been down long enough, and
//! its latest backup is recent enough. Replicas that move at the same time all fit on their new nodes.
//!
//! See `liveness` for when a node is down, and `volume_tasks` for the restore.

use std::collections::BTreeSet;

use skein_common::{
    InstanceId, NodeId, ServiceId, Timestamp,
    instance::{Instance, Slot},
    node::{Liveness, Node},
    service::BackupPolicy,
};
use skein_master_state::{
    ClusterState,
    state::Service,
    storage::volume_backups::{ReplicaBackups, StopCause},
};

use crate::{
    left_copies::newer_original,
    scheduler::{PlacementItem, Scheduler},
    start_checks::StartSurvey,
};

/// A replica whose node has been lost for longer than the configured delay.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LostReplica {
    pub service: ServiceId,
    pub slot: Slot,
    /// The lost node, which has its volumes.
    pub origin: NodeId,
    /// When the node went down.
    pub since: Timestamp,
    /// The node that the replica moves to, or the reason why it must wait.
    pub target: Result<NodeId, String>,
}

struct RestoreCandidate<'a> {
    service: &'a Service,
    policy: BackupPolicy,
    instance: &'a Instance,
    origin: &'a Node,
    known: ReplicaBackups,
}

/// Returns the replicas that move to another node now, and the replicas whose users must be notified of why they
/// cannot.
#[must_use]
pub fn lost_replicas(state: &ClusterState, starts: &StartSurvey, now: Timestamp) -> Vec<LostReplica> {
    let waiting: Vec<_> =
        state.pending().filter_map(|instance| restore_candidate(state, instance, now)).collect();
    if waiting.is_empty() {
        return Vec::new();
    }
    let mut scheduler = after_restores(state);
    let decided = waiting.iter().map(|waiting| LostReplica {
        service: waiting.service.id,
        slot: waiting.instance.slot,
        origin: waiting.origin.id,
        since: waiting.origin.liveness_at,
        target: target(state, starts, &mut scheduler, waiting),
    });
    decided.collect()
}

fn restore_candidate<'a>(
    state: &'a ClusterState,
    instance: &'a Instance,
    now: Timestamp,
) -> Option<RestoreCandidate<'a>> {
    let service = state.service(instance.service).filter(|service| !service.deleting)?;
    let policy =
        state.backup_policy(service).filter(|_| state.volumes().mirror_of(&service.spec).is_none())?;
    let rule = policy.on_node_loss?;
    let known = state.volumes().backups_of(service.id, instance.slot);
    let pinned = state.volumes().pinned_node(service.id, instance.slot);
    // A dump also covers data in host paths and anonymous volumes.
    let recorded =
        state.volumes().latest_data(service, instance.generation, instance.slot).map(|record| record.node);
    let is_bound = service.spec.has_local_volumes() || known.lacks_data();
    let origin = state.node(if is_bound { pinned } else { recorded.or(pinned) }?)?;
    let is_lost = origin.liveness == Liveness::Down && origin.liveness_at + rule.after <= now;
    // Failures before the node was lost do not count.
    let failure = known.failed_restore.as_ref().filter(|failure| failure.at >= origin.liveness_at);
    let has_paused = failure.is_none_or(|failure| failure.retry_at() <= now);
    let is_due = is_lost && !origin.is_under_maintenance(now) && has_paused && known.hold().is_none();
    is_due.then_some(RestoreCandidate { service, policy, instance, origin, known })
}

fn after_restores(state: &ClusterState) -> Scheduler<'_> {
    let mut scheduler = Scheduler::new(state);
    reserve_for_stopped(state, &mut scheduler, |_| true);
    scheduler
}

/// Reserves capacity for replicas that are stopped for a backup or restore, so that they can resume.
pub(crate) fn reserve_for_stopped<'a>(
    state: &'a ClusterState,
    scheduler: &mut Scheduler<'a>,
    is_selected: impl Fn(&StopCause) -> bool,
) {
    for (id, slot, cause) in state.volumes().stopped_slots().filter(|(.., cause)| is_selected(cause)) {
        let pinned = match cause {
            StopCause::Restore { node, .. } | StopCause::Move { node } => Some(*node),
            StopCause::Backup => state.volumes().content_node(id, slot),
        };
        let is_counted = state.instances_in(id, slot).any(|one| one.occupies() == pinned && !one.lost);
        if let Some(service) =
            state.service(id).filter(|one| pinned.is_some() && !is_counted && !one.is_stopped())
        {
            let item = PlacementItem { pinned, ..PlacementItem::new(InstanceId::from_random(1)) };
            _ = scheduler.place_one(id, &service.spec, item);
        }
    }
}

fn target<'a>(
    state: &ClusterState,
    starts: &StartSurvey,
    scheduler: &mut Scheduler<'a>,
    waiting: &RestoreCandidate<'a>,
) -> Result<NodeId, String> {
    let RestoreCandidate { service, policy, instance, origin, known } = waiting;
    let original = newer_original(state, (service.id, instance.slot)).filter(|one| one.obstacle.is_none());
    let last = original.as_ref().map(|one| one.at).or(known.last).ok_or("the instance has no backup")?;
    if !policy.allows_restore_from(origin.liveness_at, last) {
        return Err(format!("the latest backup ({last}) is older than x-skein.backup.on_node_loss allows"));
    }
    let mut place_on = |only| place(state, starts, scheduler, service, instance.slot, only);
    original.and_then(|one| place_on(Some(one.copy.node)).ok()).map_or_else(|| place_on(None), Ok)
}

/// Chooses a node for a replica that a user restores away from its current one.
///
/// # Errors
/// Why no node is suitable.
pub fn other_node(
    state: &ClusterState,
    starts: &StartSurvey,
    service: &Service,
    slot: Slot,
) -> Result<NodeId, String> {
    let place_on = |only| place(state, starts, &mut after_restores(state), service, slot, only);
    awaiting_node(state, service, slot)
        .or_else(|| successors(state, service, slot).into_iter().find_map(|node| place_on(Some(node)).ok()))
        .or_else(|| place_on(Some(newer_original(state, (service.id, slot))?.copy.node)).ok())
        .map_or_else(|| place_on(None), Ok)
}

/// The node that a restore takes the replica from. Once that is removed, it is among those with stale copies.
pub(crate) fn previous_nodes(state: &ClusterState, service: ServiceId, slot: Slot) -> BTreeSet<NodeId> {
    let volumes = state.volumes();
    volumes
        .content_node(service, slot)
        .map_or_else(|| volumes.former_copies(service, slot), |own| [own].into())
}

/// The nodes to which other data of the replica's stack has moved from its node. A reader of several volumes needs them
/// on one node, as does a project's next home.
fn successors(state: &ClusterState, service: &Service, slot: Slot) -> BTreeSet<NodeId> {
    let (volumes, left) = (state.volumes(), previous_nodes(state, service.id, slot));
    let paths = volumes.host_paths(service);
    let related = state.services().filter(|one| {
        (one.spec.stack() == service.spec.stack()
            && (one.spec.is_in_project() || state.backup_policy(one).is_some()))
            || one.spec.data_mounts().any(|mount| paths.iter().any(|path| path.overlaps(&mount.source)))
    });
    let moved = related.filter(|one| !volumes.former_copies(one.id, slot).is_disjoint(&left));
    moved.filter_map(|one| volumes.pinned_node(one.id, slot)).collect()
}

/// The node on which a restore has resumed the services that share this replica's volumes, while it stays stopped.
pub(crate) fn awaiting_node(state: &ClusterState, service: &Service, slot: Slot) -> Option<NodeId> {
    let &StopCause::Restore { node, .. } = state.volumes().stopped_for(service.id, slot)? else {
        return None;
    };
    let (own, present) = (state.volumes().volume_names(service, slot), state.volumes().on_node(node));
    let mut users = own.iter().flat_map(|name| present.users(name));
    let is_shared =
        users.any(|(id, other)| *other == slot && state.volumes().stopped_for(*id, slot).is_none());
    let is_up = state.node(node)?.liveness == Liveness::Ready;
    (is_shared && is_up && state.volumes().content_node(service.id, slot) != Some(node)).then_some(node)
}

fn place<'a>(
    state: &ClusterState,
    starts: &StartSurvey,
    scheduler: &mut Scheduler<'a>,
    service: &'a Service,
    slot: Slot,
    only: Option<NodeId>,
) -> Result<NodeId, String> {
    // A dump is loaded into empty volumes, whereas a volume backup overwrites a stale copy.
    let mut former_copies =
        if service.spec.is_dumped() { state.volumes().stale_copies(service, slot) } else { BTreeSet::new() };
    // The restore would overwrite the data of a replica with the same volume names or host paths.
    let names = state.volumes().restore_contents(service, slot);
    let collides = |other: &Slot| {
        state.volumes().restore_contents(service, *other).iter().any(|name| names.contains(name))
    };
    let slots = state.volumes().known_slots(service.id).into_iter().filter(collides);
    former_copies.extend(slots.filter_map(|other| state.volumes().content_node(service.id, other)));
    former_copies.extend(state.nodes().map(|node| node.id).filter(|id| only.is_some_and(|only| only != *id)));
    let mut obstacle = None;
    for node in state.nodes().filter(|node| node.takes_instances() && node.suits(&service.spec)) {
        if let Err(reason) = starts.check_restore(state, service, node.id)
            && former_copies.insert(node.id)
        {
            obstacle = Some(reason);
        }
    }
    let item = PlacementItem { former_copies, ..PlacementItem::new(InstanceId::from_random(1)) };
    match scheduler.place_one(service.id, &service.spec, item) {
        Ok(placed) => Ok(placed.node),
        Err(explanation) if is_confined(state, service) => Err(format!(
            "the placement constraints of {} exclude every node that is up ({explanation}): change them and \
             deploy, then restore it without waiting for that deployment",
            service.spec.name
        )),
        Err(why) => {
            Err(obstacle.unwrap_or_else(|| format!("the instance does not fit on any other node: {why}")))
        }
    }
}

fn is_confined(state: &ClusterState, service: &Service) -> bool {
    let mut up = state.nodes().filter(|node| node.liveness != Liveness::Down).peekable();
    up.peek().is_some() && up.all(|node| !node.satisfies(&service.spec.placement.constraints))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use skein_common::service::{Mount, MountKind, MountOptions, NodeLossRestore, ServiceSpec};
    use skein_master_state::{
        CommandKind,
        storage::volume_backups::{VolumeChange, VolumeCommand},
    };

    use super::*;
    use crate::{
        data_placement::tests::on,
        start_checks::tests::{lacking, other_nodes, reading_certificates},
        testing::{Cluster, GIB, Planning as _, replicated, reserving},
    };

    const MINUTE: Duration = Duration::from_mins(1);

    fn db(on_node_loss: Option<NodeLossRestore>) -> ServiceSpec {
        let mut spec = reserving(replicated("db", 2), 0, 5 * GIB);
        spec.backup = Some(Box::new(BackupPolicy {
            cron: "@hourly".to_owned(),
            on_node_loss,
            ..BackupPolicy::default()
        }));
        spec.container.mounts.push(Mount {
            kind: MountKind::Volume,
            source: "data".to_owned(),
            target: "/data".to_owned(),
            read_only: false,
            options: MountOptions::default(),
        });
        spec
    }

    /// Two replicas on separate nodes, and an empty node. The first replica's node is lost.
    fn lose(on_node_loss: Option<NodeLossRestore>, has_backup: bool) -> (Cluster, ServiceId) {
        let mut cluster = Cluster::new(3);
        let service = cluster.create(db(on_node_loss));
        cluster.settle();
        if has_backup {
            cluster.accept(change(service, VolumeChange::BackedUp { at: cluster.now }));
        }
        let origin = cluster.live(service)[0].node.expect("it runs");
        cluster.judge(origin, Liveness::Down);
        cluster.settle();
        (cluster, service)
    }

    fn change(service: ServiceId, change: VolumeChange) -> CommandKind {
        CommandKind::Volumes(VolumeCommand { service, slot: Slot::Number(1), change })
    }

    fn targets(cluster: &Cluster) -> Vec<Result<String, String>> {
        let name = |lost: LostReplica| lost.target.map(|node| cluster.state.node_name(node));
        lost_replicas(&cluster.state, &StartSurvey::default(), cluster.now).into_iter().map(name).collect()
    }

    fn why_it_waits(cluster: &Cluster) -> String {
        match targets(cluster).as_slice() {
            [Err(reason)] => reason.clone(),
            others => panic!("{others:?}"),
        }
    }

    fn empty_node(cluster: &Cluster) -> String {
        let empty = cluster.state.nodes().find(|node| cluster.state.instances_on(node.id).next().is_none());
        empty.expect("one node is empty").description.name.clone()
    }

    #[test]
    fn replica_is_restored_elsewhere_after_the_node_loss_delay() {
        let (mut cluster, service) = lose(Some(NodeLossRestore::default()), true);
        cluster.pass(MINUTE * 9);
        assert_eq!(targets(&cluster), []);
        cluster.pass(MINUTE);
        assert_eq!(targets(&cluster), [Ok(empty_node(&cluster))]);

        let reason = "disk full".to_owned();
        cluster.accept(change(service, VolumeChange::NotMoved { reason }));
        cluster.pass(MINUTE * 9);
        assert_eq!(targets(&cluster), [], "it pauses after a failure");
        cluster.pass(MINUTE);
        assert_eq!(targets(&cluster).len(), 1);
        let origin = cluster.state.volumes().pinned_node(service, Slot::Number(1)).expect("a pin");
        cluster.judge(origin, Liveness::Ready);
        assert_eq!(targets(&cluster), []);
    }

    #[test]
    fn restore_on_node_loss_requires_opt_in_and_a_recent_backup() {
        let at_once = |max_age| Some(NodeLossRestore { after: Duration::ZERO, max_age });
        assert_eq!(targets(&lose(None, true).0), []);
        assert_eq!(targets(&lose(at_once(None), false).0), [Err("the instance has no backup".to_owned())]);
        let (mut cluster, service) = lose(at_once(Some(MINUTE)), true);
        let origin = cluster.state.volumes().pinned_node(service, Slot::Number(1)).expect("a pin");
        cluster.judge(origin, Liveness::Ready);
        cluster.pass(MINUTE * 2);
        cluster.judge(origin, Liveness::Down);
        cluster.settle();
        let reason = why_it_waits(&cluster);
        assert!(reason.ends_with("is older than x-skein.backup.on_node_loss allows"), "{reason}");
    }

    #[test]
    fn a_restore_avoids_the_nodes_that_lack_a_host_path() {
        let mut cluster = Cluster::new(3);
        let mut spec =
            reading_certificates(db(Some(NodeLossRestore { after: Duration::ZERO, max_age: None })));
        spec.mode = replicated("db", 1).mode;
        let service = cluster.create(spec);
        cluster.settle();
        cluster.accept(change(service, VolumeChange::BackedUp { at: cluster.now }));
        let origin = cluster.live(service)[0].node.expect("it runs");
        cluster.judge(origin, Liveness::Down);
        cluster.settle();
        let (state, others) = (&cluster.state, other_nodes(&cluster.state, origin));
        let target =
            |without: &[NodeId]| lost_replicas(state, &lacking(state, without), cluster.now).remove(0).target;
        assert_eq!([target(&others[..1]), target(&others[1..])], [Ok(others[1]), Ok(others[0])]);
        assert!(target(&others).unwrap_err().contains("lacks /srv/certs"));
    }

    #[test]
    fn a_constraint_that_prevents_a_restore_is_named() {
        let mut cluster = Cluster::new(3);
        let service =
            cluster.create(on("n1", db(Some(NodeLossRestore { after: Duration::ZERO, max_age: None }))));
        cluster.settle();
        cluster.accept(change(service, VolumeChange::BackedUp { at: cluster.now }));
        cluster.judge(cluster.node("n1"), Liveness::Down);
        cluster.settle();
        let reason = why_it_waits(&cluster);
        assert!(reason.contains("constraints of db exclude") && reason.contains("== n1"), "{reason}");
    }

    #[test]
    fn capacity_is_reserved_for_a_replica_being_restored() {
        let (mut cluster, service) =
            lose(Some(NodeLossRestore { after: Duration::ZERO, max_age: None }), true);
        let node = cluster.node(&empty_node(&cluster));
        let (backup, volumes, problem) = ("b".to_owned(), vec!["data".to_owned()], String::new());
        let cause = StopCause::Restore { backup, volumes, node, lost: None, problem };
        let slot = Slot::Number(2);
        let stop = VolumeCommand { service, slot, change: VolumeChange::Stop { cause } };
        cluster.accept(CommandKind::Volumes(stop));
        let reason = why_it_waits(&cluster);
        assert!(reason.starts_with("the instance does not fit on any other node: 3 nodes: "), "{reason}");
    }
}

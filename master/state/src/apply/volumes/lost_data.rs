//! Keeps replicas whose data was lost or rolled back with their node from starting empty, or superseding their backups.
//!
//! Invariant: a held replica is not placed until a user restores it, or accepts empty volumes. Nothing is held below
//! the fifth feature level.
//!
//! See `volume_backups` for how a replica is released.

use std::{collections::BTreeSet, sync::Arc};

use skein_common::{
    NodeId, Revision,
    instance::{Instance, Slot},
    node::{Liveness, Node},
};

use super::volume_backups::put;
use crate::{
    apply::ApplyContext,
    replay_rules::ReplayRule,
    state::{
        ClusterSettings, ClusterState, DataRecord, Recovery, Service,
        volumes::{DataLocation, LocationQuery},
    },
    storage::volume_backups::{ReplicaBackups, StopCause},
};

type Replica = (Arc<Service>, Slot);

/// The numbered replicas with named volumes on the node, and those with a backup policy that keep their data there in any
/// form.
fn replicas_with_data(state: &ClusterState, node: NodeId) -> Vec<Replica> {
    let mut found = Vec::new();
    for service in state.services() {
        let has_policy = service.spec.backup.is_some() && service.owner.is_none();
        let mut slots = state.volumes().known_slots(service.id);
        slots
            .extend(state.volumes().data_by_name(&service.spec.name).map(|(number, _)| Slot::Number(number)));
        let is_there = |slot: &Slot| {
            let stored = state.volumes().locate(service.id, *slot, LocationQuery::Stored);
            let latest = || Some(state.volumes().latest_data(service, service.generation, *slot)?.node);
            state.volumes().active_pin(service, *slot) == Some(node)
                || (matches!(slot, Slot::Number(1..))
                    && stored.and_then(DataLocation::unpinned) == Some(node))
                || (has_policy
                    && matches!(slot, Slot::Number(1..))
                    && state.volumes().data_node(service.id, *slot).or_else(latest) == Some(node))
        };
        found.extend(slots.into_iter().filter(is_there).map(|slot| (service.clone(), slot)));
    }
    found
}

fn global_services_with_data(state: &ClusterState) -> impl Iterator<Item = &Arc<Service>> {
    state.services().filter(|service| {
        let spec = &service.spec;
        spec.mode.is_per_node() && !spec.mode.is_job() && (spec.has_local_volumes() || spec.backup.is_some())
    })
}

/// The replicas on the node that have backups and all data of their service, and those that share their volumes. One of
/// several replicas is omitted while another is running, because it usually copies its data from that one.
fn sole_copies_with_backups(state: &ClusterState, node: NodeId) -> Vec<Replica> {
    let mut found = replicas_with_data(state, node);
    found.retain(|(service, slot)| {
        let stored = state.volumes().locate(service.id, *slot, LocationQuery::Stored);
        service.owner.is_none() && stored.is_some_and(|location| location.node == node)
    });
    let is_protected = |(service, slot): &&Replica| {
        let is_other_copy = |one: &Arc<Instance>| {
            let host = one.node.filter(|host| *host != node).and_then(|host| state.node(host));
            one.is_live()
                && one.is_ready()
                && host.is_some_and(|host| host.liveness == Liveness::Ready)
                && !state.volumes().lacks_data(service.id, one.slot)
        };
        let known = state.volumes().backups_of(service.id, *slot);
        (service.spec.backup.is_some() || known.last.is_some() || known.diverged)
            && !state.instances_of(service.id).any(is_other_copy)
    };
    let volumes = |(service, slot): &Replica| state.volumes().needed_contents(service, *slot);
    let protected: BTreeSet<_> = found.iter().filter(is_protected).flat_map(volumes).collect();
    found.retain(|replica| volumes(replica).iter().any(|name| protected.contains(name)));
    found
}

/// Keeps a replica from starting with empty volumes, as after a failed restore. Replicas with an equal cause share their
/// data, and are released together.
fn hold(step: &mut ApplyContext<'_>, service: &Service, slot: Slot, node: NodeId, problem: &str) {
    let volumes = step.state.volumes().needed_contents(service, slot);
    let problem = match volumes.is_empty() {
        true => format!("{problem} ({})", step.state.slot_name(service, slot)),
        false => problem.to_owned(),
    };
    let mut known = step.state.volumes().backups_of(service.id, slot);
    // A restore to another node continues, and holds the replica if it fails.
    if !known.hold().is_some_and(|cause| cause.is_under_way() && matches!(cause, StopCause::Restore { .. })) {
        known.stopped_for =
            Some(StopCause::Restore { backup: String::new(), volumes, node, lost: None, problem });
    }
    put(step, service.id, slot, ReplicaBackups { incomplete: true, ..known });
}

/// Holds every replica that would start without its data, whether or not that has a backup.
pub(in crate::apply) fn hold_tied_replicas(step: &mut ApplyContext<'_>, lost: &Node) {
    let (state, problem) = (step.state.clone(), format!("they were lost with {}", lost.description.name));
    for (id, slot) in state.volumes().replicas_tied_to(lost.id) {
        state.service(id).into_iter().for_each(|service| hold(step, service, slot, lost.id, &problem));
    }
}

/// A recovery also holds replicas without a recorded backup, because the restored state may be older than their first.
pub(in crate::apply) fn on_node_removed(step: &mut ApplyContext<'_>, lost: &Node) {
    if !step.state.follows(ReplayRule::LostDataHolds) {
        return;
    }
    let (name, is_recovery) = (&lost.description.name, step.state.recovery().is_some());
    if let Some(open) = step.state.settings.recovery {
        let recovery = Some(Recovery { has_lost_nodes: true, ..open });
        step.put_settings(ClusterSettings { recovery, ..ClusterSettings::clone(&step.state.settings) });
    }
    let select = if is_recovery { replicas_with_data } else { sole_copies_with_backups };
    for (service, slot) in select(step.state, lost.id) {
        hold(step, &service, slot, lost.id, &format!("they were lost with {name}"));
    }
    // A replica without named volumes starts on another node, where its empty dumps must not supersede its backups.
    for (service, slot) in replicas_with_data(step.state, lost.id) {
        let has_data =
            step.state.volumes().data_records(&service, slot).iter().any(|record| record.node == lost.id);
        let mut known = step.state.volumes().backups_of(service.id, slot);
        let stored = step.state.volumes().locate(service.id, slot, LocationQuery::Stored);
        let is_unpinned = stored.and_then(DataLocation::unpinned).is_some();
        if is_unpinned || (has_data && !service.spec.has_local_volumes() && !known.lacks_data()) {
            known.diverge();
            put(step, service.id, slot, known);
        }
    }
    let global: BTreeSet<_> = global_services_with_data(step.state)
        .filter(|service| is_recovery && is_known_on(step.state, service, lost.id))
        .map(|service| service.id)
        .collect();
    if !global.is_empty() {
        let mut settings = ClusterSettings::clone(&step.state.settings);
        settings.lost_global_replicas.insert(name.clone(), global);
        step.put_settings(settings);
    }
}

/// Whether a global service has, or has had, a replica on the node.
fn is_known_on(state: &ClusterState, service: &Service, node: NodeId) -> bool {
    state.volumes().known_slots(service.id).contains(&Slot::Node(node))
        || state.volumes().data_records(service, Slot::Node(node)).iter().any(|record| record.node == node)
}

/// The backups of a global service belong to the name of their node.
pub(in crate::apply) fn on_node_joined(step: &mut ApplyContext<'_>, node: &Node) {
    let (name, mut settings) = (&node.description.name, ClusterSettings::clone(&step.state.settings));
    let Some(lost) = settings.lost_global_replicas.remove(name) else { return };
    step.put_settings(settings);
    let state = step.state.clone();
    for service in global_services_with_data(&state).filter(|service| lost.contains(&service.id)) {
        hold(
            step,
            service,
            Slot::Node(node.id),
            node.id,
            &format!("they were lost with the previous {name}"),
        );
    }
}

/// A service that was deployed again during a recovery may have had data of which the restored state knows nothing.
pub(in crate::apply) fn await_unknown_data(step: &mut ApplyContext<'_>) {
    let state = step.state.clone();
    let Some(open) = state.recovery().filter(|_| state.follows(ReplayRule::LostDataHolds)) else { return };
    for service in state.services().filter(|one| one.user_revision > open.since) {
        let has_policy = service.spec.backup.is_some() && !service.spec.mode.is_job();
        for slot in (1..=service.spec.replicas().filter(|_| has_policy).unwrap_or(0)).map(Slot::Number) {
            if state.volumes().data_node(service.id, slot).is_none()
                && state.volumes().data_records(service, slot).is_empty()
                && state.volumes().stopped_for(service.id, slot).is_none()
            {
                let problem = "they are newer than the cluster backup, and no node has them";
                hold(step, service, slot, NodeId::from_random(0), problem);
            }
        }
    }
    await_on_new_nodes(step, &state, open.since);
}

/// A node that joins during a recovery may replace a lost one under another name.
fn await_on_new_nodes(step: &mut ApplyContext<'_>, state: &ClusterState, since: Revision) {
    for node in state.nodes().filter(|node| node.created_revision > since) {
        for service in global_services_with_data(state) {
            if node.suits(&service.spec) && !is_known_on(state, service, node.id) {
                let problem = format!("{} has joined during a recovery without them", node.description.name);
                hold(step, service, Slot::Node(node.id), node.id, &problem);
            }
        }
    }
}

/// The replica of an adopted instance has left its lost node after the cluster backup, so it does not lack data.
pub(in crate::apply) fn stop_awaiting(step: &mut ApplyContext<'_>, adopted: &Instance) {
    let known = step.state.volumes().backups_of(adopted.service, adopted.slot);
    if let Some(StopCause::Restore { backup, node, .. }) = &known.stopped_for
        && backup.is_empty()
        && step.state.follows(ReplayRule::LostDataHolds)
        && (step.state.node(*node).is_none() || matches!(adopted.slot, Slot::Node(_)))
    {
        let known = ReplicaBackups { stopped_for: None, incomplete: false, ..known };
        put(step, adopted.service, adopted.slot, known);
    }
}

/// Keeps the older data of a node that was rolled back from superseding its backups.
pub(in crate::apply) fn suspend_backups(step: &mut ApplyContext<'_>, node: NodeId) {
    let mut replicas = replicas_with_data(step.state, node);
    replicas.extend(global_services_with_data(step.state).map(|service| (service.clone(), Slot::Node(node))));
    for (service, slot) in replicas {
        let mut known = step.state.volumes().backups_of(service.id, slot);
        known.diverge();
        put(step, service.id, slot, known);
    }
    step.state.diverge_volumes(node, |_| true);
    // Otherwise an instance that is older than a backup would prove that its data descends from it.
    let recreated_at = Some(step.state.time);
    step.state
        .change_data(|_, record| record.node == node, |record| Some(DataRecord { recreated_at, ..record }));
}

#[cfg(test)]
mod tests {
    use skein_common::{
        ServiceId,
        service::{Mount, MountKind, ServiceSpec},
    };

    use super::*;
    use crate::{
        CommandKind, FeatureLevel,
        command::RecoveryCommand,
        invariant,
        storage::volume_backups::{VolumeChange, VolumeCommand},
        testing::{Cluster, EPOCH, global, node, replicated},
    };

    const FIRST: Slot = Slot::Number(1);

    fn with_volume(mut spec: ServiceSpec, volume: &str) -> ServiceSpec {
        let (kind, source, target) = (MountKind::Volume, volume.to_owned(), "/data".to_owned());
        spec.container.mounts.push(Mount {
            kind,
            source,
            target,
            read_only: false,
            options: Default::default(),
        });
        spec
    }

    fn with_backups(spec: ServiceSpec) -> ServiceSpec {
        ServiceSpec { backup: Some(Box::default()), ..with_volume(spec, "data") }
    }

    fn running<const N: usize>(level: FeatureLevel, specs: [ServiceSpec; N]) -> (Cluster, [ServiceId; N]) {
        let mut cluster = Cluster::unformed(1);
        cluster.state.level = level;
        let services = specs.map(|spec| cluster.create(spec));
        cluster.settle();
        (cluster, services)
    }

    fn open_recovery(cluster: &mut Cluster) {
        cluster.accept(CommandKind::Recovery(RecoveryCommand::Open { backup_created_at: EPOCH }));
    }

    fn remove_first_node(cluster: &mut Cluster) {
        cluster.accept(CommandKind::DeleteNode { id: cluster.node("n1"), expected: None, force: true });
    }

    fn waits(cluster: &Cluster, service: ServiceId, slot: Slot) -> bool {
        cluster.state.volumes().stopped_for(service, slot).is_some()
            && cluster.state.volumes().lacks_data(service, slot)
    }

    #[test]
    fn the_removal_of_a_node_holds_replicas_with_backups_and_in_a_recovery_all() {
        for (level, is_recovery, expected) in [
            (FeatureLevel::FIFTH, true, [true, true, true]),
            (FeatureLevel::FIFTH, false, [true, true, false]),
            (FeatureLevel::FOURTH, true, [false, false, false]),
        ] {
            let (sharer, cache) = (replicated("sharer", 1), replicated("cache", 1));
            let specs =
                [with_backups(replicated("db", 1)), with_volume(sharer, "data"), with_volume(cache, "other")];
            let (mut cluster, services) = running(level, specs);
            if is_recovery {
                open_recovery(&mut cluster);
            }
            remove_first_node(&mut cluster);
            assert_eq!(services.map(|one| waits(&cluster, one, FIRST)), expected, "{level:?}, {is_recovery}");
        }
    }

    #[test]
    fn one_of_several_replicas_is_replaced_only_while_another_runs() {
        for is_other_lost in [false, true] {
            let mut cluster = Cluster::unformed(2);
            cluster.state.level = FeatureLevel::FIFTH;
            let db = cluster.create(with_backups(replicated("db", 2)));
            cluster.settle();
            let [(_, slot)] = cluster.state.volumes().slots_pinned_to(cluster.node("n1"))[..] else {
                panic!("not spread")
            };
            if is_other_lost {
                cluster.judge(cluster.node("n2"), Liveness::Down);
            }
            remove_first_node(&mut cluster);
            assert_eq!(waits(&cluster, db, slot), is_other_lost);
        }
    }

    #[test]
    fn a_restore_outlasts_the_removal_of_the_lost_node() {
        let (mut cluster, [service]) = running(FeatureLevel::FIFTH, [with_backups(replicated("db", 1))]);
        let change = |change| CommandKind::Volumes(VolumeCommand { service, slot: FIRST, change });
        let (backup, volumes, node) = ("b".to_owned(), vec!["data".to_owned()], cluster.add_node(node("n2")));
        let cause = StopCause::Restore { backup, volumes, node, lost: None, problem: String::new() };
        cluster.accept(change(VolumeChange::Stop { cause: cause.clone() }));
        remove_first_node(&mut cluster);
        assert_eq!(cluster.state.volumes().stopped_for(service, FIRST), Some(&cause));
        cluster
            .accept(change(VolumeChange::RestoreFailed { reason: "disk full".to_owned(), unchanged: true }));
        assert!(waits(&cluster, service, FIRST));
    }

    #[test]
    fn a_rebuild_holds_global_services_on_the_nodes_that_replace_a_lost_one() {
        for (name, joins_late, expected) in
            [("n1", false, true), ("other", false, true), ("n1", true, true), ("other", true, false)]
        {
            let (mut cluster, [db, proxy]) =
                running(FeatureLevel::FIFTH, [with_volume(global("db"), "data"), global("proxy")]);
            open_recovery(&mut cluster);
            remove_first_node(&mut cluster);
            let early = (!joins_late).then(|| cluster.add_node(node(name)));
            let (adopt, specs, forget, moves) = Default::default();
            cluster.accept(CommandKind::Recovery(RecoveryCommand::Finish { adopt, specs, forget, moves }));
            let slot = Slot::Node(early.unwrap_or_else(|| cluster.add_node(node(name))));
            assert_eq!(
                [db, proxy].map(|one| waits(&cluster, one, slot)),
                [expected, false],
                "{name}, {joins_late}"
            );
            assert_eq!(invariant::check(&cluster.state), []);
        }
    }
}

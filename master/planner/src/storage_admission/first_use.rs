//! Finds the node that already has the data which a replica is about to use.

use std::{collections::BTreeSet, path::Path};

use skein_common::{
    NodeId,
    instance::Slot,
    node::{Availability, Node},
};
use skein_master_state::{ClusterState, Rejection, state::DataKind, storage::data_locations::FoundData};

use super::{AdmittedStorage, StorageAdmission, StorageSurvey, StorageUse, conflict, data_owner, describe};
use crate::{
    data_placement::{PlannedNodes, Replica, keeps_replicas_together},
    volume_tasks::removal::belongs_to_others,
};

/// The nodes that have one volume or host path.
struct KnownCopies<'a> {
    of: &'a StorageUse<'a>,
    nodes: BTreeSet<NodeId>,
    evidence: CopyEvidence,
}

/// Strongest first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum CopyEvidence {
    /// The state has the volume's node, so placement already follows it.
    Tracked,
    HasData,
    /// Someone has prepared the volume there, but another one loses nothing.
    Empty,
}

/// Adds the adoptions for one replica, and a warning for each mount that may start without its data.
pub(super) fn locate(
    admission: StorageAdmission<'_>,
    uses: &[StorageUse<'_>],
    survey: &StorageSurvey,
    admitted: &mut AdmittedStorage,
) -> Result<(), Rejection> {
    let Some(first) =
        uses.first().filter(|one| !data_owner(admission.after, one.service).spec.mode.is_per_node())
    else {
        return Ok(());
    };
    let (state, spec) = (admission.after, &first.service.spec);
    let (name, mut found, mut doubts) = (&spec.name, Vec::new(), Vec::new());
    // Outside projects, a host path must exist on every node that may run the service.
    let is_followed = |one: &&StorageUse<'_>| {
        spec.protects(&one.mount.target) && (spec.is_in_project() || one.mount.storage().pins())
    };
    for one in uses.iter().filter(is_followed) {
        if let Some(node) = admission.recorded_node(one) {
            doubts.extend(departure(state, one, node));
            let other = || unknown_copy(state, one, node, survey).filter(|_| admission.is_deployment());
            let deleted = deletion(state, one, node, survey);
            let is_volume = deleted.is_some() && one.mount.storage().pins();
            admitted.recreated.extend(is_volume.then(|| (node, one.source.clone())));
            doubts.extend(deleted.or_else(other));
        } else if let Some(copies) = copies(state, one, survey, &admitted.adopted) {
            // Projects from two servers can use one name for unrelated volumes.
            let taken = copies.nodes.first().filter(|node| {
                copies.evidence == CopyEvidence::Tracked
                    && admission.is_deployment()
                    && belongs_to_others(state, spec.stack(), **node, &one.source)
            });
            doubts.extend(taken.and_then(|node| unknown_copy(state, one, *node, survey)));
            found.push(copies);
        } else if one.mount.options.files.is_none() && one.slot == 1 {
            let silent = state.nodes().filter(|node| node.suits(spec) && !survey.contains_key(&node.id));
            let silent: BTreeSet<_> = silent.map(|node| node.id).collect();
            doubts.extend((!silent.is_empty()).then(|| format!(
                "{name} would start with an empty {}, although unreachable nodes may have its data ({}): wait for them, \
                 or exclude them with a constraint",
                describe(&one.source), names(state, &silent)
            )));
        }
    }
    let pinned = state.volumes().active_pin(first.service, Slot::Number(first.slot));
    let bound = pinned
        .or_else(|| state.volumes().node_with_paths(spec))
        .or_else(|| node_of_latest_data(state, first));
    let allowed = state.nodes().filter(|node| bound.map_or_else(|| node.suits(spec), |id| id == node.id));
    let mut candidates: BTreeSet<_> = allowed.map(|node| node.id).collect();
    found.sort_by_key(|copies| copies.evidence);
    found.retain(|KnownCopies { of, nodes, evidence }| {
        if !candidates.is_disjoint(nodes) {
            candidates.retain(|node| nodes.contains(node));
            return true;
        }
        // `data_warnings` reports the volumes that the services of other stacks cannot share.
        if *evidence == CopyEvidence::HasData || admission.intent.external.contains(&of.source) || (*evidence == CopyEvidence::Tracked && spec.is_in_project()) {
            doubts.push(format!(
                "{} is on {}, but the other data or the constraints of {name} allow only {}, where it would get another \
                 copy: change the constraints, or deploy the services that own the data and run skein volume move",
                describe(&of.source), names(state, nodes), names(state, &candidates)
            ));
        }
        false
    });
    admitted.warnings.extend(doubts.into_iter().map(|text| (name.clone(), text)));
    if pinned.is_some() {
        // A pin leads to the node's volumes, but a replicated one would hide those that nothing has recorded.
        found.retain(|one| spec.replication_requests().any(|(name, _)| *name == one.of.source));
    }
    admitted.adopted.extend(adoptions(state, &found, &candidates)?);
    Ok(())
}

/// Anonymous volumes do not hold a replica once it mounts other named volumes in their places.
fn node_of_latest_data(state: &ClusterState, replica: &StorageUse<'_>) -> Option<NodeId> {
    let (service, slot) = (replica.service, Slot::Number(replica.slot));
    let latest = state.volumes().latest_data(service, service.generation, slot)?;
    let node = latest.node;
    let records = state.volumes().data_records(service, slot).iter().filter(|one| one.node == node);
    // Mounts that the service has dropped do not hold it either.
    let mut records = records.filter(|one| match one.kind {
        DataKind::AnonymousVolume => one.generation == latest.generation,
        _ => service.spec.data_mounts().any(|mount| {
            mount.source == one.source || (mount.target == one.target && one.instance == latest.instance)
        }),
    });
    let is_replaced = records.all(|record| {
        record.kind == DataKind::AnonymousVolume
            && service.spec.local_volumes().any(|mount| {
                Path::new(&mount.target) == Path::new(&record.target) && mount.source != record.source
            })
    });
    (!is_replaced && state.node(node)?.suits(&service.spec)).then_some(node)
}

/// With `failover_after`, a host path binds its replica only while the node is available.
fn departure(state: &ClusterState, one: &StorageUse<'_>, node: NodeId) -> Option<String> {
    let replica = Replica { state, service: one.service, slot: Slot::Number(one.slot) };
    let pin = replica.pin(one.service.generation, &PlannedNodes::new(), state.time());
    let leaves = !one.mount.storage().pins() && pin.is_none_or(|pin| pin.node != node || pin.until.is_some());
    let (name, data, node) = (&one.service.spec.name, describe(&one.source), state.node_name(node));
    leaves.then(|| format!("{name} would start on another node, without its data in {data} on {node}: see skein node inspect {node}"))
}

fn deletion(
    state: &ClusterState,
    one: &StorageUse<'_>,
    node: NodeId,
    survey: &StorageSurvey,
) -> Option<String> {
    let is_gone = !survey.get(&node)?.get(&one.source)?.exists;
    let (name, data, node) = (&one.service.spec.name, describe(&one.source), state.node_name(node));
    is_gone.then(|| format!(
        "{data} no longer exists on {node}, so {name} would start with an empty one: look for a backup with skein \
         volume backups {name}"
    ))
}

/// The recorded data on `node` may be from a trial, and the real data on a server that has joined since.
fn other_holder<'a>(
    state: &'a ClusterState,
    one: &StorageUse<'_>,
    node: NodeId,
    survey: &StorageSurvey,
) -> Option<&'a Node> {
    let own = &state.node(node)?.description;
    let holders = survey.iter().filter(|(_, all)| all.get(&one.source).is_some_and(|report| report.has_data));
    holders.filter_map(|(id, _)| state.node(*id)).map(AsRef::as_ref).find(|other| {
        other.description.address != own.address
            && other.suits(&one.service.spec)
            && state.volumes().data_on(other.id, state.time()).iter().all(|known| known.source != one.source)
            // A lost server has joined again, with the volume that a restore has superseded.
            && state.volumes().left_on(other.id).all(|(source, left)| *source != one.source || left.successor == left.node)
    })
}

/// Whether another copy of open storage suggests a takeover. Many host paths have files on every node, and version
/// 0.4 has deployed next to leftover volumes.
pub(super) fn may_be_taken_over(
    admission: StorageAdmission<'_>,
    one: &StorageUse<'_>,
    survey: &StorageSurvey,
) -> bool {
    let may_be_trial = one.mount.storage().is_volume() && !admission.after.is_legacy_service(one.service);
    let mut reports = survey.values().filter_map(|all| all.get(&one.source));
    one.service.spec.exclusive_mounts().any(|mount| mount == one.mount)
        && (may_be_trial || reports.any(|report| !report.foreign_writers.is_empty()))
}

/// Like [`unknown_copy`], for a replica that is running.
pub(super) fn unused_copy(
    admission: StorageAdmission<'_>,
    one: &StorageUse<'_>,
    survey: &StorageSurvey,
) -> Option<String> {
    let (state, node) = (admission.after, admission.recorded_node(one)?);
    let other = &other_holder(state, one, node, survey)?.description.name;
    Some(format!(
        "{} continues with {} on {}, but {other} has other data under that name: to use that instead, remove the \
         service, and deploy it with the constraint node.hostname == {other}; otherwise, delete that copy or \
         exclude {other} with a constraint",
        one.service.spec.name,
        describe(&one.source),
        state.node_name(node)
    ))
}

fn unknown_copy(
    state: &ClusterState,
    one: &StorageUse<'_>,
    node: NodeId,
    survey: &StorageSurvey,
) -> Option<String> {
    let other = other_holder(state, one, node, survey)?;
    Some(format!(
        "{} would continue with {} on {}, but {} has other data under that name: choose the node with a constraint",
        one.service.spec.name,
        describe(&one.source),
        state.node_name(node),
        other.description.name
    ))
}

fn copies<'a>(
    state: &ClusterState,
    of: &'a StorageUse<'a>,
    survey: &StorageSurvey,
    adopted: &[FoundData],
) -> Option<KnownCopies<'a>> {
    let (slot, source) = (Slot::Number(of.slot), std::slice::from_ref(&of.source));
    let mut tracked: BTreeSet<_> = state.volumes().retained_nodes(slot, source).collect();
    let mut excluded = state.volumes().stale_copies(of.service, slot);
    let mut note =
        |user: u32, node| if user == of.slot { tracked.insert(node) } else { excluded.insert(node) };
    for one in adopted.iter().filter(|one| one.source == of.source) {
        note(one.slot, one.node);
    }
    for service in
        state.services().filter(|one| one.spec.data_mounts().any(|mount| mount.source == of.mount.source))
    {
        for (user, records) in state.volumes().data_by_name(&service.spec.name) {
            let latest = records.iter().filter(|one| one.source == of.source).max_by_key(|one| one.instance);
            if let Some(record) =
                latest.filter(|_| user > 0 && (service.id, user) != (of.service.id, of.slot))
            {
                let pinned = state.volumes().pinned_node(service.id, Slot::Number(user));
                note(user, pinned.unwrap_or(record.node));
            }
        }
    }
    let reports = survey.iter().filter(|(node, _)| !excluded.contains(node));
    let reports = reports.filter_map(|(node, all)| Some((*node, all.get(&of.source)?)));
    let with_data = reports.clone().filter(|(_, one)| one.has_data).map(|(node, _)| node).collect();
    // If this checkout lacks a project path, only its volume has what was deployed earlier.
    let is_prepared =
        of.mount.storage().is_volume() && of.mount.options.files.as_ref().is_none_or(String::is_empty);
    let is_drained =
        |id: &NodeId| state.node(*id).is_some_and(|node| node.availability == Availability::Drained);
    let empty = reports.filter(|(node, one)| one.exists && is_prepared && !is_drained(node));
    let empty = empty.map(|(node, _)| node).collect();
    let all =
        [(CopyEvidence::Tracked, tracked), (CopyEvidence::HasData, with_data), (CopyEvidence::Empty, empty)];
    let mut all: Vec<_> = all.into_iter().filter(|(_, nodes)| !nodes.is_empty()).collect();
    // A constraint chooses among the copies.
    all.sort_by_key(|(evidence, nodes)| {
        let is_allowed =
            nodes.iter().filter_map(|id| state.node(*id)).any(|node| node.suits(&of.service.spec));
        (*evidence == CopyEvidence::Empty, !is_allowed)
    });
    all.into_iter().next().map(|(evidence, nodes)| KnownCopies { of, nodes, evidence })
}

/// `candidates` are the nodes that have all of `found`.
fn adoptions(
    state: &ClusterState,
    found: &[KnownCopies<'_>],
    candidates: &BTreeSet<NodeId>,
) -> Result<Vec<FoundData>, Rejection> {
    let Some((best, &node)) = found.first().zip(candidates.first()) else { return Ok(Vec::new()) };
    let StorageUse { service, slot, source, mount } = best.of;
    // Agents with one address share a Docker daemon.
    let machines: BTreeSet<_> =
        candidates.iter().filter_map(|id| Some(&state.node(*id)?.description.address)).collect();
    let has_copy_each = !keeps_replicas_together(&service.spec) && mount.source == *source;
    let takers = service.spec.replicas().filter(|_| has_copy_each).unwrap_or(1).saturating_sub(*slot) + 1;
    let is_everywhere = state.nodes().all(|one| candidates.contains(&one.id) || !one.suits(&service.spec));
    match best.evidence {
        CopyEvidence::HasData if machines.len() > takers as usize => {
            return Err(conflict(format!(
                "{} has data on several nodes ({}): choose one for {} with a constraint such as node.hostname == {}, or \
                 list {} in x-skein.data.shared if all nodes have the same files",
                describe(source),
                names(state, candidates),
                service.spec.name,
                state.node_name(node),
                mount.target
            )));
        }
        CopyEvidence::Empty if is_everywhere => return Ok(Vec::new()),
        _ => {}
    }
    let unknown =
        found.iter().filter(|one| one.evidence != CopyEvidence::Tracked || !one.of.mount.storage().pins());
    let adopt = |KnownCopies { of, .. }: &KnownCopies<'_>| {
        Some(FoundData {
            service: data_owner(state, service).spec.name.clone(),
            slot: *slot,
            node,
            kind: DataKind::of(of.mount)?,
            source: of.source.clone(),
            target: of.mount.target.clone(),
        })
    };
    Ok(unknown.filter_map(adopt).collect())
}

pub(super) fn names(state: &ClusterState, nodes: &BTreeSet<NodeId>) -> String {
    const LISTED: usize = 5;
    let mut names: Vec<_> = nodes.iter().take(LISTED).map(|id| state.node_name(*id)).collect();
    names.sort();
    names.extend((nodes.len() > LISTED).then(|| format!("{} more", nodes.len() - LISTED)));
    if names.is_empty() { "nodes that have not joined".to_owned() } else { names.join(", ") }
}

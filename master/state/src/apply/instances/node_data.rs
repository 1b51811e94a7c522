//! Records where replicas store data, and warns when a replica starts without its data.

use std::{collections::BTreeSet, sync::Arc};

use skein_common::{
    event::{EventReason, EventSeverity},
    instance::{Instance, Slot},
    service::{ANONYMOUS_RETENTION, ServiceSpec, sources_overlap},
};

use crate::{
    apply::ApplyContext,
    replay_rules::ReplayRule,
    state::{ClusterState, DataKind, DataRecord},
};

/// Records the data of an instance whose container may have run or received files.
pub(in crate::apply) fn record(step: &mut ApplyContext<'_>, instance: &Instance) {
    pin_volumes(step, instance);
    let observed = &instance.observed;
    if !step.state.follows(ReplayRule::DataRecords)
        || !(observed.progress.phase.is_running() || observed.exit_code.is_some() || accepts_copies(instance))
    {
        return;
    }
    step.state.update_releases(instance);
    for mut new in step.state.volumes().data_of(instance) {
        let Some(service) = step.state.service(instance.service) else { return };
        let owner = step.state.volumes().data_owner(service, instance.slot);
        let mut records = step.state.volumes().data_records(service, instance.slot).to_vec();
        let old = records.extract_if(.., |old| is_same(old, &new)).next();
        let is_news = new.origin.is_some() && old.as_ref().is_none_or(|old| old.origin != new.origin);
        if is_news && new.kind == DataKind::Volume {
            detect_deletion(step, instance, &mut new);
        }
        if old.is_none() {
            warn_of_late_data(step, instance, &new);
        }
        if let Some(old) = old {
            new.origin = new.origin.or(old.origin);
            new.released = old.released.filter(|at| instance.created_revision <= *at);
            new.recreated_at = new.recreated_at.or(old.recreated_at);
            new.lasting = old.lasting;
            (new.instance, new.generation) =
                (new.instance, new.generation).max((old.instance, old.generation));
        }
        records.retain(|record| !step.state.has_expired(record, step.state.time));
        records.push(new);
        step.state.volumes.set_records(owner, records);
    }
}

const fn accepts_copies(instance: &Instance) -> bool {
    instance.never_starts && instance.may_have_container()
}

/// From the first run on, the local volumes of the slot can contain data.
fn pin_volumes(step: &mut ApplyContext<'_>, instance: &Instance) {
    let (Some(node), Slot::Number(_)) = (instance.node, instance.slot) else { return };
    let key = (instance.service, instance.slot);
    let pinned = step.state.volumes().pinned_node(instance.service, instance.slot);
    let has_written_files =
        step.state.spec_of(instance).into_iter().flat_map(|spec| spec.local_volumes()).any(|mount| {
            mount.options.files.is_some()
                && instance.observed.volumes.iter().any(|one| one.name == mount.source)
        });
    // A short job can finish before it is reported as running.
    let has_completed = step.state.follows(ReplayRule::DataRecords)
        && (instance.observed.exit_code == Some(0) || has_written_files || accepts_copies(instance))
        && pinned.is_none();
    let runs = (instance.observed.progress.phase.is_running() || has_completed) && !instance.lost;
    let mirror = step.state.spec_of(instance).and_then(|spec| step.state.volumes().mirror_of(spec));
    let node = mirror.map_or(node, |mirror| mirror.record.primary);
    if !runs || pinned == Some(node) || step.state.service(instance.service).is_none() {
        return;
    }
    if step.state.volumes().has_volume_data(instance) {
        // A recovery can adopt an instance that was restored on another node after the state was saved.
        let former =
            step.state.volumes.set_pin(key, node).filter(|_| step.state.follows(ReplayRule::VolumeIdentity));
        if let Some((former, known)) = former.zip(step.state.volumes.backups_mut(key)) {
            let copies = &mut known.former_copies;
            copies.insert(former);
            copies.remove(&node);
        }
    }
}

/// A node that was cut off reports data of a replica that has meanwhile started elsewhere.
fn warn_of_late_data(step: &mut ApplyContext<'_>, instance: &Instance, new: &DataRecord) {
    let is_successor = |other: &Arc<Instance>| {
        other.is_live()
            && other.created_revision > instance.created_revision
            && other.node.is_some_and(|node| node != new.node)
    };
    if new.kind != DataKind::BindMount
        && step.state.instances_in(instance.service, instance.slot).any(is_successor)
    {
        let (name, node) = (step.state.instance_name(instance), step.state.node_name(new.node));
        let DataRecord { kind, source, target, .. } = new;
        let message = format!(
            "{name} has moved without what it wrote to {target} last, which remains in {kind} {source} on {node}"
        );
        step.instance_event(EventSeverity::Warning, EventReason::DataLeftBehind, instance, message);
    }
}

fn is_same(one: &DataRecord, other: &DataRecord) -> bool {
    one.node == other.node && one.source == other.source
}

/// A volume with a new origin was deleted outside Skein. Its backups must not be superseded by the empty one.
fn detect_deletion(step: &mut ApplyContext<'_>, instance: &Instance, new: &mut DataRecord) {
    let is_creator = new.origin.as_ref().is_some_and(|origin| origin.starts_with(&instance.id.to_string()));
    let was_deleted = step.state.volumes().all_data().filter(|(_, old)| is_same(old, new)).any(|(_, old)| {
        match old.origin {
            Some(_) => old.origin != new.origin,
            None => is_creator && old.used_at < instance.created_at,
        }
    });
    if !was_deleted {
        return;
    }
    new.recreated_at = Some(step.state.time);
    let renew = |old| Some(DataRecord { origin: new.origin.clone(), recreated_at: new.recreated_at, ..old });
    step.state.change_data(|_, old| is_same(old, new), renew);
    if step.state.follows(ReplayRule::BackupLineage) {
        step.state.diverge_volumes(new.node, |volume| *volume == new.source);
    }
    let users = step.state.volumes().on_node(new.node).users(&new.source).to_vec();
    for user in users {
        if let Some(known) = step.state.volumes.backups_mut(user) {
            known.last = None;
        }
    }
    let (name, node) = (step.state.instance_name(instance), step.state.node_name(new.node));
    let message = format!(
        "{name} has started with an empty volume, because {} was deleted on {node} outside Skein; if it has \
         backups, run skein volume restore {name}",
        new.source
    );
    step.instance_event(EventSeverity::Warning, EventReason::VolumeRecreated, instance, message);
}

/// Follows a change of the mounts that are marked as shared or disposable.
pub(in crate::apply) fn apply_marks(step: &mut ApplyContext<'_>, spec: &ServiceSpec) {
    step.state.update_marked_releases(spec);
    step.state.change_data(|owner, record| owner.0 == spec.name && !spec.protects(&record.target), |_| None);
    let state = step.state.clone();
    let Some(service) = state.service_by_name(&spec.name) else { return };
    for instance in state.instances_of(service.id).filter(|instance| instance.is_live()) {
        record(step, instance);
    }
}

/// Reports the bind mounts and anonymous volumes that a newly placed instance does not get from its predecessor.
pub(in crate::apply) fn warn_of_data_left_behind(step: &mut ApplyContext<'_>, instance: &Instance) {
    let Some(service) = step.state.service(instance.service).filter(|_| step.state.volumes().has_records())
    else {
        return;
    };
    let is_own =
        |record: &&DataRecord| matches!(instance.slot, Slot::Number(_)) || Some(record.node) == instance.node;
    let records = || step.state.volumes().data_records(service, instance.slot).iter().filter(is_own);
    let latest = records().map(|record| record.instance).max();
    let mut messages = Vec::new();
    for record in records().filter(|record| Some(record.instance) == latest) {
        let DataRecord { kind, source, target, .. } = record;
        let moves = Some(record.node) != instance.node;
        let is_adopted = service.spec.local_volumes().any(|mount| mount.source == *source);
        let generation =
            step.state.spec_of(instance).map(|spec| spec.container.volume_generation(instance.generation));
        let is_lasting = record.lasting && !service.spec.is_in_project();
        let is_renewed = (Some(record.generation) != generation && !is_lasting)
            || record.instance < service.created_revision;
        let duration = match kind {
            DataKind::BindMount if moves && service.spec.data_mounts().any(|one| one.target == *target) => {
                String::new()
            }
            DataKind::AnonymousVolume
                if (moves || (is_renewed && !is_adopted))
                    && service.owner.is_none()
                    && !step.state.has_expired(record, step.state.time) =>
            {
                let expires = !step.state.follows(ReplayRule::VolumeRelease)
                    || step.state.volumes().expires(record.node, source);
                if expires {
                    format!(" for {} days", ANONYMOUS_RETENTION.as_secs() / 86_400)
                } else {
                    String::new()
                }
            }
            _ => continue,
        };
        let (name, node) = (step.state.instance_name(instance), step.state.node_name(record.node));
        messages.push(format!(
            "{name} starts without its data in {target}, which remains in {kind} {source} on {node}{duration}"
        ));
    }
    let keeps_host_path = records().any(|record| {
        record.kind == DataKind::BindMount
            && (Some(record.instance), Some(record.node)) == (latest, instance.node)
            && service.spec.data_mounts().any(|mount| mount.source == record.source)
    });
    let keeps_data = messages.is_empty() || keeps_host_path || service.spec.has_local_volumes();
    // Its backups are then dumps of what it has left. A restore that has moved it loads one.
    if !keeps_data && step.state.follows(ReplayRule::BackupLineage) {
        let known = step.state.volumes.backups_mut((instance.service, instance.slot));
        if let Some(known) = known.filter(|known| !known.lacks_data()) {
            known.diverge();
        }
    }
    if messages.is_empty() && step.state.follows(ReplayRule::SharedHostPaths) {
        messages.extend(shared_paths_left_behind(step.state, instance));
    }
    for message in messages {
        step.instance_event(EventSeverity::Warning, EventReason::DataLeftBehind, instance, message);
    }
}

/// The host paths that another service of the instance's project has written last, on another node.
fn shared_paths_left_behind(state: &ClusterState, instance: &Instance) -> Vec<String> {
    let service = state.service(instance.service);
    let Some((service, spec)) = service.zip(state.spec_of(instance)) else { return Vec::new() };
    let (own, prefix) = (state.volumes().data_owner(service, instance.slot), format!("{}_", spec.stack()));
    let describe = |path: &str| {
        let project = state.volumes().data_by_prefix(&prefix);
        let writers = project.filter(|(owner, _)| **owner == own || owner.0 != own.0 && owner.1 == 1);
        let written = writers.flat_map(|(_, records)| records).filter(|one| {
            one.kind == DataKind::BindMount
                && one.stack.as_ref().is_none_or(|stack| stack == spec.stack())
                && sources_overlap(path, &one.source)
        });
        let latest = written.max_by_key(|one| (one.instance, one.used_at))?;
        let (name, node) = (state.instance_name(instance), state.node_name(latest.node));
        (Some(latest.node) != instance.node).then(|| {
            format!("{name} starts without the data that remains in bind mount {} on {node}", latest.source)
        })
    };
    let paths = spec.data_group().filter(|_| spec.is_in_project() && !spec.mode.is_per_node());
    paths.collect::<BTreeSet<_>>().into_iter().filter_map(describe).collect()
}

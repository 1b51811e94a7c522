//! Finds the paths at which a new spec would give a service other storage than the one with its data.

use std::{collections::BTreeSet, path::Path};

use skein_common::service::{Mount, MountKind, ServiceSpec, Storage};
use skein_master_state::{
    ClusterState, FeatureLevel,
    state::{DataKind, DataRecord, Service},
};

use super::{StorageAdmission, StorageIntent, StorageSurvey, StorageUse, describe};

/// Returns one sentence for each such path, and whether a warning is enough.
pub(super) fn find(
    admission: StorageAdmission<'_>,
    new: &ServiceSpec,
    survey: &StorageSurvey,
) -> BTreeSet<(String, bool)> {
    let StorageAdmission { before: state, intent, .. } = admission;
    let current = state.service_by_name(&new.name);
    let removed = state.volumes().removed_mounts(&new.name);
    let mut found = BTreeSet::new();
    // Unknown for a removed service outside a project, or one that version 0.4 has removed.
    let old = current.map(|one| one.spec.container.mounts.as_slice()).or(removed);

    let sentence = |record: &DataRecord, instead: &str| {
        let mount = old.and_then(|old| at(old, record)).filter(|one| state.volumes().moved_to(one).is_none());
        let data = mount
            .and_then(Mount::home_volume)
            .map_or_else(|| describe(&record.source), |home| home.path.clone());
        let (name, target, node) = (&new.name, &record.target, state.node_name(record.node));
        let may_drop =
            intent.single_files.contains(&record.source) || stays_with_writer(admission, new, record);
        if may_drop && at(&new.container.mounts, record).is_none() {
            return (format!("{name} no longer mounts {data}, which remains on {node}"), true);
        }
        (
            format!(
                "the data of {name} at {target} is in {data} on {node}, but the service would start with {instead}"
            ),
            false,
        )
    };
    for (_, records) in state.volumes().data_by_name(&new.name) {
        let is_superseded = |one: &DataRecord| {
            let mut later = records.iter().filter(|other| other.instance > one.instance);
            later.any(|other| {
                other.source == one.source
                    || (other.target == one.target
                        && (old.is_none() || one.kind == DataKind::AnonymousVolume))
            })
        };
        for record in records.iter().filter(|one| new.protects(&one.target) && !is_superseded(one)) {
            let is_anonymous = record.kind == DataKind::AnonymousVolume;
            // As with Docker Compose, anonymous volumes belong to a service only until it is removed.
            let is_attached = current.is_some_and(|one| {
                record.instance > one.created_revision && record.is_mounted_by(one, one.generation, &one.spec)
            });
            // A path that has become read-only at home is no longer data, so a snapshot may take its place.
            let was_source = old
                .and_then(|old| at(old, record))
                .is_some_and(|one| one.storage().is_plain_files() && one.read_only);
            if was_source
                || (is_anonymous && !is_attached)
                || old.is_some_and(|old| !provides(at(old, record), record))
            {
                continue;
            }
            let is_renewed = is_anonymous
                && current.is_some_and(|one| {
                    !one.spec.is_in_project() && (new.is_in_project() || renews_volumes(admission, one))
                })
                && at(&new.container.mounts, record).is_none_or(|mount| mount.source.is_empty());
            // An existing replica with a volume waits for its node instead.
            let leaves_node = state.node(record.node).is_some_and(|node| {
                !node.suits(new)
                    && current.is_none_or(|one| node.suits(&one.spec) && !new.has_local_volumes())
            });
            let instead = replacement(record, old, &new.container.mounts)
                .filter(|_| old.is_some() || new.is_in_project())
                .or_else(|| is_renewed.then(|| "a new anonymous volume".to_owned()))
                .or_else(|| {
                    leaves_node.then(|| "the storage of another node, because of its constraints".to_owned())
                });
            found.extend(instead.map(|instead| sentence(record, &instead)));
        }
    }
    for (_, record, instead) in unreported(state, new) {
        let report = survey.get(&record.node).and_then(|all| all.get(&record.source));
        found.extend(report.filter(|report| report.has_data).map(|_| sentence(&record, &instead)));
    }
    found
}

/// Until the upgrade is complete, each generation outside a project gets new anonymous volumes.
fn renews_volumes(admission: StorageAdmission<'_>, old: &Service) -> bool {
    admission.before.level() < FeatureLevel::EIGHTH
        && admission.after.service(old.id).is_some_and(|one| one.generation != old.generation)
}

/// Whether the service could only read data that another one keeps. A writer would continue in its container's files.
fn stays_with_writer(admission: StorageAdmission<'_>, new: &ServiceSpec, record: &DataRecord) -> bool {
    let old =
        admission.before.service_by_name(&new.name).and_then(|one| at(&one.spec.container.mounts, record));
    let others = admission
        .after
        .services_of_stack(new.stack())
        .filter(|one| !one.deleting && one.spec.name != new.name);
    old.is_some_and(|mount| mount.read_only)
        && others
            .flat_map(|one| &one.spec.container.mounts)
            .any(|mount| mount.source == record.source && !mount.read_only)
}

/// The engine applies driver options only when it creates a volume.
pub(super) fn ignored_options(
    state: &ClusterState,
    new: &ServiceSpec,
    intent: &StorageIntent,
    survey: &StorageSurvey,
) -> Vec<String> {
    let is_deleted = |mount: &Mount| {
        let mut reports = survey.values().filter_map(|all| all.get(&mount.source)).peekable();
        reports.peek().is_some() && reports.all(|report| !report.exists)
    };
    let current = state.service_by_name(&new.name).map(|one| one.spec.container.mounts.as_slice());
    let old = current.or_else(|| state.volumes().removed_mounts(&new.name)).unwrap_or_default();
    let changed = new.container.mounts.iter().filter(|mount| {
        let mut same = old.iter().filter(|one| !one.source.is_empty() && one.source == mount.source);
        same.any(|one| one.options.driver_options != mount.options.driver_options)
            && !(intent.external.contains(&mount.source) || is_deleted(mount))
    });
    let describe = |mount: &Mount| {
        format!(
            "volume {} keeps its earlier driver_opts on the nodes that have it: to apply the new ones, rename or delete it",
            mount.source
        )
    };
    changed.map(describe).collect()
}

/// An agent can take minutes to notice the first write to project files. Returns those that `new` drops while a
/// container has them open, each with the record that a write would cause, and with its replacement.
pub(super) fn unreported<'a>(
    state: &'a ClusterState,
    new: &ServiceSpec,
) -> Vec<(StorageUse<'a>, DataRecord, String)> {
    let Some(service) = state.service_by_name(&new.name) else { return Vec::new() };
    let nodes: BTreeSet<_> = state.instances_of(service.id).filter_map(|one| one.occupies()).collect();
    let records = || state.volumes().data_by_name(&new.name).flat_map(|(_, records)| records);
    let is_recorded = |mount: &Mount| records().any(|one| one.source == mount.source);
    let mut found = Vec::new();
    let volumes = service.spec.local_volumes().filter(|mount| mount.options.files.is_some());
    for mount in volumes.filter(|mount| new.protects(&mount.target) && !is_recorded(mount)) {
        for &node in &nodes {
            let record = DataRecord {
                node,
                kind: DataKind::Volume,
                source: mount.source.clone(),
                target: mount.target.clone(),
                generation: service.generation,
                instance: state.revision(),
                used_at: state.time(),
                origin: None,
                recreated_at: None,
                released: None,
                lasting: false,
                stack: None,
            };
            let instead = replacement(&record, Some(&service.spec.container.mounts), &new.container.mounts);
            let dropped = StorageUse::of_first_replica(service, mount);
            found.extend(instead.map(|instead| (dropped, record, instead)));
        }
    }
    found
}

fn at<'a>(mounts: &'a [Mount], record: &DataRecord) -> Option<&'a Mount> {
    mounts.iter().find(|mount| Path::new(&mount.target) == Path::new(&record.target))
}

/// Whether a container with this mount at the record's path sees the recorded data.
fn provides(mount: Option<&Mount>, record: &DataRecord) -> bool {
    let is_anonymous = record.kind == DataKind::AnonymousVolume;
    // A volume that the image declares needs no mount.
    let Some(mount) = mount else { return is_anonymous };
    match mount.storage() {
        Storage::AnonymousVolume => is_anonymous,
        // A read-only copy has the name of the path's volume, but only the files that were sent.
        Storage::ReadOnlyCopy | Storage::Memory => false,
        Storage::NamedVolume
        | Storage::DeviceVolume
        | Storage::NetworkVolume
        | Storage::WritableCopy
        | Storage::HomeData
        | Storage::HomeView
        | Storage::Snapshot
        | Storage::LooseFile
        | Storage::HostData
        | Storage::HostView
        | Storage::SystemPath
        | Storage::Unprotected => match mount.source.split_once("{{") {
            Some((start, _)) => record.source.starts_with(start),
            None => Path::new(&mount.source) == Path::new(&record.source),
        },
    }
}

/// What the new mounts show instead of the data, or of a part of it.
fn replacement(record: &DataRecord, old: Option<&[Mount]>, new: &[Mount]) -> Option<String> {
    let mount = at(new, record);
    if !provides(mount, record) {
        // An absolute path belongs to the project only in the checkout that contains it.
        let was_sent = old.and_then(|old| at(old, record)).is_some_and(|old| old.options.files.is_some());
        let hint = if was_sent && mount.is_some_and(|mount| mount.storage().is_host_path()) {
            " (if that is inside the server's project, write it as a relative path)"
        } else {
            ""
        };
        return Some(mount.map_or_else(|| "no mount there".to_owned(), |mount| content(mount) + hint));
    }
    let old = old?;
    if let Some((_, mount)) =
        at(old, record).zip(mount).filter(|(old, new)| old.options.subpath != new.options.subpath)
    {
        return Some(format!("its subpath {:?}", mount.options.subpath));
    }
    let is_new =
        |mount: &&Mount| old.iter().all(|known| Path::new(&known.target) != Path::new(&mount.target));
    let is_inside = |mount: &&Mount| {
        Path::new(&mount.target).parent().is_some_and(|parent| parent.starts_with(&record.target))
    };
    // A read-only mount inside a volume usually adds a configuration file.
    let hides = |mount: &&Mount| !mount.read_only || mount.source.starts_with(&format!("{}.", record.source));
    let inner =
        new.iter().filter(is_new).filter(is_inside).filter(|one| !one.is_implied_by(new)).find(hides)?;
    Some(format!("{} at {}", content(inner), inner.target))
}

fn content(mount: &Mount) -> String {
    match mount.kind {
        MountKind::Tmpfs => "a tmpfs".to_owned(),
        MountKind::Files => "a copy of the local files".to_owned(),
        _ if mount.source.is_empty() => "a new anonymous volume".to_owned(),
        MountKind::Bind | MountKind::Volume => describe(&mount.source),
    }
}

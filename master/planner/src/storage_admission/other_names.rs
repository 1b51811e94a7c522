//! Finds the data of a project's new volume under the name that it had in Docker Compose, or before a rename.
//!
//! With Docker Compose, a directory's data follows it through a rename. In a cluster, the local directory is stale.

use std::{collections::BTreeSet, path::Path};

use skein_master_state::{
    CommandKind,
    state::{DataKind, DataRecord},
};

use super::{StorageAdmission, StorageSurvey, StorageUse, first_use::names};

/// Docker Compose's volume for one that a project with a shortened name has not used yet.
pub(super) fn under_full_name<'a>(
    admission: StorageAdmission<'_>,
    one: &StorageUse<'a>,
) -> Option<StorageUse<'a>> {
    let (project, stack) = (one.service.spec.project_name(), one.service.spec.stack());
    let key = one.source.strip_prefix(stack)?.strip_prefix('_')?;
    (project != stack && one.mount.options.files.is_none() && admission.recorded_node(one).is_none())
        .then(|| StorageUse { source: format!("{project}_{key}"), ..one.clone() })
}

pub(super) fn shortened_project(
    admission: StorageAdmission<'_>,
    one: &StorageUse<'_>,
    survey: &StorageSurvey,
) -> Option<String> {
    let holders = |source: &str| -> BTreeSet<_> {
        let nodes = survey.iter().filter(|(_, all)| all.get(source).is_some_and(|report| report.has_data));
        nodes.map(|(node, _)| *node).collect()
    };
    let original = under_full_name(admission, one)?.source;
    let nodes = holders(&original);
    (!nodes.is_empty() && holders(&one.source).is_empty()).then(|| {
        format!(
            "{} would start with an empty volume {}, because the project's name is shortened: to use the data on {}, \
             declare the volume with name: {original}",
            one.service.spec.name,
            one.source,
            names(admission.after, &nodes)
        )
    })
}

/// If no node has these project files yet, the volumes in which services have written at the same path.
fn written_at_target<'a>(
    admission: StorageAdmission<'a>,
    one: &StorageUse<'_>,
    survey: &StorageSurvey,
) -> Vec<(&'a str, &'a DataRecord)> {
    let mut reports = survey.values().filter_map(|all| all.get(&one.source)).peekable();
    let is_copy = one.mount.storage().is_volume() && one.mount.options.files.is_some();
    if !is_copy || reports.peek().is_none() || reports.any(|report| report.exists) {
        return Vec::new();
    }
    let is_alike = |record: &DataRecord| {
        record.kind == DataKind::Volume && Path::new(&record.target) == Path::new(&one.mount.target)
    };
    admission
        .before
        .volumes()
        .all_data()
        .filter(|(_, record)| is_alike(record) && record.source != one.source)
        .collect()
}

/// A service that is no longer in the files has written to a directory that no other mounts.
pub(super) fn renamed_service(
    admission: StorageAdmission<'_>,
    one: &StorageUse<'_>,
    survey: &StorageSurvey,
) -> Option<String> {
    let CommandKind::DeployStack(deploy) = admission.command else { return None };
    let (state, prefix) = (admission.after, format!("{}_project", deploy.stack));
    let listed = || deploy.services.iter().map(|spec| &spec.name).chain(&deploy.keep);
    let (owner, record) = written_at_target(admission, one, survey).into_iter().find(|(owner, record)| {
        let mut mounts = listed()
            .filter_map(|name| state.service_by_name(name))
            .flat_map(|other| &other.spec.container.mounts);
        record.source.starts_with(&prefix)
            && listed().all(|name| name != owner)
            && mounts.all(|mount| mount.source != record.source)
    })?;
    Some(format!(
        "{} would start with a copy of the local files at {}, but what {owner} has written there is in volume {} on \
         {}: if you have renamed the directory, undo that",
        one.service.spec.name,
        one.mount.target,
        record.source,
        state.node_name(record.node)
    ))
}

/// The same service of a removed project has written to the same directory. The user may not be allowed to see its name.
pub(super) fn renamed_project(
    admission: StorageAdmission<'_>,
    one: &StorageUse<'_>,
    survey: &StorageSurvey,
) -> Option<String> {
    let (name, stack) = (&one.service.spec.name, one.service.spec.stack());
    let (key, path) = name.strip_prefix(stack).zip(one.source.strip_prefix(stack))?;
    let is_renamed = written_at_target(admission, one, survey).into_iter().any(|(owner, record)| {
        owner.strip_suffix(key).is_some_and(|other| record.source.strip_prefix(other) == Some(path))
            && admission.before.service_by_name(owner).is_none()
    });
    is_renamed.then(|| {
        format!(
            "{name} starts with a copy of the local files at {}, without what a removed project with the same service \
             has written there: if you have renamed the project or its directory, run skein compose down, and set name: \
             to its previous name, which skein volume ls shows",
            one.mount.target
        )
    })
}

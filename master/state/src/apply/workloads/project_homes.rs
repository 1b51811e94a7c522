//! Keeps a project at its home when a spec comes from elsewhere: an API client, the console or a rollback.
//!
//! Invariant: a spec that omits the home never gets a copy of a path that only the home has.

use std::sync::Arc;

use skein_common::service::{Mount, ServiceSpec};

use crate::{
    command::{Precondition, Rejection},
    state::ClusterState,
};

/// Completes a spec with the home of its stack. The homes in a spec that `is_recorded` describe the past.
pub(in crate::apply) fn resolve(
    state: &ClusterState,
    spec: &Arc<ServiceSpec>,
    is_recorded: bool,
) -> Result<Arc<ServiceSpec>, Rejection> {
    let (spec, conflict) = complete(state, spec, is_recorded);
    conflict.map_or(Ok(spec), Err)
}

/// Like [`resolve`], but also returns the spec if it gets other tracked files than it had.
pub(in crate::apply) fn complete(
    state: &ClusterState,
    spec: &Arc<ServiceSpec>,
    is_recorded: bool,
) -> (Arc<ServiceSpec>, Option<Rejection>) {
    let Some(home) = spec.is_in_project().then(|| state.volumes().project_home(spec.stack())).flatten()
    else {
        return (spec.clone(), None);
    };
    let (mut resolved, mut conflict) = (ServiceSpec::clone(spec), None);
    if is_recorded || spec.placement.home.is_none() {
        resolved.placement.home = Some(Box::new(home.clone()));
    }
    for mount in resolved.container.mounts.iter_mut().filter(|mount| mount.options.files.is_some()) {
        if is_recorded || mount.options.home.is_none() {
            mount.options.home.take_if(|home| home.travels);
            conflict = inherit(state, spec, mount).err().or(conflict);
        }
    }
    (Arc::new(resolved), conflict)
}

fn inherit(state: &ClusterState, spec: &ServiceSpec, mount: &mut Mount) -> Result<(), Rejection> {
    let known = state.volumes().home_mount(spec.stack(), &spec.name, &mount.source);
    let Some((known, home)) = known.and_then(|known| Some((known, known.only_at_home()?))) else {
        // Each service has the snapshot of its own last deployment.
        let mut own =
            state.service_by_name(&spec.name).into_iter().flat_map(|one| &one.spec.container.mounts);
        if let Some(own) = own.find(|own| (&own.source, &own.target) == (&mount.source, &mount.target)) {
            mount.inherit_home(own);
        }
        return Ok(());
    };
    let may_differ = match mount.only_at_home() {
        Some(recorded) => recorded.tracked != home.tracked,
        None => !home.tracked.is_empty() && mount.options.files.as_ref().is_some_and(|sent| !sent.is_empty()),
    };
    if mount.inherit_home(known) && may_differ {
        return Precondition::StorageConflict.reject(format!(
            "the files that Git tracks in {home} can change only in the project's home, {}: check out the version \
             there, and run skein compose up ",
            home.project
        ));
    }
    Ok(())
}

//! Applies what an image update does to its stack, and stores its record.

use std::sync::Arc;

use crate::{
    apply::{ApplyContext, stacks::deployment},
    command::Rejection,
    state::ClusterState,
    workloads::{deployments::DeployStack, image_updates::FollowedTag},
};

pub(super) fn deploy(step: &mut ApplyContext<'_>, deploy: &DeployStack) -> Result<(), Rejection> {
    deployment::deploy(step, deploy)?;
    for spec in deploy.services.iter().filter(|_| !deploy.is_rollback()) {
        if let Some(mut service) = step.state.service_by_name(&spec.name).cloned().map(Arc::unwrap_or_clone) {
            service.rollout.iter_mut().for_each(|rollout| rollout.is_update = true);
            step.put_service(service);
        }
    }
    Ok(())
}

pub(super) fn record(state: &mut ClusterState, tag: &Arc<FollowedTag>) {
    let (all, key) = (&mut state.volume_tasks.tags, (tag.stack.clone(), tag.tag.clone()));
    if tag.checked_at.is_none() && tag.updates.is_empty() {
        all.remove(&key);
    } else {
        all.insert(key, tag.clone());
    }
}

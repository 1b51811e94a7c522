//! Builds the deployment that returns a stack to an earlier one.
//!
//! Invariant: the target has succeeded, so its `pre_start` steps and jobs have run and are not repeated.

use std::{collections::BTreeSet, sync::Arc};

use skein_common::service::{ServiceSpec, lost_access_rules};
use skein_master_state::{
    ClusterState, Rejection,
    command::{ObjectKind, Precondition},
    deployments::{DeployStack, Deployment, DeploymentInfo, DeploymentOutcome, ServiceChange, definition},
};

/// `to`: the number of a deployment; `None` = the last one that has succeeded, before the current one.
///
/// # Errors
/// If there is no such deployment, or it has not succeeded.
pub fn command(
    state: &ClusterState,
    stack: &str,
    to: Option<u64>,
    id_seed: u64,
) -> Result<DeployStack, Rejection> {
    let target = target(state, stack, to)?;
    let specs = state.origin_of(target).services.iter().map(|service| &service.spec);
    let has_expired = |spec: &ServiceSpec| {
        spec.job.ttl_after_finished.is_some() && state.service_by_name(&spec.name).is_none()
    };
    let services: Vec<_> =
        specs.filter(|spec| !has_expired(spec)).map(|spec| restored(state, spec)).collect();
    let info = DeploymentInfo {
        compose_file: target.info.compose_file.clone(),
        restores: Some(target.number),
        warnings: warnings(state, target, &services),
        ..DeploymentInfo::default()
    };
    Ok(DeployStack {
        stack: stack.to_owned(),
        stopped: returning_stopped(state, stack, &services),
        services,
        prune: true,
        id_seed,
        unchanged_since: Some(state.revision()),
        info,
        ..DeployStack::default()
    })
}

/// A rollback starts nothing in a stack that is stopped as a whole, not even the services that it creates again.
fn returning_stopped(state: &ClusterState, stack: &str, services: &[Arc<ServiceSpec>]) -> BTreeSet<String> {
    let current: Vec<_> = state.services_of_stack(stack).collect();
    let is_stopped = !current.is_empty() && current.iter().all(|one| one.is_stopped());
    let names = services.iter().map(|spec| &spec.name);
    names.filter(|name| is_stopped && current.iter().all(|one| one.spec.name != **name)).cloned().collect()
}

fn target<'a>(state: &'a ClusterState, stack: &str, to: Option<u64>) -> Result<&'a Deployment, Rejection> {
    let refused = |why: String| Rejection::FailedPrecondition {
        message: format!("{why}: see skein stack history {stack}"),
        precondition: Precondition::NoEarlierGeneration,
    };
    let Some(number) = to else {
        let missing =
            || refused(format!("stack {stack} has no earlier deployment that succeeded with other services"));
        return state.stack_rollback_target(stack).map(AsRef::as_ref).ok_or_else(missing);
    };
    let id = format!("{number} of stack {stack}");
    let target =
        state.deployment(stack, number).ok_or(Rejection::NotFound { kind: ObjectKind::Deployment, id })?;
    if target.result.outcome != DeploymentOutcome::Succeeded {
        return Err(refused(format!("{target} has not succeeded, so it can only be deployed again")));
    }
    Ok(target)
}

/// Keeps a number of replicas that a user has set by hand, unless the deployments themselves differ in it.
fn restored(state: &ClusterState, recorded: &ServiceSpec) -> Arc<ServiceSpec> {
    let mut spec = definition(recorded);
    let latest = state
        .deployments(spec.stack())
        .last()
        .into_iter()
        .flat_map(|latest| &state.origin_of(latest).services);
    let mut same = latest.filter(|one| one.spec.name == spec.name && one.spec.mode == spec.mode);
    if let Some(service) = same.find_map(|one| state.service_by_name(&one.spec.name)) {
        spec.mode = state.declared_spec(service, service.generation).mode;
    }
    Arc::new(spec)
}

/// What the rollback cannot undo, and the access rules that it removes.
fn warnings(state: &ClusterState, target: &Deployment, restored: &[Arc<ServiceSpec>]) -> Vec<String> {
    let undone = state.deployments(&target.stack).iter().filter(|one| one.number > target.number);
    let is_undone = |one: &&Arc<Deployment>| one.rolled_back_by.is_none() && one.info.restores.is_none();
    let services = undone.filter(is_undone).flat_map(|one| &one.services);
    let changed: Vec<_> = services
        .filter(|one| matches!(one.change, ServiceChange::Created | ServiceChange::Updated))
        .collect();
    let names = |has: &dyn Fn(&ServiceSpec) -> bool| {
        let names: BTreeSet<_> =
            changed.iter().filter(|one| has(&one.spec)).map(|one| one.spec.name.as_str()).collect();
        (!names.is_empty()).then(|| Vec::from_iter(names).join(", "))
    };
    let steps = names(&|spec| !spec.pre_start.is_empty()).map(|names| {
        format!("what the pre_start steps of {names} have changed, such as a migration, is not undone")
    });
    let has_completed = |name: &str| state.service_by_name(name).is_some_and(|one| state.has_completed(one));
    let jobs = names(&|spec| spec.mode.is_job() || has_completed(&spec.name))
        .map(|names| format!("what the runs of {names} have changed is not undone"));
    let volumes = names(&ServiceSpec::has_local_volumes)
        .map(|names| format!("the volumes of {names} keep their current data"));
    let before = state.services_of_stack(&target.stack).flat_map(|service| &service.spec.routes);
    let rules = lost_access_rules(before, restored.iter().flat_map(|spec| &spec.routes));
    let by_hand = state.changed_by_hand(&target.stack).into_iter();
    let by_hand = by_hand.map(|name| format!("what was changed in {name} with other commands is reverted"));
    let mounts = target.services.iter().flat_map(|service| &service.spec.container.configs);
    let secrets: BTreeSet<_> = (mounts.filter(|mount| mount.secret))
        .filter(|mount| {
            let versions = state
                .access()
                .secrets
                .get(&mount.config)
                .into_iter()
                .flat_map(|one| one.versions.iter().rev());
            versions.take_while(|version| Some(version.id) != mount.id).any(|version| !version.deployed)
        })
        .map(|mount| {
            format!("secret {} gets the value that was last set by hand, not the earlier one", mount.config)
        })
        .collect();
    [steps, jobs, volumes].into_iter().flatten().chain(rules).chain(by_hand).chain(secrets).collect()
}

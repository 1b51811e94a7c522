//! Builds the deployment that returns a stack to an earlier one.
//!
//! Invariant: the target has succeeded, so its `pre_start` steps and jobs have run and are not repeated. A rollback
//! keeps the stricter access rules of both versions.

use std::{collections::BTreeSet, sync::Arc};

use skein_common::{
    exposure::{Exposure, KeptRule},
    service::ServiceSpec,
};
use skein_master_state::{
    ClusterState, Rejection,
    command::{ObjectKind, Precondition},
    state::completions::may_be_one_shot,
    workloads::deployments::{
        DeployStack, DeployedService, Deployment, DeploymentInfo, DeploymentOutcome, ServiceChange,
        definition,
    },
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
    Ok(build(state, target(state, stack, to)?, None, id_seed))
}

/// Undoes the latest deployment, and leaves alone what only other commands and deployments have changed.
pub(super) fn after_failure(
    state: &ClusterState,
    failed: &Deployment,
    id_seed: u64,
) -> Result<DeployStack, Rejection> {
    // A deployment that changes nothing is no reason to leave the release.
    let good = state.last_good_deployment(&failed.stack).map(|one| one.number);
    let target = target(state, &failed.stack, good)?;
    Ok(build(state, target, undone_services(state, target, failed).as_ref(), id_seed))
}

/// The services that the unsuccessful deployments since the target have declared or pruned; `None` = any.
fn undone_services<'a>(
    state: &'a ClusterState,
    target: &Deployment,
    failed: &'a Deployment,
) -> Option<BTreeSet<&'a String>> {
    let later: Vec<_> =
        state.deployments(&target.stack).iter().filter(|one| one.number > target.number).collect();
    let is_trimmed = target.number + later.len() as u64 != failed.number;
    if is_trimmed {
        return None;
    }
    let names = |one: &'a Deployment| {
        one.declared().map(|service| &service.spec.name).chain(one.pruned.iter().map(|(_, name)| name))
    };
    let mut undone: BTreeSet<_> = names(failed).collect();
    for earlier in later.into_iter().rev() {
        if !earlier.outlives_rollback(|name| !undone.contains(name)) {
            undone.extend(names(earlier));
        }
    }
    Some(undone)
}

/// `scope`: the services that the rollback may change; `None` = all.
fn build(
    state: &ClusterState,
    target: &Deployment,
    scope: Option<&BTreeSet<&String>>,
    id_seed: u64,
) -> DeployStack {
    let stack = &target.stack;
    let is_in_scope = |name: &String| scope.is_none_or(|scope| scope.contains(name));
    let has_expired = |spec: &ServiceSpec| {
        spec.job.ttl_after_finished.is_some()
            && spec.schedule.is_none()
            && state.service_by_name(&spec.name).is_none()
    };
    let specs = state.release_of(target).into_iter().map(|service| &service.spec);
    let (converted, specs): (Vec<_>, Vec<_>) = specs
        .filter(|spec| is_in_scope(&spec.name) && !has_expired(spec))
        .partition(|spec| is_converted_one_shot(state, spec));
    let others = state.services_of_stack(stack).map(|one| &one.spec.name).filter(|name| !is_in_scope(name));
    let mut keep: BTreeSet<_> = others.chain(converted.iter().map(|spec| &spec.name)).cloned().collect();
    let latest = state.deployments(stack).last().map(|latest| state.release_of(latest)).unwrap_or_default();
    let mut services: Vec<_> = specs.iter().map(|spec| restored(state, target, &latest, spec)).collect();
    let rules = keep_access_rules(state, stack, &mut services, &mut keep);
    let mut warnings = warnings(state, target, &services, &keep);
    warnings.extend(
        rules.iter().map(|rule| format!("{} keeps {rule}: only a deployment relaxes it", rule.service)),
    );
    let other_modes = specs.iter().filter(|spec| keeps_its_mode(state, spec));
    warnings.extend(other_modes.map(|spec| format!("{} keeps its current mode", spec.name)));
    warnings.extend(converted.iter().map(|spec| {
        format!("{} keeps its current version, because a rollback cannot change its mode", spec.name)
    }));
    let info = DeploymentInfo {
        compose_file: target.info.compose_file.clone(),
        commit: target.info.commit.clone(),
        restores: Some(target.number),
        warnings,
        ..DeploymentInfo::default()
    };
    DeployStack {
        stack: stack.clone(),
        stopped: returning_stopped(state, stack, &services),
        services,
        prune: true,
        keep,
        id_seed,
        unchanged_since: Some(state.revision()),
        info,
        ..DeployStack::default()
    }
}

/// Restricts the restored services like those that they replace, and spares the services that those rules need.
fn keep_access_rules(
    state: &ClusterState,
    stack: &str,
    restored: &mut [Arc<ServiceSpec>],
    keep: &mut BTreeSet<String>,
) -> Vec<KeptRule> {
    let replaced =
        state.services_of_stack(stack).filter(|one| !one.deleting && !keep.contains(&one.spec.name));
    let current = Exposure::of_specs(replaced.map(|one| &*one.spec));
    let mut exposure = Exposure::of_specs(restored.iter().map(|spec| &**spec));
    let rules = exposure.restrict(&current);
    for spec in &mut *restored {
        exposure.write_to(Arc::make_mut(spec));
    }
    let forwards = exposure.routes().iter().filter_map(|(_, route)| route.rules.forward_auth());
    let mut needed: Vec<_> = forwards.map(|auth| &auth.service).collect();
    while let Some(name) = needed.pop() {
        let is_added = restored.iter().all(|spec| spec.name != *name);
        let service = state.service_by_name(name).filter(|one| is_added && one.spec.stack() == stack);
        if let Some(service) = service
            && keep.insert(name.clone())
        {
            needed.extend(service.spec.depends_on.iter().map(|one| &one.service));
        }
    }
    rules
}

/// Whether a one-shot service has become a job since, or the reverse. A rollback would not run it again, so its mode
/// must not block the others.
fn is_converted_one_shot(state: &ClusterState, recorded: &ServiceSpec) -> bool {
    let converts = |job: &ServiceSpec, other: &ServiceSpec| {
        job.mode.is_job() && (may_be_one_shot(other) || other.replicas() == Some(0))
    };
    let current = state.service_by_name(&recorded.name).filter(|one| !one.deleting);
    current.is_some_and(|one| converts(&one.spec, recorded) || converts(recorded, &one.spec))
}

/// Whether a replicated service has become global since, or the reverse. Its earlier version runs in either mode.
fn keeps_its_mode(state: &ClusterState, recorded: &ServiceSpec) -> bool {
    let current = state.service_by_name(&recorded.name).filter(|one| !one.deleting);
    current.is_some_and(|one| {
        let (now, then) = (one.spec.mode, recorded.mode);
        !now.is_job() && !then.is_job() && now.is_per_node() != then.is_per_node()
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

/// Keeps a number of replicas and a suspension that a user has set by hand, unless the deployments themselves differ in it.
fn restored(
    state: &ClusterState,
    target: &Deployment,
    latest: &[&DeployedService],
    recorded: &ServiceSpec,
) -> Arc<ServiceSpec> {
    let mut spec = definition(recorded);
    let Some(service) = state.service_by_name(&spec.name) else { return Arc::new(spec) };
    if latest.iter().any(|one| one.spec.name == spec.name && one.spec.mode == spec.mode) {
        spec.mode = state.declared_spec(service, service.generation).mode;
    }
    if keeps_its_mode(state, recorded) {
        let current = state.declared_spec(service, service.generation);
        (spec.mode, spec.autoscale) = (current.mode, current.autoscale.clone());
    }
    if let Some((schedule, current)) = spec.schedule.as_mut().zip(service.spec.schedule.as_ref()) {
        let [then, now] = [target.number, u64::MAX].map(|until| declared_suspension(state, recorded, until));
        if then.zip(now).is_none_or(|(then, now)| then == now) {
            schedule.suspend = current.suspend;
        }
    }
    Arc::new(spec)
}

/// Whether the schedule was suspended in the last deployment, up to this number, that listed it.
fn declared_suspension(state: &ClusterState, spec: &ServiceSpec, until: u64) -> Option<bool> {
    let history = state.deployments(spec.stack()).iter().rev();
    let valid =
        history.filter(|one| one.number == until || (one.number < until && one.rolled_back_by.is_none()));
    let mut records = valid.flat_map(|one| state.release_of(one));
    let listed = records.find(|one| one.spec.name == spec.name && one.change != ServiceChange::Omitted)?;
    listed.spec.schedule.as_ref().map(|schedule| schedule.suspend)
}

/// Whether a user has changed nothing in the service but a suspension that the rollback keeps.
fn is_only_suspended(state: &ClusterState, restored: &ServiceSpec) -> Option<bool> {
    let latest = state.deployments(restored.stack()).last()?;
    let mut recorded = definition(&latest.services.iter().find(|one| one.spec.name == restored.name)?.spec);
    recorded.schedule.as_mut()?.suspend = restored.schedule.as_ref()?.suspend;
    Some(recorded == definition(&state.service_by_name(&restored.name)?.spec))
}

/// What the rollback cannot undo.
fn warnings(
    state: &ClusterState,
    target: &Deployment,
    restored: &[Arc<ServiceSpec>],
    keep: &BTreeSet<String>,
) -> Vec<String> {
    let undone = state.deployments(&target.stack).iter().filter(|one| one.number > target.number);
    let is_undone = |one: &&Arc<Deployment>| one.rolled_back_by.is_none() && one.info.restores.is_none();
    let services = undone.filter(is_undone).flat_map(|one| &one.services);
    let changed: Vec<_> = services
        .filter(|one| matches!(one.change, ServiceChange::Created | ServiceChange::Updated))
        .filter(|one| !keep.contains(&one.spec.name))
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
    let by_hand = state.changed_by_hand(&target.stack).into_iter().filter(|name| {
        let spec = restored.iter().find(|spec| spec.name == *name);
        !keep.contains(*name) && spec.and_then(|spec| is_only_suspended(state, spec)) != Some(true)
    });
    let by_hand = by_hand.map(|name| format!("what was changed in {name} with other commands is reverted"));
    let mounts = restored.iter().flat_map(|spec| &spec.container.configs);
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
    [steps, jobs].into_iter().flatten().chain(by_hand).chain(secrets).collect()
}

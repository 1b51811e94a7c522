//! Converts deployments to wire types, with the progress and the drift of their services.

use std::collections::{BTreeMap, BTreeSet};

use skein_common::{REDACTED, ServiceId, Timestamp, access::ReadScope};
use skein_compose::stack::{image_pins::pinned_name, stored_file};
use skein_master_planner::deployments::{ProgressState, ServiceProgress, failures, is_stranded, progress};
use skein_master_state::{
    ClusterState,
    workloads::deployments::{
        DeployedService, Deployment, DeploymentOutcome, ServiceChange, definition, is_same_definition,
    },
};
use skein_proto::{
    convert::{duration_to_wire, timestamp_to_wire},
    v1,
};

use crate::grpc::response::view::service_spec;

/// What the state records.
pub(super) fn deployment(deployment: &Deployment) -> v1::Deployment {
    let Deployment { info, result, .. } = deployment;
    let outcome = match result.outcome {
        _ if deployment.rolled_back_by.is_some() => v1::DeploymentOutcome::RolledBack,
        DeploymentOutcome::InProgress => v1::DeploymentOutcome::InProgress,
        DeploymentOutcome::Succeeded => v1::DeploymentOutcome::Succeeded,
        DeploymentOutcome::Failed => v1::DeploymentOutcome::Failed,
        DeploymentOutcome::Superseded => v1::DeploymentOutcome::Superseded,
    };
    let pruned = deployment.pruned.iter().map(|(_, name)| v1::DeployedService {
        name: name.clone(),
        change: v1::DeployedChange::Removed.into(),
        ..Default::default()
    });
    let files = deployment.files.iter().map(|file| v1::DeployedFile {
        name: file.name.clone(),
        is_secret: file.is_secret,
        version: file.version.unwrap_or_default(),
    });
    let failures = failures(result).into_iter().map(|failure| v1::DeploymentFailure {
        service: failure.service,
        reason: failure.cause,
        message: failure.message,
        instance: failure.log_source,
        log: failure.log,
    });
    let is_project = deployment.services.iter().any(|one| one.spec.is_in_project());
    v1::Deployment {
        stack: deployment.stack.clone(),
        number: deployment.number,
        created_at: Some(timestamp_to_wire(deployment.created_at)),
        user: deployment.user.clone(),
        message: info.message.clone(),
        commit: info.commit.clone(),
        outcome: outcome.into(),
        reason: result.reason.clone(),
        finished_at: deployment.finished_at.map(timestamp_to_wire),
        restores: info.restores.unwrap_or_default(),
        rolled_back_by: deployment.rolled_back_by.unwrap_or_default(),
        rollback_on_failure: info.rollback_on_failure,
        services: deployment.services.iter().map(service).chain(pruned).collect(),
        files: files.collect(),
        failures: failures.collect(),
        warnings: info.warnings.clone(),
        dialect: if is_project { v1::ComposeDialect::Project } else { v1::ComposeDialect::Swarm }.into(),
        needs_user: false,
        compose_file: String::new(),
    }
}

/// Without the services that the deployment did not change.
pub(super) fn history_entry(recorded: &Deployment) -> v1::Deployment {
    let mut entry = deployment(recorded);
    let is_unchanged = |change| matches!(change, v1::DeployedChange::Unchanged | v1::DeployedChange::Omitted);
    entry.services.retain(|service| recorded.user.is_empty() || !is_unchanged(service.change()));
    entry
}

fn service(service: &DeployedService) -> v1::DeployedService {
    let change = match service.change {
        ServiceChange::Created => v1::DeployedChange::Created,
        ServiceChange::Updated => v1::DeployedChange::Updated,
        ServiceChange::Unchanged => v1::DeployedChange::Unchanged,
        ServiceChange::Omitted => v1::DeployedChange::Omitted,
    };
    v1::DeployedService {
        name: service.spec.name.clone(),
        change: change.into(),
        image: service.spec.container.image.clone(),
        image_name: pinned_name(&service.spec).unwrap_or_default().to_owned(),
        generation: service.generation.0,
        ..Default::default()
    }
}

/// Includes the definition if there is a `reader` for it.
pub(super) fn details(
    state: &ClusterState,
    recorded: &Deployment,
    now: Timestamp,
    reader: Option<&ReadScope>,
) -> v1::GetDeploymentResponse {
    let mut shown = deployment(recorded);
    let is_current = recorded.is_in_progress() || state.is_latest(recorded);
    let all = is_current.then(|| progress(state, recorded, now)).into_iter().flatten();
    let by_name: BTreeMap<_, _> = all.map(|one| (one.name.clone(), one)).collect();
    let any = |states: &[ProgressState]| by_name.values().any(|one| states.contains(&one.state));
    shown.needs_user = recorded.is_in_progress()
        && any(&[ProgressState::NeedsUser])
        && !any(&[
            ProgressState::Converging,
            ProgressState::RollingBack,
            ProgressState::Failed,
            ProgressState::Superseded,
        ]);
    for service in &mut shown.services {
        if let Some(progress) = by_name.get(&service.name) {
            (service.readiness, service.warnings) =
                (Some(readiness(progress)), node_warnings(state, progress.id));
        }
    }
    let added_services =
        reader.map(|scope| add_definition(state, scope, recorded, &mut shown)).unwrap_or_default();
    v1::GetDeploymentResponse { deployment: Some(shown), added_services }
}

/// Returns the services that the deployment does not record.
fn add_definition(
    state: &ClusterState,
    scope: &ReadScope,
    recorded: &Deployment,
    shown: &mut v1::Deployment,
) -> Vec<v1::ServiceSpec> {
    shown.compose_file = stored_file::of_deployment(state, recorded);
    if !shown.compose_file.is_empty() && !scope.shows_values(&recorded.stack) {
        REDACTED.clone_into(&mut shown.compose_file);
    }
    for (DeployedService { spec, .. }, service) in recorded.services.iter().zip(&mut shown.services) {
        let current = state.service_by_name(&spec.name).filter(|one| !one.deleting);
        let current = current.map(|one| state.declared_spec(one, one.generation));
        service.spec = Some(service_spec(scope, &definition(spec)));
        let may_expire = spec.job.ttl_after_finished.is_some() && spec.schedule.is_none();
        service.has_drifted = current.as_ref().map_or(!may_expire, |one| !is_same_definition(one, spec));
        service.current_spec =
            current.filter(|_| service.has_drifted).map(|one| service_spec(scope, &definition(&one)));
    }
    let known: BTreeSet<_> = recorded.services.iter().map(|one| &one.spec.name).collect();
    let added = state.services_of_stack(&recorded.stack).filter(|one| !known.contains(&one.spec.name));
    added.map(|one| service_spec(scope, &definition(&state.declared_spec(one, one.generation)))).collect()
}

fn readiness(progress: &ServiceProgress) -> v1::Readiness {
    let state = match progress.state {
        ProgressState::Done => v1::ReadinessState::Healthy,
        ProgressState::Converging | ProgressState::Waiting | ProgressState::RollingBack => {
            v1::ReadinessState::Converging
        }
        ProgressState::NeedsUser if progress.cause == "AwaitingPromotion" => {
            v1::ReadinessState::AwaitingPromotion
        }
        ProgressState::NeedsUser | ProgressState::Failed | ProgressState::Superseded => {
            v1::ReadinessState::Failed
        }
    };
    v1::Readiness {
        state: state.into(),
        reason: progress.cause.to_owned(),
        message: progress.message.clone(),
        summary: progress.summary.clone(),
        startup_period: progress.startup_period.map(duration_to_wire),
    }
}

fn node_warnings(state: &ClusterState, service: ServiceId) -> Vec<String> {
    let warned = state.instances_of(service).filter(|one| one.observed.warns && one.is_live());
    let describe = |one: &std::sync::Arc<skein_common::instance::Instance>| {
        Some(format!(
            "{} on {}: {}",
            state.instance_name(one),
            state.node_name(one.node?),
            one.observed.message
        ))
    };
    let live = state.instances_of(service).filter(|one| one.is_live());
    let volumes = live.flat_map(|one| one.observed.volumes.iter().map(move |volume| (one, volume)));
    let conflicts = volumes.filter(|(_, volume)| !volume.conflicts.is_empty()).map(|(one, volume)| {
        let paths = volume.conflicts.iter().map(|path| format!("{}/{path}", volume.target.trim_end_matches('/')));
        let paths: Vec<_> = paths.map(|path| path.trim_end_matches('/').to_owned()).collect();
        format!(
            "{} did not receive your version of {}, because a container has written there, or your checkout lacks a \
             file. For a file that Git tracks, empty it in the container, then restart the service. For data, move your \
             copy out of the project. If a leftover such as NAME-wal holds back NAME, deploy it as an empty \
             file. Only to delete \
             everything that containers wrote, as for a restore, run skein compose down, skein volume rm {} and up",
            state.instance_name(one),
            paths.join(", "),
            volume.name
        )
    });
    let stranded = state.instances_of(service).filter(|one| is_stranded(state, one)).map(|one| {
        let name = state.instance_name(one);
        format!("{name} is not running, because the node with its data is down: see skein node ls")
    });
    warned.filter_map(describe).chain(stranded).chain(conflicts).collect()
}

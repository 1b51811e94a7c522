//! Decides when a deployment of `up` or `run` has ended, from what its containers do.
//!
//! Invariant: this code only watches. A command that fails here leaves the deployment running.

use std::{convert::Infallible, time::Duration};

use skein_common::service::{DependencyCondition, ServiceSpec, service_key};
use skein_compose::{STACK_LABEL, Stack};
use skein_output::{
    instance::{is_wanted, message},
    service::name,
    text::printable,
};
use skein_proto::v1::{Deployment, Desired, Instance, Service};
use tokio::time::sleep;

use super::{deploy::find, ps};
use crate::{
    app::App,
    command::stacks::apply::{self, DeploymentOptions},
    failure::{Failure, UnmetGoal, UnmetGoalReason},
    images::spec_of,
    progress::{self, WaitArgs, WaitGoal, convergence::is_current, poll::Poller},
};

const POLL: Duration = Duration::from_millis(300);
const LOG_LINES: u32 = 20;

/// Waits as `options` say, but fails as soon as a dependency is unhealthy.
pub async fn wait(
    app: &App,
    stack: &Stack,
    started: &Deployment,
    options: &DeploymentOptions,
) -> Result<(), Failure> {
    let ended = async {
        if !(options.wait.until_ready && app.conventions.succeeds_at_start) {
            return apply::wait(app, stack, started, options).await;
        }
        let deployed = app.api.services(&[(STACK_LABEL, &stack.name)]).await?;
        let own = stack.services.iter().filter_map(|one| find(&deployed, &one.spec.name));
        progress::wait(app, own.map(WaitGoal::running).collect(), &options.wait).await?;
        apply::check_result(app, stack, options).await
    };
    tokio::select! {
        result = Box::pin(ended) => result,
        // The result of a rollback matters more, and only the masters decide it.
        Err(failure) = Box::pin(watch_dependencies(app, stack)), if !options.rollback_on_failure => Err(failure),
    }
}

/// The names of the services that `spec` cannot start without, and that must become healthy.
fn awaited(spec: &ServiceSpec) -> impl Iterator<Item = &str> {
    let healthy = spec.depends_on.iter().filter(|one| one.condition == DependencyCondition::Healthy);
    healthy.map(|one| one.service.as_str()).filter(|name| !spec.can_start_without(name))
}

async fn watch_dependencies(app: &App, stack: &Stack) -> Result<Infallible, Failure> {
    let mut names: Vec<_> = stack.services.iter().flat_map(|one| awaited(&one.spec)).collect();
    names.retain(|name| stack.services.iter().any(|one| one.spec.name == *name));
    if names.is_empty() {
        return std::future::pending().await;
    }
    loop {
        sleep(POLL).await;
        for service in app
            .api
            .services(&[(STACK_LABEL, &stack.name)])
            .await?
            .iter()
            .filter(|one| names.contains(&name(one)))
        {
            let instances = app.api.instances(&service.id, "").await?;
            // Otherwise the masters report an exit, as the failure of the deployment.
            let with_exits = app.conventions.succeeds_at_start;
            let Some((one, problem)) = failed_dependency(service, &instances, with_exits) else { continue };
            progress::print_log_tail(app, service, LOG_LINES).await;
            let (container, key) =
                (ps::container_name(service, one), service_key(&stack.name, name(service)));
            let unmet = UnmetGoal {
                name: name(service).to_owned(),
                obstacle: UnmetGoalReason::DependencyFailed,
                message: printable(&format!("the dependency {container} {problem}: {}", message(one))),
                next: format!("skein compose logs {key}; its dependents start once it is healthy"),
            };
            return Err(progress::not_converged(app, vec![unmet]));
        }
    }
}

/// A container that is about to be replaced does not count, because the deployment may be its fix.
fn failed_dependency<'a>(
    service: &Service,
    instances: &'a [Instance],
    with_exits: bool,
) -> Option<(&'a Instance, &'static str)> {
    let spec = spec_of(service);
    let mut current = instances.iter().filter(|one| is_wanted(one) && is_current(service, one));
    current.find_map(|one| match (ps::state(one), ps::health(one, spec.as_ref())) {
        (_, "unhealthy") => Some((one, "is unhealthy")),
        ("exited" | "restarting", _) if with_exits && ps::exit_code(one).is_some_and(|code| code != 0) => {
            Some((one, "has exited"))
        }
        _ => None,
    })
}

/// Waits until Docker no longer lists the replicas that a scale-down has dropped. A worker may finish a long job first,
/// so the timeout is no failure.
pub async fn wait_for_removals(app: &App, stack: &Stack, wait: &WaitArgs) -> Result<(), Failure> {
    let (poller, mut is_reported) = (Poller::start(POLL / 3, wait.wait_timeout), false);
    let deployed = app.api.services(&[(STACK_LABEL, &stack.name)]).await?;
    for service in stack.services.iter().filter_map(|one| find(&deployed, &one.spec.name)) {
        while let Some(left) = surplus(service, &app.api.instances(&service.id, "").await?) {
            if !std::mem::replace(&mut is_reported, true) {
                app.terminal.note(&format!("waiting for the removal of {}", left.name));
                app.on_interrupt("no longer waiting; the removal continues in the background".to_owned());
            }
            if !poller.again().await {
                app.terminal.print_stderr(&format!("warning: {} is still stopping", left.name));
                return Ok(());
            }
        }
    }
    Ok(())
}

/// An instance of a replica that the service no longer has, on a node that can still remove it.
fn surplus<'a>(service: &Service, instances: &'a [Instance]) -> Option<&'a Instance> {
    spec_of(service).filter(|spec| spec.autoscale.is_none())?.replicas()?;
    let is_surplus =
        |one: &&Instance| one.desired() == Desired::Remove && !one.lost && ps::state(one) != "unknown";
    instances
        .iter()
        .filter(is_surplus)
        .find(|one| instances.iter().all(|other| other.slot != one.slot || !is_wanted(other)))
}

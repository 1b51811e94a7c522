//! Shows a deployment: what it changes, its progress, and the outcome that the masters decide.
//!
//! Invariant: this code only watches. Exiting early changes nothing in the cluster.

use std::time::Duration;

use skein_output::text::printable;
use skein_proto::v1::{DeployedChange, DeployedService, Deployment, DeploymentOutcome, ReadinessState};
use tokio::time::{Instant, sleep_until};

use super::convergence::{HintScope, line, unmet_goal};
use crate::{
    app::App,
    failure::{Result, UnmetGoal, UnmetGoalReason},
    progress::{ProgressPrinter, StartupWatch, WaitArgs, not_converged},
};

/// How often the progress is updated. The masters respond earlier when there is an outcome.
const REFRESH: Duration = Duration::from_millis(250);

/// Says what a deployment does to a service; `None` = it is not part of the deployment.
pub fn service_change(service: &DeployedService, is_dry_run: bool) -> Option<String> {
    let verb = match service.change() {
        DeployedChange::Created => "created",
        DeployedChange::Updated => "updated",
        DeployedChange::Unchanged => "unchanged",
        DeployedChange::Removed if is_dry_run => "removed",
        DeployedChange::Removed => "being removed",
        DeployedChange::Omitted | DeployedChange::Unspecified => return None,
    };
    Some(format!("{} {}{verb}", service.name, if is_dry_run { "would be " } else { "" }))
}

/// Prints the changes to configs and secrets.
///
/// # Errors
/// When standard output cannot be written.
pub fn print_file_changes(app: &App, deployment: &Deployment, is_dry_run: bool) -> Result<()> {
    let is_text = app.is_table() && !app.terminal.quiet;
    for file in deployment.files.iter().filter(|_| is_text || is_dry_run) {
        let (kind, would) =
            (if file.is_secret { "secret" } else { "config" }, if is_dry_run { "would be " } else { "" });
        let verb = match file.version {
            0 => "removed".to_owned(),
            1 => "created".to_owned(),
            version => format!("updated to version {version}"),
        };
        app.report(&format!("{kind} {} {would}{verb}\n", file.name))?;
    }
    Ok(())
}

/// Waits for the outcome of a deployment, and for its rollback if the masters start one. With `until_ready`, it is
/// enough that the services are ready.
///
/// # Errors
/// `NotConverged` unless it succeeds in time.
pub async fn wait(app: &App, started: &Deployment, args: &WaitArgs) -> Result<()> {
    let (stack, number) = (&started.stack, started.number);
    if args.detach {
        return Ok(());
    }
    app.on_interrupt(format!(
        "no longer waiting; the operation continues in the background\nnext: skein stack history {stack}"
    ));
    let deadline = Instant::now() + args.wait_timeout;
    let (deployment, is_ready) = follow(app, stack, number, deadline, args.until_ready).await?;
    for failure in &deployment.failures {
        for line in &failure.log {
            app.terminal.print_stderr(&format!("{} | {}", failure.instance, printable(line)));
        }
    }
    let mut unmet = if is_ready { Vec::new() } else { unmet_goals(&deployment) };
    if deployment.rolled_back_by > 0 && !deployment.failures.is_empty() {
        unmet.push(follow_rollback(app, &deployment, deadline).await?);
    }
    app.on_interrupt(String::new());
    if !unmet.is_empty() {
        return Err(not_converged(app, unmet));
    }
    for warning in deployment.services.iter().flat_map(|service| &service.warnings) {
        app.terminal.note(&format!("warning: {}", printable(warning)));
    }
    Ok(())
}

/// Returns the deployment once it has an outcome or needs a user, or at the deadline. With `until_ready`, it returns
/// earlier, and with `true`, when only the monitoring remains.
async fn follow(
    app: &App,
    stack: &str,
    number: u64,
    deadline: Instant,
    until_ready: bool,
) -> Result<(Deployment, bool)> {
    let (mut printer, mut startup) = (ProgressPrinter::new(app), StartupWatch::default());
    loop {
        let wait = REFRESH.min(deadline.saturating_duration_since(Instant::now()));
        let deployment = match app.api.deployment(stack, number, wait, until_ready).await {
            Err(failure) if failure.is_not_found() => {
                return Err(failed!("stack {stack} has been removed by someone else"));
            }
            result => result?,
        };
        let is_ready = startup.has_passed(deployment.startup_period().filter(|_| until_ready));
        let is_last =
            is_ready || deployment.outcome() != DeploymentOutcome::InProgress || deployment.needs_user;
        let lines = deployment
            .services
            .iter()
            .filter_map(|one| Some(line(&one.name, &one.readiness.as_ref()?.summary)));
        let lines: Vec<_> = lines.collect();
        if !lines.is_empty() {
            printer.show(lines, is_last);
        }
        if is_last || Instant::now() >= deadline {
            return Ok((deployment, is_ready));
        }
        if let Some(until) = startup.until() {
            sleep_until(until.min(deadline)).await;
        }
    }
}

async fn follow_rollback(app: &App, failed: &Deployment, deadline: Instant) -> Result<UnmetGoal> {
    let stack = &failed.stack;
    let started = app.api.deployment(stack, failed.rolled_back_by, Duration::ZERO, false).await?;
    app.terminal.print_stderr(&format!(
        "deployment {} failed; rolling back to deployment {}",
        failed.number, started.restores
    ));
    print_warnings(app, &started);
    let (rollback, _) = follow(app, stack, started.number, deadline, false).await?;
    let result = match rollback.outcome() {
        DeploymentOutcome::Succeeded => format!("was rolled back to deployment {}", rollback.restores),
        DeploymentOutcome::InProgress => format!("is still rolling back to deployment {}", rollback.restores),
        _ => format!("was not rolled back completely: {}", printable(&rollback.reason)),
    };
    Ok(of_stack(failed, UnmetGoalReason::RolledBack, format!("stack {stack} {result}")))
}

/// Prints what a rollback cannot undo.
pub fn print_warnings(app: &App, rollback: &Deployment) {
    rollback.warnings.iter().for_each(|warning| app.warn(&printable(warning)));
}

fn of_stack(deployment: &Deployment, obstacle: UnmetGoalReason, message: String) -> UnmetGoal {
    let stack = &deployment.stack;
    UnmetGoal { name: stack.clone(), obstacle, message, next: format!("skein stack history {stack}") }
}

/// Empty if the deployment has succeeded.
fn unmet_goals(deployment: &Deployment) -> Vec<UnmetGoal> {
    let Deployment { stack, number, reason, .. } = deployment;
    let scope = HintScope::of_deployment(deployment);
    if deployment.outcome() == DeploymentOutcome::InProgress {
        let open = deployment.services.iter().filter_map(|one| Some((&one.name, one.readiness.as_ref()?)));
        let mut unmet: Vec<_> = open
            .filter(|(_, readiness)| readiness.state() != ReadinessState::Healthy)
            .filter_map(|(name, readiness)| match readiness.state() {
                ReadinessState::Converging if deployment.needs_user => None,
                ReadinessState::Converging => Some(UnmetGoal {
                    name: name.clone(),
                    obstacle: UnmetGoalReason::TimedOut,
                    message: line(name, &readiness.summary),
                    next: format!("skein service ps {name} --watch"),
                }),
                _ => Some(unmet_goal(name, &readiness.reason, &readiness.message, scope)),
            })
            .collect();
        let waiting =
            || of_stack(deployment, UnmetGoalReason::TimedOut, format!("deployment {number} is in progress"));
        unmet.extend(unmet.is_empty().then(waiting));
        return unmet;
    }
    if deployment.failures.is_empty() {
        let message = format!("deployment {number} of stack {stack} was superseded: {}", printable(reason));
        return Vec::from_iter(
            (!reason.is_empty()).then(|| of_stack(deployment, UnmetGoalReason::Superseded, message)),
        );
    }
    let mut unmet: Vec<_> = deployment
        .failures
        .iter()
        .map(|one| unmet_goal(&one.service, &one.reason, &one.message, scope))
        .collect();
    if deployment.rolled_back_by > 0 {
        unmet.iter_mut().for_each(|goal| goal.next.clear());
    } else if deployment.rollback_on_failure {
        unmet.push(of_stack(
            deployment,
            UnmetGoalReason::InstancesFailed,
            format!("deployment {number} failed: {}", printable(reason)),
        ));
    }
    unmet
}

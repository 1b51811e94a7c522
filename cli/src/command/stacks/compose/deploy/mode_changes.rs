//! Clears the way for a deployment that recreates services in another mode.
//!
//! The masters accept it only if those services have no container that is starting, stopping or unreachable. One whose
//! image cannot be pulled starts forever, so waiting alone is not enough.
//!
//! Invariant: only the deployment removes a service. One is stopped beforehand only if the deployment is otherwise valid.

use std::{mem::discriminant, time::Duration};

use skein_compose::{Stack, StackService};
use skein_output::service::name;
use skein_proto::v1::{DeployStackRequest, JobPhase, RenewalOptions, Service, StopStackRequest};
use tokio::time::{Instant, sleep};

use super::{find, omit, restarted_with};
use crate::{
    app::App,
    command::stacks::apply::{DeploymentOptions, transaction},
    failure::{Failure, Result},
    images::spec_of,
    restart::now,
};

const POLL: Duration = Duration::from_millis(250);

/// The idle services that must be removed to change their mode.
pub(super) fn find_all(stack: &Stack, known: &[Service]) -> Vec<Service> {
    let obsolete = |StackService { spec, .. }: &StackService| {
        let deployed = find(known, &spec.name)?;
        let is_idle = deployed.status.as_ref()?.running == 0;
        (is_idle && discriminant(&spec_of(deployed)?.mode) != discriminant(&spec.mode))
            .then(|| deployed.clone())
    };
    stack.services.iter().filter_map(obsolete).collect()
}

/// Returns when the masters would accept the changes of mode, or after the timeout. The deployment reports any obstacle
/// that remains. A dry run omits the services instead.
pub(super) async fn make_way(
    app: &App,
    stack: &mut Stack,
    known: &mut [Service],
    options: &DeploymentOptions,
    renewal: &RenewalOptions,
) -> Result<()> {
    let obsolete = find_all(stack, known);
    check_no_command(&obsolete, known)?;
    let trial = DeployStackRequest { validate_only: true, ..options.request(Some(renewal.clone())) };
    // Nothing stops during a recovery, and only a user can finish it.
    if obsolete.is_empty() || app.api.status().await?.recovery_open || !is_busy(app, stack, &trial).await {
        return Ok(());
    }
    let names: Vec<_> = obsolete.iter().map(|one| name(one).to_owned()).collect();
    // The masters restart no dependents for a service that is stopped or omitted.
    let dependents =
        if renewal.restart_dependents { restarted_with(stack, known, &names) } else { Vec::new() };
    for service in stack.services.iter_mut().filter(|one| dependents.contains(&one.spec.name)) {
        service.spec.container.mark_restart(&now());
    }
    if options.dry_run {
        omit(stack, &obsolete);
        return names.iter().try_for_each(|name| app.report(&format!("{name} would be recreated\n")));
    }
    app.terminal.note(&format!("stopping {} to change the mode", names.join(", ")));
    let timeout = trial.stop_timeout;
    let stop = StopStackRequest { stack: stack.name.clone(), services: names, timeout, ..Default::default() };
    for stopped in app.api.stop_stack(stop).await? {
        // Otherwise this stop would count as a concurrent change.
        known.iter_mut().filter(|one| one.id == stopped.id).for_each(|one| one.stopped = true);
    }
    let deadline = Instant::now() + options.wait.wait_timeout;
    while Instant::now() < deadline && is_busy(app, stack, &trial).await {
        sleep(POLL).await;
    }
    Ok(())
}

async fn is_busy(app: &App, stack: &Stack, trial: &DeployStackRequest) -> bool {
    let result = Box::pin(transaction::send(app, stack, trial.clone())).await;
    matches!(result, Err(Failure::Refused(why)) if why.is_busy)
}

/// A stop or a removal of a service would also end its runs.
fn check_no_command(obsolete: &[Service], known: &[Service]) -> Result<()> {
    let mut running = known
        .iter()
        .filter(|one| !one.deleting && one.job.as_ref().is_some_and(|job| job.phase() == JobPhase::Running));
    let found =
        running.find_map(|run| Some((name(obsolete.iter().find(|one| one.id == run.owner_id)?), name(run))));
    let Some((service, run)) = found else { return Ok(()) };
    Err(failed!(
        "{service} must be recreated to change its mode, which would end {run}\nnext: wait for it, or run skein \
         service rm {run}"
    ))
}

#[cfg(test)]
mod tests {
    use skein_proto::v1::JobRun;

    use super::*;

    #[test]
    fn a_change_of_mode_does_not_end_a_command() {
        let owner = [Service { id: "1".to_owned(), ..Default::default() }];
        for (phase, is_allowed) in [(JobPhase::Running, false), (JobPhase::Completed, true)] {
            let job = Some(JobRun { phase: phase.into(), ..Default::default() });
            let run = Service { owner_id: "1".to_owned(), job, ..Default::default() };
            assert_eq!(check_no_command(&owner, &[run]).is_ok(), is_allowed);
        }
    }
}

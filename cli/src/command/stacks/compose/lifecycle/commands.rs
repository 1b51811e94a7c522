//! Lets the commands of `run` finish during `down`, as Docker Compose does.

use std::time::Duration;

use skein_output::service::name;
use skein_proto::v1::Service;

use super::{DownArgs, is_active, stop};
use crate::{
    app::App,
    command::stacks::compose::orphans::is_command,
    failure::{Failure, Result},
    progress::poll::Poller,
    project::Project,
};

const POLL: Duration = Duration::from_millis(200);
/// After `docker stop`, a run is only unready for some seconds, because that may be the first half of `docker restart`.
const EXIT_REPORTED_WITHIN: Duration = Duration::from_secs(15);

/// Commands would be removed with their services, so those are only stopped, and taken out of `services`. Returns
/// whether there are any.
pub async fn spare(
    app: &App,
    project: &Project,
    args: &DownArgs,
    services: &mut Vec<Service>,
) -> Result<bool> {
    let owner = |run: &Service| services.iter().find(|owner| owner.id == run.owner_id);
    let active_runs = async || {
        let mut runs = app.api.stack_services(&project.stack).await?;
        runs.retain(|run| owner(run).is_some() && !run.deleting && is_active(run));
        Ok::<_, Failure>(runs)
    };
    let may_finish = |run: &Service| !(args.remove_orphans || args.volumes) && is_command(run, services);
    let is_spared = |run: &Service| may_finish(run) && run.status.as_ref().is_some_and(|own| own.running > 0);
    let is_unsettled =
        |run: &Service| may_finish(run) && run.status.as_ref().is_some_and(|own| own.ready == 0);
    let mut runs = active_runs().await?;
    if runs.iter().any(is_spared) {
        stop(app, project, &args.names, args.timeout).await?;
        let poller = Poller::start(POLL, EXIT_REPORTED_WITHIN);
        runs = active_runs().await?;
        while runs.iter().any(is_unsettled) && poller.again().await {
            runs = active_runs().await?;
        }
    }
    for run in &runs {
        app.terminal.print_stderr(&match owner(run).filter(|_| is_spared(run)) {
            Some(owner) => format!(
                "warning: {} is only stopped, because {} is still running: repeat down later, or add --remove-orphans",
                name(owner),
                name(run)
            ),
            None => format!("warning: terminating {}, which is still running", name(run)),
        });
    }
    runs.retain(is_spared);
    services.retain(|one| runs.iter().all(|run| run.owner_id != one.id));
    Ok(!runs.is_empty())
}

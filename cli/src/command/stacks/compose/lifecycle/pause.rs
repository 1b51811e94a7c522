//! `skein compose pause` and `unpause`.
//!
//! Invariant: only the container engine stores a pause. The masters know of it from the agent's reports.

use std::{collections::BTreeSet, time::Duration};

use skein_proto::v1::{Instance, Service, exec_start::ConnectTo};
use tokio::time::{Instant, sleep};

use super::selection::select;
use crate::{
    app::App,
    command::{containers::container_stream::ContainerStream, stacks::compose::ps},
    failure::Result,
    project::Project,
};

const POLL: Duration = Duration::from_millis(50);
const REPORTED_WITHIN: Duration = Duration::from_secs(30);

#[derive(Debug, clap::Args)]
pub struct PauseArgs {
    /// Services [default: all]
    #[arg(value_name = "SERVICE")]
    pub names: Vec<String>,
}

/// A container that cannot be changed fails the command, but does not keep it from the others.
pub async fn set(app: &App, project: &Project, args: &PauseArgs, pauses: bool) -> Result<()> {
    let (verb, before) = if pauses { ("pause", "running") } else { ("unpause", "paused") };
    let (mut changed, mut result) = (Vec::new(), Ok(()));
    let services = select(app, project, &args.names, false).await?.deployed;
    for service in &services {
        for one in ps::containers(app, service).await? {
            match ps::state(&one) {
                "running" | "paused" | "unknown" => {}
                "created" | "restarting" if pauses && !service.stopped => {
                    app.warn(&format!("skipping {}, which may still start", one.name));
                    continue;
                }
                _ => continue,
            }
            match ContainerStream::open(app, &one.id, ConnectTo::Paused(pauses)).await {
                Ok(_) => {
                    app.terminal.note(&format!("{} {verb}d", one.name));
                    changed.push(one.id);
                }
                Err(failure) => {
                    app.terminal.print_stderr(&format!("cannot {verb} {}: {failure}", one.name));
                    result = Err(failed!(
                        "not all containers were {verb}d\nnext: skein compose ps, or skein compose unpause"
                    ));
                }
            }
        }
    }
    // The next command may be `ps` or `up`, which rely on the reports.
    let is_outdated = |one: &Instance| changed.contains(&one.id) && ps::state(one) == before;
    let deadline = Instant::now() + REPORTED_WITHIN;
    for service in &services {
        while Instant::now() < deadline && ps::containers(app, service).await?.iter().any(is_outdated) {
            sleep(POLL).await;
        }
    }
    result
}

/// The paused containers of these services.
pub async fn find(app: &App, services: &[Service]) -> Result<Vec<Instance>> {
    let mut found = Vec::new();
    for service in
        services.iter().filter(|one| one.status.as_ref().is_some_and(|status| status.ready < status.running))
    {
        found
            .extend(ps::containers(app, service).await?.into_iter().filter(|one| ps::state(one) == "paused"));
    }
    Ok(found)
}

/// As with Docker Compose, a command that would have to start one of these containers fails.
pub fn reject_start(project: &Project, paused: &[Instance]) -> Result<()> {
    let Some(one) = paused.first() else { return Ok(()) };
    let keys: BTreeSet<_> = paused.iter().map(|one| project.key(&one.service_name)).collect();
    let keys = Vec::from_iter(keys).join(" ");
    Err(failed!("cannot start {}, which is paused\nnext: skein compose unpause {keys}", one.name))
}

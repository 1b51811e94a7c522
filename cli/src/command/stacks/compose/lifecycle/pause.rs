//! `skein compose pause` and `unpause`.
//!
//! Invariant: only the container engine stores a pause. The masters know of it from the agent's reports.

use std::time::Duration;

use skein_master_state::Capability;
use skein_proto::v1::{Instance, Service, exec_start::ConnectTo};
use tokio::time::{Instant, sleep};

use super::selection::select;
use crate::{
    app::App,
    command::{containers::container_stream::ContainerStream, stacks::compose::ps},
    failure::Failure,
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
pub async fn set(app: &App, project: &Project, args: &PauseArgs, pauses: bool) -> Result<(), Failure> {
    let (verb, before) = if pauses { ("pause", "running") } else { ("unpause", "paused") };
    if !Capability::KeptContainers.is_enabled_at(app.api.status().await?.level) {
        return Err(Failure::Failed(format!(
            "{verb} requires version 0.6 on all masters\nnext: skein cluster status"
        )));
    }
    let (mut changed, mut result) = (Vec::new(), Ok(()));
    let services = select(app, project, &args.names, false).await?.deployed;
    for service in &services {
        for one in ps::containers(app, service).await? {
            // A container that is about to start fails a pause, because it would write afterward.
            let is_skipped = match ps::state(&one) {
                "created" | "restarting" => !pauses || service.stopped,
                state => state == "exited",
            };
            if is_skipped {
                continue;
            }
            match ContainerStream::open(app, &one.id, ConnectTo::Paused(pauses)).await {
                Ok(_) => {
                    app.terminal.note(&format!("{} {verb}d", one.name));
                    changed.push(one.id);
                }
                Err(failure) => result = result.and(Err(failure)),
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
pub async fn find(app: &App, services: &[Service]) -> Result<Vec<Instance>, Failure> {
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
pub fn reject_start(project: &Project, paused: &[Instance]) -> Result<(), Failure> {
    let Some(one) = paused.first() else { return Ok(()) };
    let key = project.key(&one.service_name);
    Err(Failure::Failed(format!(
        "cannot start {}, which is paused\nnext: skein compose unpause {key}",
        one.name
    )))
}

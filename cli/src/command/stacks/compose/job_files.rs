//! Gives `skein compose cp` a container with the volumes of a scheduled job, which has none between its runs.
//!
//! Invariant: the job's command does not run. The container waits for a client that never attaches.

use std::time::Duration;

use skein_output::{instance, service::name};
use skein_proto::v1::{JobPhase, Phase, RunOneOffRequest, Service};
use tokio::time::timeout;

use crate::{app::App, command::containers::run, failure::Result, project::Project};

const CREATED_WITHIN: Duration = Duration::from_mins(10);

/// Passes the ID of the container's instance to `copy`.
pub async fn with_container(
    app: &App,
    job: &Service,
    copy: impl AsyncFnOnce(&str) -> Result<()>,
) -> Result<()> {
    let request = RunOneOffRequest { service: job.id.clone(), attached: true, ..Default::default() };
    let idle = Box::pin(run::start(app, request)).await?;
    let copied = async {
        let created = run::wait_for(app, &idle, |one| instance::phase(one) >= Phase::Starting);
        let reason = match timeout(CREATED_WITHIN, created).await {
            Ok(Ok(one)) if instance::phase(&one) == Phase::Starting => return copy(&one.id).await,
            Ok(found) => instance::message(&found?),
            Err(_) => "it took too long".to_owned(),
        };
        Err(failed!("no container of {} was created: {reason}\nnext: skein events", name(job)))
    };
    let result = Box::pin(copied).await;
    // A run that stays behind fails after a minute, and then expires.
    let _ = app.api.delete_service(&idle.id).await;
    result
}

/// Until a run has used the job's volumes, the next one could start on another node, without the copied files.
pub async fn check_has_run(app: &App, project: &Project, job: &Service) -> Result<()> {
    let has_completed = |run: &Service| {
        run.owner_id == job.id && run.job.as_ref().is_some_and(|own| own.phase() == JobPhase::Completed)
    };
    if app.api.stack_services(&project.stack).await?.iter().any(has_completed) {
        return Ok(());
    }
    Err(failed!(
        "{0} has no completed run, so its volumes may not be on any node yet\nnext: skein job run {0}",
        name(job)
    ))
}

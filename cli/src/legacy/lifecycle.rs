//! Stops and starts services by scaling them, for masters before 0.5.

use skein_common::service::ServiceMode;
use skein_compose::{RESTARTED, Stack};
use skein_output::service::name;
use skein_proto::v1::Service;

use crate::{
    app::App,
    failure::Failure,
    images::spec_of,
    restart::{has_exited, now, use_current_files},
    stop_timeout::StopTimeout,
};

pub fn warn_of_timeout(app: &App, timeout: StopTimeout) {
    if timeout.duration().is_some() {
        app.terminal.print_stderr("warning: stop_grace_period applies until all masters run 0.5");
    }
}

pub async fn stop(app: &App, services: &[Service]) -> Result<Vec<Service>, Failure> {
    let mut stopped = Vec::new();
    for service in services {
        if spec_of(service).is_some_and(|spec| spec.replicas().is_some()) {
            stopped.push(app.api.scale(&service.id, 0).await?);
        } else if !has_exited(service) {
            app.terminal.print_stderr(&format!(
                "warning: {} is global or a job, and keeps running: remove it, or upgrade the masters to 0.5",
                name(service)
            ));
        }
    }
    Ok(stopped)
}

/// Starts the services that do not run. With `restarts`, also replaces the containers of the others.
pub async fn start(
    app: &App,
    stack: &Stack,
    deployed: &[Service],
    restarts: bool,
) -> Result<Vec<Service>, Failure> {
    let mut started = Vec::new();
    for written in &stack.services {
        let Some(service) = deployed.iter().find(|service| name(service) == written.spec.name) else {
            continue;
        };
        let Some(mut spec) = spec_of(service).filter(|spec| spec.schedule.is_none()) else { continue };
        match (&mut spec.mode, &written.spec.mode) {
            (ServiceMode::Replicated { replicas: stopped @ 0 }, ServiceMode::Replicated { replicas }) => {
                *stopped = *replicas;
            }
            _ if restarts || has_exited(service) => {
                drop(spec.container.labels.insert(RESTARTED.to_owned(), now()));
            }
            _ => continue,
        }
        use_current_files(&mut spec, stack);
        // `up --exit-code-from` has turned restarts off.
        spec.restart.condition = written.spec.restart.condition;
        started.push(Box::pin(app.api.update(&service.id, (&spec).into(), &service.etag)).await?);
    }
    Ok(started)
}

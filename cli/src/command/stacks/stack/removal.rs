//! Requests the removal of a stack, and follows it.

use std::{collections::VecDeque, time::Duration};

use skein_output::{OutputFormat, service::name, text::printable};
use skein_proto::v1::{RemoveStackRequest, Service};
use tokio::time::Instant;
use tonic::Code;

use crate::{
    app::App,
    command::stacks::apply,
    failure::{Failure, UnmetGoal, UnmetGoalReason},
    progress::{self, WaitArgs, WaitGoal},
};

/// The masters respond as soon as the removal has finished, unless other services of the stack are still changing.
const LONGEST_CALL: Duration = Duration::from_millis(200);

/// `services` are those that the request selects. They are removed one by one if the masters are older than 0.5.
pub async fn remove_stack(
    app: &App,
    request: RemoveStackRequest,
    services: &[Service],
    wait: &WaitArgs,
) -> Result<(), Failure> {
    let deadline = Instant::now() + wait.wait_timeout;
    let Some(removed) = app.api.remove_stack(request.clone()).await? else {
        return Box::pin(remove_with_older_masters(app, &request, services, wait)).await;
    };
    follow(app, &removed, wait).await?;
    if wait.detach { Ok(()) } else { report_cleanup(app, &request.stack, deadline).await }
}

async fn follow(app: &App, removed: &[Service], wait: &WaitArgs) -> Result<(), Failure> {
    for service in removed {
        app.print_done(service, &format!("{} being removed", name(service)))?;
    }
    let goal =
        |service: &Service| WaitGoal::Removed { id: service.id.clone(), name: name(service).to_owned() };
    progress::wait(app, removed.iter().map(goal).collect(), wait).await
}

async fn report_cleanup(app: &App, stack: &str, deadline: Instant) -> Result<(), Failure> {
    let removal = loop {
        match app.api.stack_removal(stack, LONGEST_CALL).await? {
            // The stack has been deployed again.
            None => return Ok(()),
            Some(removal) if removal.finished => break removal,
            Some(_) if Instant::now() < deadline => {}
            Some(_) => {
                let unmet = UnmetGoal {
                    name: stack.to_owned(),
                    obstacle: UnmetGoalReason::TimedOut,
                    message: format!("the masters are still removing stack {stack}"),
                    next: "skein node ls".to_owned(),
                };
                return Err(progress::not_converged(app, vec![unmet]));
            }
        }
    };
    removal.removed.iter().try_for_each(|line| report(app, line))?;
    removal.kept.iter().for_each(|line| app.terminal.note(&printable(line)));
    check_volumes(&removal.failures)
}

/// A sentence must not end up in JSON or YAML.
fn report(app: &App, line: &str) -> Result<(), Failure> {
    if matches!(app.format, OutputFormat::Table | OutputFormat::Wide) {
        return app.report(&format!("{}\n", printable(line)));
    }
    app.terminal.note(&printable(line));
    Ok(())
}

fn check_volumes(failures: &[String]) -> Result<(), Failure> {
    if failures.is_empty() {
        return Ok(());
    }
    Err(Failure::Failed(format!(
        "volumes may remain: {}\nnext: skein volume ls",
        printable(&failures.join("; "))
    )))
}

/// Removes services with one call each, in no particular order.
pub async fn remove_services(app: &App, services: &[Service], wait: &WaitArgs) -> Result<(), Failure> {
    let (mut removed, mut queue) =
        (Vec::new(), services.iter().map(|one| (one, true)).collect::<VecDeque<_>>());
    while let Some((service, is_first_try)) = queue.pop_front() {
        match app.api.delete_service(&service.id).await {
            // Another service may still serve its port, and must go first.
            Err(Failure::Refused(why)) if why.code == Code::FailedPrecondition && is_first_try => {
                queue.push_back((service, false));
            }
            result => removed.push(result?),
        }
    }
    follow(app, &removed, wait).await
}

async fn remove_with_older_masters(
    app: &App,
    request: &RemoveStackRequest,
    services: &[Service],
    wait: &WaitArgs,
) -> Result<(), Failure> {
    if request.timeout.is_some() || !request.images.is_empty() {
        app.terminal.print_stderr("warning: --timeout and --rmi are ignored until all masters run 0.5");
    }
    remove_services(app, services, wait).await?;
    if request.services.is_empty() {
        apply::files::prune(app, &request.stack, &[], &[]).await?;
    }
    if request.volumes.is_empty() {
        return Ok(());
    }
    let listed = app.api.volumes().await?;
    for volume in listed.volumes.iter().filter(|volume| request.volumes.contains(&volume.name)) {
        app.api.remove_volume(&volume.node, &volume.name, false).await?;
        report(app, &format!("{} removed from {}", volume.name, volume.node))?;
    }
    check_volumes(&Vec::from_iter(
        listed.unreached.iter().map(|one| format!("node {} {}", one.node, one.reason)),
    ))
}

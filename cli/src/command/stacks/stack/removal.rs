//! Requests the removal of a stack, and follows it.

use std::time::Duration;

use skein_output::{service::name, text::printable};
use skein_proto::v1::RemoveStackRequest;
use tokio::time::Instant;

use crate::{
    app::App,
    failure::{Result, UnmetGoal},
    progress::{self, WaitArgs, WaitGoal},
};

/// The masters respond as soon as the removal has finished, unless other services of the stack are still changing.
const LONGEST_CALL: Duration = Duration::from_millis(200);

pub async fn remove_stack(app: &App, request: RemoveStackRequest, wait: &WaitArgs) -> Result<()> {
    let deadline = Instant::now() + wait.wait_timeout;
    let removed = app.api.remove_stack(request.clone()).await?;
    for service in &removed {
        app.print_done(service, &format!("{} being removed", name(service)))?;
    }
    progress::wait(app, removed.iter().map(WaitGoal::removed).collect(), wait).await?;
    if wait.detach { Ok(()) } else { report_cleanup(app, &request.stack, deadline).await }
}

async fn report_cleanup(app: &App, stack: &str, deadline: Instant) -> Result<()> {
    let removal = loop {
        match app.api.stack_removal(stack, LONGEST_CALL).await? {
            // The stack has been deployed again.
            None => return Ok(()),
            Some(removal) if removal.finished => break removal,
            Some(_) if Instant::now() < deadline => {}
            Some(_) => {
                let message = format!("the masters are still removing stack {stack}");
                let unmet = UnmetGoal::timed_out(stack, message, "skein node ls");
                return Err(progress::not_converged(app, vec![unmet]));
            }
        }
    };
    removal.removed.iter().try_for_each(|line| report(app, line))?;
    removal.kept.iter().for_each(|line| app.terminal.note(&printable(line)));
    if removal.failures.is_empty() {
        return Ok(());
    }
    Err(failed!("volumes may remain: {}\nnext: skein volume ls", printable(&removal.failures.join("; "))))
}

/// A sentence must not end up in JSON or YAML.
fn report(app: &App, line: &str) -> Result<()> {
    if app.is_table() {
        return app.report(&format!("{}\n", printable(line)));
    }
    app.terminal.note(&printable(line));
    Ok(())
}

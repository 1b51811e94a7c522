//! Finds execs that have no process yet. See `pause` for why they must not be frozen.

use std::time::Duration;

use tokio::time::{self, Instant};

use super::{
    call_error::{CallError, if_found},
    connection::EngineConnection,
};

const POLL: Duration = Duration::from_millis(20);
/// An exec that was created, but not started within this time, has been abandoned by its client.
const STARTED_WITHIN: Duration = Duration::from_secs(2);

pub(super) async fn wait_for_starting_execs(
    connection: &EngineConnection,
    container: &str,
) -> Result<(), CallError> {
    let began = Instant::now();
    while began.elapsed() < connection.limits.start
        && has_starting_exec(connection, container, began.elapsed() < STARTED_WITHIN).await?
    {
        time::sleep(POLL).await;
    }
    Ok(())
}

/// Whether an exec has no process yet. `or_created` includes those whose start has not been requested.
pub(super) async fn has_starting_exec(
    connection: &EngineConnection,
    container: &str,
    or_created: bool,
) -> Result<bool, CallError> {
    let limit = connection.limits.start;
    for exec in connection.inspect(container).await?.exec_ids.unwrap_or_default() {
        let found = connection.call(limit, |docker| async move { docker.inspect_exec(&exec).await }).await;
        let Some(exec) = if_found(found)? else { continue };
        if exec.pid.unwrap_or(0) == 0
            && exec.exit_code.is_none()
            && (or_created || exec.running == Some(true))
        {
            return Ok(true);
        }
    }
    Ok(false)
}

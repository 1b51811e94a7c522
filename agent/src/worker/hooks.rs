//! Runs the `post_start` and `pre_stop` commands of a container.

use futures_util::StreamExt as _;
use skein_common::service::ProcessOverrides;

use crate::runtime::{ContainerRuntime, ExecCommand, RuntimeError};

/// Runs the hooks in order, until one fails.
pub(super) async fn run(
    runtime: &dyn ContainerRuntime,
    container: &str,
    kind: &str,
    hooks: &[ProcessOverrides],
) -> Result<(), RuntimeError> {
    for ProcessOverrides { command, user, working_dir, environment } in hooks.iter().cloned() {
        let environment = environment.iter().map(|(name, value)| format!("{name}={value}")).collect();
        let command = ExecCommand { command, user, working_dir, environment, ..ExecCommand::default() };
        let mut exec = runtime.exec(container, &command).await?;
        while exec.output.next().await.is_some() {}
        let code = runtime.exec_exit(&exec.id).await?;
        if code != 0 {
            let line = command.command.join(" ");
            return Err(RuntimeError::Failed(format!("the {kind} hook {line:.100} exited with code {code}")));
        }
    }
    Ok(())
}

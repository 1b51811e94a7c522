//! Stops the services of an attached `up` when the process is told to end, as Docker Compose does.

use std::future::pending;

use tokio::{
    io::AsyncReadExt as _,
    net::UnixStream,
    signal::unix::{Signal, SignalKind, signal},
};

use crate::{
    app::App, command::stacks::compose::lifecycle, failure::Result, project::Project,
    stop_timeout::StopTimeout,
};

pub struct StopSignals {
    interrupt: Signal,
    terminate: Signal,
}

impl StopSignals {
    /// From now on, these signals no longer end the process.
    pub fn take_over(app: &App) -> Result<Self> {
        let listen = |kind| signal(kind).map_err(|error| failed!("cannot handle signals: {error}"));
        let signals =
            Self { interrupt: listen(SignalKind::interrupt())?, terminate: listen(SignalKind::terminate())? };
        app.handles_interrupt.set(true);
        Ok(signals)
    }

    async fn next(&mut self) {
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
        }
    }

    /// Returns whether a signal has arrived, or else Docker's CLI has passed one on.
    pub async fn first(&mut self, app: &App) -> bool {
        tokio::select! {
            biased;
            () = self.next() => true,
            () = plugin_cancelled(app) => false,
        }
    }

    /// Another signal kills the containers. One that Docker's CLI has passed on may also arrive directly, so it is
    /// counted once.
    pub async fn stop(
        &mut self,
        app: &App,
        project: &Project,
        keys: &[String],
        timeout: StopTimeout,
        was_direct: bool,
    ) -> Result<()> {
        app.terminal.note("stopping the services; press Ctrl-C again to kill them");
        let second = async {
            if !was_direct {
                self.next().await;
            }
            self.next().await;
        };
        tokio::select! {
            result = Box::pin(lifecycle::stop(app, project, keys, timeout)) => return result,
            () = second => {}
        }
        Box::pin(lifecycle::stop(app, project, keys, StopTimeout::KILL)).await
    }
}

/// Docker's CLI sends a plugin no signal, but closes this connection.
async fn plugin_cancelled(app: &App) {
    // A leading NUL selects the abstract namespace.
    let path = app.environment.get("DOCKER_CLI_PLUGIN_SOCKET").map(|name| match name.strip_prefix('@') {
        Some(name) => format!("\0{name}"),
        None => name.clone(),
    });
    let Some(path) = path else { return pending().await };
    let Ok(mut connection) = UnixStream::connect(path).await else { return pending().await };
    while connection.read(&mut [0]).await.is_ok_and(|count| count > 0) {}
}

//! Sends a signal to the containers of a service.

use skein_common::signal::Signal;
use skein_proto::v1::{Service, exec_start::ConnectTo};

use crate::{
    app::App,
    command::{containers::container_stream::ContainerStream, stacks::compose::ps},
    failure::Result,
};

/// Returns whether it is their stop signal, which an image can set. The caller must then stop the service instead.
/// A replica that cannot be reached fails the call, but does not keep the signal from the others.
pub async fn send(app: &App, service: &Service, signal: Signal) -> Result<bool> {
    let mut result = Ok(false);
    for one in ps::containers(app, service).await? {
        if !matches!(ps::state(&one), "running" | "paused" | "unknown") || one.lost {
            app.warn(&format!("skipping {}, which is not running", one.name));
            continue;
        }
        match ContainerStream::open(app, &one.id, ConnectTo::Signal(signal.to_string())).await {
            Ok(stream) if stream.started.is_stop_signal => return Ok(true),
            Ok(_) => app.terminal.note(&format!("{} has received signal {signal}", one.name)),
            Err(failure) => result = result.and(Err(failure)),
        }
    }
    result
}

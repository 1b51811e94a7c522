//! `skein attach`: connects this terminal to the main process of a container.
//!
//! Invariant: the process keeps running after the command exits, unless the user's input terminates it.

use clap_complete::ArgValueCompleter;
use skein_proto::v1::{self, exec_request::Message as Input, exec_start::ConnectTo};

use super::{
    container_stream::ContainerStream,
    exec::{self, request},
};
use crate::{app::App, completion, failure::Result};

/// Attach to the main process of a container
///
/// Streams new output from the process. If the service sets stdin_open, your input is forwarded to the process. With
/// tty, Ctrl-P Ctrl-Q detaches and Ctrl-C is sent to the process. Without tty, Ctrl-C detaches. If the process exits,
/// skein exits with the same code.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Example:
  skein attach shop_console.1
See also: skein exec -it shop_console.1 -- sh")]
pub struct AttachArgs {
    /// Name or ID of an instance (shop_web.3), or of a service to use its first running instance
    #[arg(value_name = "INSTANCE|SERVICE", add = ArgValueCompleter::new(completion::services_and_instances))]
    pub target: String,
    /// Do not attach standard input
    #[arg(long)]
    pub no_stdin: bool,
}

pub async fn run(app: &App, args: AttachArgs) -> Result<()> {
    let to = ConnectTo::MainProcess(v1::MainProcess::default());
    let ContainerStream { started, requests, answers } = ContainerStream::open(app, &args.target, to).await?;
    let process = started.main_process.unwrap_or_default();
    if let Some(size) = crate::terminal::mode::size().filter(|_| process.tty) {
        // If the connection is lost, the response stream reports it.
        let _gone = requests.send(request(Input::Resize(size))).await;
    }
    exec::run_attached(requests, answers, process.stdin && !args.no_stdin, process.tty).await
}

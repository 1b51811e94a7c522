//! `skein port-forward`: makes ports of a container available on this machine.
//!
//! Invariant: each local connection has its own stream, so one that stalls or fails does not affect the others.

use std::{
    io,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    str::FromStr,
    time::Duration,
};

use clap_complete::ArgValueCompleter;
use futures_util::{StreamExt as _, future::join_all, stream::FuturesUnordered};
use skein_proto::v1::{ExecStart, exec_start::ConnectTo};
use tokio::{
    net::{TcpListener, TcpStream},
    time::sleep,
};

use super::{container_stream::ContainerStream, exec, logs};
use crate::{
    app::App,
    completion,
    failure::{Failure, Result},
};

/// Delay after a failed accept.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Forward local ports to a container until you press Ctrl-C
///
/// The port does not need to be published, but the process in the container must listen on all interfaces, not only on
/// 127.0.0.1.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  skein port-forward shop_db 5432               forward 127.0.0.1:5432 to container port 5432
  skein port-forward shop_web.3 8080:80         forward 127.0.0.1:8080 to port 80 of this instance
  skein port-forward shop_web :80 :9090         use any free local ports")]
pub struct PortForwardArgs {
    /// Name or ID of an instance (shop_web.3), or of a service to use its first running instance
    #[arg(value_name = "INSTANCE|SERVICE", add = ArgValueCompleter::new(completion::services_and_instances))]
    pub target: String,
    /// Container port, optionally preceded by a different local port
    #[arg(required = true, value_name = "[LOCAL:]PORT")]
    pub ports: Vec<PortPair>,
    /// Local address to listen on
    #[arg(long, value_name = "ADDRESS", default_value_t = IpAddr::V4(Ipv4Addr::LOCALHOST))]
    pub address: IpAddr,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PortPair {
    /// 0 = any free port.
    local: u16,
    remote: u16,
}

impl FromStr for PortPair {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (local, remote) = text.split_once(':').unwrap_or((text, text));
        let port = |text: &str| text.parse::<u16>().ok().filter(|port| *port > 0);
        let local = if local.is_empty() { Some(0) } else { port(local) };
        match (local, port(remote)) {
            (Some(local), Some(remote)) => Ok(Self { local, remote }),
            _ => Err("expected PORT, LOCAL:PORT or :PORT, with ports from 1 to 65535".to_owned()),
        }
    }
}

pub async fn run(app: &App, args: PortForwardArgs) -> Result<()> {
    // Report an unknown name immediately instead of on the first connection.
    logs::find(app, &args.target, false).await?;
    // The same for a missing permission. Other errors may be gone by the first connection.
    let check = ExecStart { target: args.target.clone(), check_access: true, ..ExecStart::default() };
    if let Err(failure) = exec::connect(app, check).await
        && failure.is_denied()
    {
        return Err(failure);
    }
    let mut listeners = Vec::new();
    for ports in &args.ports {
        let listener = listen(&args, *ports).await?;
        let local = listener.local_addr()?;
        app.terminal.print_line(&format!("Forwarding from {local} -> {}", ports.remote))?;
        listeners.push(serve(app, &args.target, listener, local, ports.remote));
    }
    join_all(listeners).await;
    Ok(())
}

async fn listen(args: &PortForwardArgs, ports: PortPair) -> Result<TcpListener> {
    let address = SocketAddr::new(args.address, ports.local);
    TcpListener::bind(address).await.map_err(|error| {
        let (target, remote) = (&args.target, ports.remote);
        let next = match error.kind() {
            io::ErrorKind::AddrInUse | io::ErrorKind::PermissionDenied => {
                format!("\nnext: skein port-forward {target} :{remote}")
            }
            _ => String::new(),
        };
        failed!("cannot listen on {address}: {error}{next}")
    })
}

/// Serves one local port. Never returns.
async fn serve(app: &App, target: &str, listener: TcpListener, local: SocketAddr, remote: u16) {
    let mut connections = FuturesUnordered::new();
    loop {
        tokio::select! {
            accepted = listener.accept() => match accepted {
                Ok((stream, _)) => {
                    app.terminal.note(&format!("Handling connection for {}", local.port()));
                    connections.push(forward(app, target, stream, remote));
                }
                Err(_) => sleep(ACCEPT_PAUSE).await,
            },
            Some(ended) = connections.next(), if !connections.is_empty() => match ended {
                // A client may close its connection at any time.
                Ok(()) | Err(Failure::Output(_)) => {}
                Err(failure) => app.terminal.print_stderr(&failure.to_string()),
            },
        }
    }
}

async fn forward(app: &App, target: &str, mut stream: TcpStream, port: u16) -> Result<()> {
    // Disable Nagle's algorithm, because clients that send small messages wait for each response.
    let _ = stream.set_nodelay(true);
    let opened = ContainerStream::open(app, target, ConnectTo::Port(port.into())).await?;
    let (from, to) = stream.split();
    opened.copy_both_ways(from, to).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_ports_like_kubectl() {
        let pair = |local, remote| Ok(PortPair { local, remote });
        assert_eq!("80".parse(), pair(80, 80));
        assert_eq!("8080:80".parse(), pair(8080, 80));
        assert_eq!(":80".parse(), pair(0, 80));
        for wrong in ["", "0", "80:", "8080:0", "a:80", "70000", "1:2:3"] {
            assert!(wrong.parse::<PortPair>().is_err(), "{wrong}");
        }
    }
}

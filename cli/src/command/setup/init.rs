//! `skein init`: makes this machine the first master and node of a new cluster.

use std::time::Duration;

use skein_proto::v1::{CreateTokenRequest, TokenKind};

use crate::{
    failure::Result,
    host::{
        address,
        checks::MachineRoles,
        ranges::RangeArgs,
        restore::RestoreSource,
        setup::{MachineArgs, MachineSetup, join_token},
        unit::Installation,
    },
    terminal::Terminal,
};

/// Create a cluster with this machine as its first master and node
///
/// Checks the machine, writes the settings in /etc/skein, enables the systemd units, and waits until they are ready.
/// Requires root and the Skein package. It is safe to repeat, and skein leave undoes it.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  skein init
  skein init --address 10.0.0.1     choose one of several addresses
  skein init --master-only          do not run containers on this machine")]
pub struct InitArgs {
    #[command(flatten)]
    pub machine: MachineArgs,
    /// How instances are connected; use skein network switch to change it later [default: routed]
    #[arg(long, value_name = "MODE", value_parser = ["routed", "host-ports"])]
    pub network_mode: Option<String>,
    #[command(flatten)]
    pub ranges: RangeArgs,
    #[command(flatten)]
    pub source: RestoreSource,
}

/// # Errors
/// When a check fails, or the machine is not ready in time.
pub async fn run(terminal: &Terminal, timeout: Duration, args: &InitArgs) -> Result<()> {
    let InitArgs { machine: args, network_mode, ranges, source } = args;
    let source = source.restore_from.is_some().then_some(source);
    let mut host = Installation::lock()?;
    source.map_or(Ok(()), |source| source.check(&host))?;
    let is_new = !host.has_master();
    if is_new && host.has_node() {
        return Err(usage!(
            "this machine is already a node of a cluster\n\
             next: run skein join with a master token to make it a master there, or run skein leave first"
        ));
    }
    let key = host.master.data_dir().join("cluster.key");
    if !is_new && !key.exists() && !key.with_file_name("tls-only").exists() {
        return Err(usage!(
            "this machine is already a master of a plaintext cluster\nnext: skein cluster status"
        ));
    }
    if is_new {
        let mode = network_mode
            .as_deref()
            .or(host.master.settings.get("network-mode"))
            .unwrap_or("routed")
            .to_owned();
        host.master.settings.set("network-mode", mode);
    }
    let name = args.name(&host)?;
    let address = args.address(&host).map_or_else(|| address::choose(terminal), Ok)?;
    let routed = is_new && host.master.settings.get("network-mode") == Some("routed");
    let roles = MachineRoles { master: true, node: !args.master_only, routed };
    let ranges = Some(ranges.choose()?);
    let setup = MachineSetup { terminal, args, timeout, roles, name, address, token: None, ranges, source };
    setup.run(&mut host, Vec::new()).await?;
    if address::is_loopback(&setup.address) {
        terminal.note("other machines cannot join, because this is a loopback address");
    } else if is_new && !terminal.quiet {
        for (kind, purpose) in [
            (
                TokenKind::Master,
                "To tolerate the loss of a master, run this on two more machines within an hour:",
            ),
            (
                TokenKind::Node,
                "To add nodes that only run containers, run this on each of them within a day:",
            ),
        ] {
            let request =
                CreateTokenRequest { kind: kind.into(), note: "skein init".to_owned(), ..Default::default() };
            let token = join_token(&host.master_api(timeout), request).await?;
            terminal.print_line(&format!("\n{purpose}\n  skein join {token}"))?;
        }
        terminal.note(&format!("\nKeep a copy of {}: restoring a backup requires it.", key.display()));
    } else {
        terminal.note("to add machines: skein cluster join-token master, or skein cluster join-token node");
    }
    terminal.note(match source {
        Some(_) => "next: join the other machines, and run skein recovery rebuild",
        None => "next: run skein compose up -d in your project, or skein stack deploy -c compose.yaml NAME",
    });
    Ok(())
}

//! `skein doctor`: checks this machine and the cluster, and prints how to fix each problem.
//!
//! Invariant: it changes nothing, and a check that could not run is reported as skipped, never as passed.

mod client_addresses;
mod data;

use std::{collections::HashMap, path::Path, time::Duration};

use skein_output::{
    OutputFormat,
    check::{
        CheckResult,
        CheckStatus::{self, Failed, Skipped, Warning},
    },
    node::name,
    text,
};
use skein_proto::v1::{AlertConfig, AlertRoute, GetStatusResponse, Liveness, MemberRole, Node};
use tokio::{net::TcpStream, time::timeout};

use crate::{
    app::App,
    failure::Failure,
    host::{
        address,
        checks::{self, MachineRoles},
        name_check,
        unit::{Installation, PackagedUnit},
    },
    masters::DEFAULT_PORT,
    progress::poll::Poller,
};

/// The timeout of API calls. A diagnosis should not wait long for a cluster that is down.
pub const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// Enough for the nodes of a small new cluster to probe each other.
const PROBES_WITHIN: Duration = Duration::from_secs(20);
const POLL_EVERY: Duration = Duration::from_millis(500);

/// Check this machine and the cluster, and show how to fix problems
///
/// As root, checks Docker, disk space, file limits, the clock, the firewall, the systemd units and name resolution in
/// containers. On a master or with a login, also checks the masters, the nodes, the connections between them,
/// whether data is backed up, split or left behind, and whether alerts have a receiver. Exits with code 1 if a check fails;
/// warnings do not affect the exit code.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  skein doctor\n  skein doctor -o json")]
pub struct DoctorArgs {}

/// # Errors
/// When a check fails.
pub async fn run(app: &App) -> Result<(), Failure> {
    let is_text = matches!(app.format, OutputFormat::Table | OutputFormat::Wide);
    let print = |results: &[CheckResult]| {
        let is_shown = |result: &&CheckResult| {
            is_text && (!app.terminal.quiet || matches!(result.status, Warning | Failed))
        };
        results.iter().filter(is_shown).try_for_each(|result| app.report(&format!("{result}\n")))
    };
    let is_default = app.api.masters.addresses() == [format!("127.0.0.1:{DEFAULT_PORT}")];
    let mut results = machine(!is_default).await;
    print(&results)?;
    let printed = results.len();
    if let Err(failure) = cluster(app, &mut results).await {
        let checked_machine = results.iter().any(|result| result.status != Skipped);
        let text = failure.to_string();
        let (cause, next) = text.split_once("\nnext: ").unwrap_or((&text, ""));
        results.push(if is_default && checked_machine && matches!(failure, Failure::Unreachable(_)) {
            Skipped.of(
                "cluster",
                "no master runs here, and you are not logged in",
                "run skein doctor on a master",
            )
        } else {
            Failed.of("cluster", cause.replace("\n ", ":"), next)
        });
    }
    print(&results[printed..])?;
    if !is_text {
        app.print_list(&results)?;
    }
    match results.iter().filter(|result| result.status == Failed).count() {
        0 => Ok(()),
        count => Err(Failure::Failed(format!("{} failed", text::count(count, "check")))),
    }
}

/// A client has a login, or the address of a master.
async fn machine(is_client: bool) -> Vec<CheckResult> {
    if !Installation::exists() {
        return vec![Skipped.of("machine", "the Skein package is not installed here", "")];
    }
    if !rustix::process::geteuid().is_root() {
        return vec![Skipped.of("machine", "checking this machine requires root", "sudo skein doctor")];
    }
    let host = match Installation::read() {
        Ok(host) => host,
        Err(failure) => return vec![Failed.of("settings", failure.to_string(), "correct the file")],
    };
    let is_enabled = |unit: &PackagedUnit| unit.property("UnitFileState") == "enabled";
    let roles = MachineRoles {
        master: host.has_master() || is_enabled(&host.master),
        node: host.has_node() || is_enabled(&host.agent),
        routed: false,
    };
    if !roles.master && !roles.node {
        let mut results =
            checks::prerequisites(&host, MachineRoles { master: true, node: true, routed: false }).await;
        results.push(if is_client {
            Skipped.of("units", "this machine is only a client of the cluster", "")
        } else {
            Skipped.of("units", "this machine is not in a cluster", "skein init, or skein join TOKEN")
        });
        return results;
    }
    let mut results = checks::prerequisites(&host, roles).await;
    for unit in roles.units(&host) {
        let (name, status) = (&unit.name, unit.property("StatusText"));
        results.push(if !unit.is_active() {
            Failed.of(
                "units",
                format!("{name} is not running; it last logged: {}", unit.last_message()),
                format!("fix the cause, if any, then run systemctl start {name}"),
            )
        } else if (*name == host.agent.name || !status.is_empty()) && !unit.is_connected() {
            Failed.of("units", format!("{name}: {}", unit.last_message()), format!("journalctl -u {name}"))
        } else if !is_enabled(unit) {
            Warning.of("units", format!("{name} does not start at boot"), format!("systemctl enable {name}"))
        } else {
            CheckStatus::Ok.of("units", text::with_reason(&format!("{name} is running"), &status), "")
        });
    }
    if roles.node {
        results.push(name_check::check(&host).await);
        results.extend(checks::kernel_and_updates(Path::new("/")));
    } else {
        let remedy = "unless it is a dedicated master, repeat skein init or skein join";
        results.push(Skipped.of("units", "this machine has no agent and runs no containers", remedy));
    }
    results
}

async fn cluster(app: &App, results: &mut Vec<CheckResult>) -> Result<(), Failure> {
    let status = app.api.status().await?;
    results.extend(masters(&status).await);
    let nodes = app.api.nodes().await?;
    let (up, down): (Vec<_>, Vec<_>) = nodes.iter().partition(|node| node.liveness() == Liveness::Ready);
    let summary = format!("{} of {} up", up.len(), text::count(nodes.len(), "node"));
    results.push(Warning.when(nodes.is_empty()).of("nodes", summary, "skein cluster join-token node"));
    for node in down {
        let remedy = format!(
            "run skein doctor on that machine; if it is gone, run skein volume restore --node {0}, then skein node rm {0}",
            name(node)
        );
        results.push(Failed.of("nodes", format!("{}: {}", name(node), node.liveness_reason), remedy));
    }
    match app.api.volumes().await {
        Ok(listed) => {
            results.extend(skein_output::volume::split_warnings(&listed.volumes));
            results.extend(skein_output::volume::backup_summary(&listed));
            results.extend(skein_output::volume::backup_warnings(&listed));
        }
        Err(_) => results.push(Skipped.of("volumes", "the volumes could not be listed", "skein volume ls")),
    }
    match data::check(app, &nodes).await {
        Ok(warnings) => results.extend(warnings),
        Err(_) => {
            results.push(Skipped.of(
                "data",
                "the nodes' data could not be listed",
                "skein node inspect NODE",
            ));
        }
    }
    match app.api.services(&[]).await {
        Ok(services) => results.extend(client_addresses::check(&services)),
        Err(_) => results.push(Skipped.of("ports", "the services could not be listed", "skein service ls")),
    }
    results.push(match app.api.alert_config().await {
        Ok((config, _)) => alert_receivers(&config),
        Err(_)
            if app.api.caller().await.is_ok_and(|caller| caller.user.is_some_and(|user| user.restricted)) =>
        {
            Skipped.of("alerts", "restricted users cannot read the alert configuration", "")
        }
        Err(_) => Skipped.of("alerts", "the alert configuration could not be read", "skein alert config"),
    });
    conditions(app, &up, results).await
}

fn alert_receivers(config: &AlertConfig) -> CheckResult {
    fn has_receiver(route: &AlertRoute) -> bool {
        !route.receiver.is_empty() || route.routes.iter().any(has_receiver)
    }
    let remedy = "add a chat with skein alert add, or another receiver with skein alert apply; see docs/operate/alerts.md";
    if config.receivers.is_empty() {
        Warning.of("alerts", "no receiver is configured, so alerts notify no one", remedy)
    } else if config.route.as_ref().is_some_and(has_receiver) {
        CheckStatus::Ok.of(
            "alerts",
            format!("{} configured", text::count(config.receivers.len(), "receiver")),
            "",
        )
    } else {
        Warning.of("alerts", "no route has a receiver, so alerts notify no one", remedy)
    }
}

async fn masters(status: &GetStatusResponse) -> Vec<CheckResult> {
    let voters = status.members.iter().filter(|member| member.role() == MemberRole::Voter).count();
    let summary = format!("{}, with a quorum of {}", text::count(voters, "voter"), voters / 2 + 1);
    let mut results = vec![if status.leader.is_empty() {
        Failed.of(
            "masters",
            format!("{} does not know of a leader", status.name),
            "start a majority of the masters, and allow port 7071 in both directions; if the others have \
             removed this master, run systemctl disable --now skein-master on it",
        )
    } else {
        Warning.when(voters < 3).of("masters", summary, "run three masters: skein cluster join-token master")
    }];
    for member in &status.members {
        let (name, at) = (&member.name, &member.api_address);
        let connects = async || matches!(timeout(CALL_TIMEOUT, TcpStream::connect(at)).await, Ok(Ok(_)));
        let misses_heartbeats = status.leader == status.name && member.round_trip.is_none();
        if *name != status.name && (misses_heartbeats || !connects().await) {
            results.push(Failed.of(
                "masters",
                format!("{name} at {at} is unreachable"),
                "run skein doctor there; if the master is running, allow ports 7070 and 7071",
            ));
        } else if member.role() != MemberRole::Voter {
            results.push(Warning.of("masters", format!("{name} is not a voter yet"), "skein cluster status"));
        } else if address::is_loopback(address::host_of(at)) {
            results.push(Warning.of(
                "masters",
                format!("other machines cannot reach {name} at {at}"),
                "change its address; see docs/operate/machines.md",
            ));
        }
    }
    results
}

async fn conditions(app: &App, nodes: &[&Node], results: &mut Vec<CheckResult>) -> Result<(), Failure> {
    let poller = Poller::start(POLL_EVERY, PROBES_WITHIN);
    let report = loop {
        let report = app.api.node_conditions().await?;
        // A node that has just connected starts probing with its first heartbeat.
        let expects_more = (report.probing_nodes as usize) < nodes.len() && poller.elapsed() < CALL_TIMEOUT;
        if (report.pending_nodes == 0 && !expects_more) || !poller.again().await {
            break report;
        }
    };
    let names: HashMap<_, _> = nodes.iter().map(|node| (&node.id, name(node))).collect();
    for condition in &report.conditions {
        let Some(name) = names.get(&condition.node_id) else { continue };
        let status = if condition.breaks_traffic { Failed } else { Warning };
        results.push(status.of("nodes", format!("{name}: {}", condition.message), &condition.remedy));
    }
    let finished = report.probing_nodes.saturating_sub(report.pending_nodes) as usize;
    if finished < nodes.len() {
        let message =
            format!("only {finished} of {} have probed all others", text::count(nodes.len(), "node"));
        results.push(Skipped.of(
            "network",
            message,
            "retry later; agents before version 0.3 or with peer-probes off do not probe",
        ));
    } else if nodes.len() > 1 && !report.conditions.iter().any(|condition| condition.breaks_traffic) {
        results.push(CheckStatus::Ok.of("network", "every node that is up reaches every other", ""));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn alerts_need_a_receiver_and_a_route_to_it() {
        let mut config = AlertConfig::default();
        assert!(alert_receivers(&config).message.starts_with("no receiver"));
        config.receivers.push(Default::default());
        assert_eq!(alert_receivers(&config).status, Warning);
        let route = AlertRoute { receiver: "team".to_owned(), ..Default::default() };
        config.route = Some(AlertRoute { routes: vec![route], ..Default::default() });
        assert_eq!(alert_receivers(&config).status, CheckStatus::Ok);
    }
}

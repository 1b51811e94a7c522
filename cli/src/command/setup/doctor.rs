//! `skein doctor`: checks this machine and the cluster, and prints how to fix each problem.
//!
//! Invariant: it changes nothing, and a check that could not run is reported as skipped, never as passed.

mod cluster;

use std::{path::Path, time::Duration};

use skein_master_diagnosis as diagnosis;
use skein_output::{
    check::{
        CheckResult,
        CheckStatus::{self, Failed, Skipped, Warning},
    },
    text,
};

use crate::{
    app::App,
    connection::is_socket,
    failure::{Failure, Result},
    host::{
        checks::{self, MachineRoles},
        name_check,
        unit::{Installation, PackagedUnit},
    },
    masters::DEFAULT_PORT,
    target,
};

/// The timeout of API calls. A diagnosis should not wait long for a cluster that is down.
pub const CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// Check this machine and the cluster, and show how to fix problems
///
/// Checks Docker, disk space, the open file limit and the clock, and as root the firewall, the package's units and name
/// resolution in containers. On a master or with a login, also checks the masters, the nodes, the connections between
/// them, whether data is backed up, split or left behind, and whether alerts have a receiver. Exits with code 1 if a
/// check fails; warnings do not affect the exit code.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  skein doctor\n  skein doctor -o json")]
pub struct DoctorArgs {}

/// # Errors
/// When a check fails.
pub async fn run(app: &App) -> Result<()> {
    let is_text = app.is_table();
    let print = |results: &[CheckResult]| {
        let is_shown = |result: &&CheckResult| {
            is_text && (!app.terminal.quiet || matches!(result.status, Warning | Failed))
        };
        results.iter().filter(is_shown).try_for_each(|result| app.report(&format!("{result}\n")))
    };
    let is_default = app.api.masters.addresses() == [format!("127.0.0.1:{DEFAULT_PORT}")];
    let can_check_units = Installation::exists() && checks::is_root();
    let is_manual = can_check_units && runs_without_units();
    let is_packaged = can_check_units && !is_manual;
    let mut results =
        if is_packaged { machine(!is_default).await } else { unpackaged(app, is_default, is_manual).await };
    print(&results)?;
    let printed = results.len();
    match cluster::check(app).await {
        Ok(found) => results.extend(found),
        Err(Failure::Unreachable(_)) if is_default && is_packaged => results.push(Skipped.of(
            "cluster",
            "no master runs here, and you are not logged in",
            "run skein doctor on a master",
        )),
        Err(failure) => results.push(diagnosis::unreadable(&failure.to_string())),
    }
    print(&results[printed..])?;
    if !is_text {
        app.print_list(&results)?;
    }
    match results.iter().filter(|result| result.status == Failed).count() {
        0 => Ok(()),
        count => Err(failed!("{} failed", text::count(count, "check"))),
    }
}

/// Whether a master was started by hand although the package is installed. It may use the package's data directory,
/// so advice to start the units would apply other settings to its data.
fn runs_without_units() -> bool {
    // A socket is chosen only if it accepts a connection.
    let responds = target::this_machine().addresses.iter().any(|address| is_socket(address));
    Installation::read().is_ok_and(|host| {
        is_manual_setup(
            responds,
            [&host.master, &host.agent].map(|unit| (is_enabled(unit), unit.is_active())),
        )
    })
}

/// `units` has whether each unit is enabled, and whether it is active.
fn is_manual_setup(socket_responds: bool, units: [(bool, bool); 2]) -> bool {
    socket_responds && units.into_iter().all(|(enabled, active)| !enabled && !active)
}

fn is_enabled(unit: &PackagedUnit) -> bool {
    unit.property("UnitFileState") == "enabled"
}

/// Checks a machine for `skein up` or the manual setup, unless it is only the client of a cluster elsewhere.
async fn unpackaged(app: &App, has_no_login: bool, is_manual: bool) -> Vec<CheckResult> {
    let has_master = is_manual || app.api.masters.addresses().iter().any(|address| is_socket(address));
    let mut results = vec![if is_manual {
        Skipped.of("machine", "Skein runs here without the package's units", "")
    } else if Installation::exists() {
        Skipped.of("machine", "checking the package's units requires root", "sudo skein doctor")
    } else {
        Skipped.of("machine", "the Skein package is not installed here", "")
    }];
    let may_be_set_up = has_no_login && !Installation::exists();
    if cfg!(target_os = "linux") && (has_master || may_be_set_up) {
        results.extend(match Installation::unpackaged(&app.environment) {
            Ok(host) => checks::unpackaged(&host).await.unwrap_or_else(|docker| vec![docker]),
            Err(failure) => vec![Warning.of("settings", failure.to_string(), "correct the file")],
        });
        // A running agent reports its own privileges.
        results.extend(checks::privileges().filter(|_| !has_master));
    }
    results
}

/// A client has a login, or the address of a master.
async fn machine(is_client: bool) -> Vec<CheckResult> {
    let host = match Installation::read() {
        Ok(host) => host,
        Err(failure) => return vec![Failed.of("settings", failure.to_string(), "correct the file")],
    };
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_running_master_without_units_is_a_manual_setup() {
        let unused = (false, false);
        assert!(is_manual_setup(true, [unused, unused]));
        assert!(!is_manual_setup(false, [unused, unused]));
        for used in [(true, false), (false, true)] {
            assert!(!is_manual_setup(true, [used, unused]));
            assert!(!is_manual_setup(true, [unused, used]));
        }
    }
}

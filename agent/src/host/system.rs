//! The operating system's boots, shutdowns and reboots.
//!
//! Invariant: only the main process of the system's `skein-agent.service` can reboot the machine. An agent that a user,
//! a test or `skein up` starts never can, whatever its settings are.

use std::{
    fs,
    os::unix::process::parent_id,
    path::Path,
    process::{Output, Stdio},
    time::Duration,
};

use skein_os::systemd::ServiceManager;
use tokio::{process::Command, time::timeout};

const SYSTEMCTL_TIMEOUT: Duration = Duration::from_secs(30);
/// Debian and Ubuntu create the first file, and SUSE the second. On RHEL, `skein-reboot-check.service` creates the first.
const REBOOT_MARKERS: [&str; 2] = ["/run/reboot-required", "/run/reboot-needed"];

/// Identifies this boot. A system container shares the kernel's boot ID, but its first process has a new start time.
pub(crate) fn boot() -> String {
    let read = |path| fs::read_to_string(path).unwrap_or_default();
    let (kernel, init) = (read("/proc/sys/kernel/random/boot_id"), read("/proc/1/stat"));
    // Field 22 in proc_pid_stat(5). The second field is a name in parentheses.
    let started = init.rsplit(')').next().and_then(|fields| fields.split_whitespace().nth(19));
    format!("{}/{}", kernel.trim(), started.unwrap_or_default())
}

pub(crate) fn requires_reboot() -> bool {
    REBOOT_MARKERS.iter().any(|path| Path::new(path).exists())
}

/// systemd keeps this link for each running unit.
pub(crate) fn runs_master() -> bool {
    Path::new("/run/systemd/units/invocation:skein-master.service").is_symlink()
}

/// Whether a stop signal is part of the machine's shutdown, rather than a restart of the agent.
pub async fn is_shutting_down() -> bool {
    ServiceManager::of_process().is_some()
        && systemctl("is-system-running").await.is_ok_and(|output| output.stdout.trim_ascii() == b"stopping")
}

/// Proof that this process may reboot the machine.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RebootPermit(());

impl RebootPermit {
    pub(crate) fn of_process(is_allowed: bool) -> Result<Self, &'static str> {
        let cgroups = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
        if parent_id() != 1 || !cgroups.lines().any(|line| line.ends_with("/skein-agent.service")) {
            return Err("its agent does not run as skein-agent.service");
        }
        is_allowed.then_some(Self(())).ok_or("its agent has the setting allow-reboot = false")
    }

    pub(crate) async fn reboot(self) -> Result<(), String> {
        let error = match systemctl("reboot").await {
            Ok(output) if output.status.success() => return Ok(()),
            Ok(output) => String::from_utf8_lossy(&output.stderr).trim().replace('\n', " "),
            Err(error) => error,
        };
        // The shutdown can close the command's connection before it has received a response.
        if is_shutting_down().await { Ok(()) } else { Err(format!("systemctl reboot failed: {error}")) }
    }
}

async fn systemctl(verb: &str) -> Result<Output, String> {
    let mut command = Command::new("systemctl");
    command.arg(verb).env_remove("NOTIFY_SOCKET").stdin(Stdio::null()).kill_on_drop(true);
    let output = timeout(SYSTEMCTL_TIMEOUT, command.output()).await.map_err(|_| "timed out")?;
    output.map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_outside_the_agents_unit_gets_no_permit() {
        assert!(RebootPermit::of_process(true).is_err());
    }
}

//! Terminates a command and its descendants, children before their parents.
//!
//! The container's first process inherits the children of a process that exits. PostgreSQL takes such a child for a
//! crashed backend if it was killed, and drops all connections, so the command's process group is never signaled.
//!
//! Invariant: a process is terminated only after it has reaped its children. The command is stopped while the signals
//! are chosen and sent, so it cannot fork in between, and no part of a pipeline sees EOF before its own signal.

use std::{
    fs, io, thread,
    time::{Duration, Instant},
};

use rustix::{
    io::Errno,
    process::{Pid, Signal, getpgid, kill_process},
};

/// The time until SIGKILL. After as long again, whatever remains is left running.
const GRACE: Duration = Duration::from_secs(2);
/// A shell that exits at SIGINT without waiting has done so after this time, so its children are left alive.
const INTERRUPT_DELAY: Duration = Duration::from_millis(50);
/// A process that takes longer to stop is blocked in the kernel, and stops before it runs again.
const STOPPED_WITHIN: Duration = Duration::from_millis(100);
const STOP_POLL: Duration = Duration::from_micros(100);
const POLL: Duration = Duration::from_millis(5);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// Shells receive SIGINT. They then exit after their current command, instead of starting the next one.
    Interrupt,
    Terminate,
    /// Like `Terminate`, but a process that handles SIGHUP may run cleanup commands.
    CleanUp,
    Kill,
}

struct Process {
    pid: Pid,
    group: Option<Pid>,
    /// The letter in `/proc/PID/status`.
    state: char,
    /// Signal masks.
    ignored: u64,
    caught: u64,
    children: Vec<Self>,
}

/// Blocks until the command has exited.
pub(super) fn terminate(command: Pid) -> io::Result<()> {
    let (began, mut stage, mut sent) = (Instant::now(), Stage::Interrupt, Vec::new());
    while let Some(mut root) = Process::read(command).filter(|root| !root.has_exited()) {
        if began.elapsed() > GRACE * 2 {
            return Err(io::Error::other(
                "one of its processes does not exit, or does not reap its children",
            ));
        }
        let (mut stopped, mut signals) = (StoppedProcesses(Vec::new()), Vec::new());
        root.stop(&mut stopped)?;
        root.choose_signals(stage, command, &mut signals);
        signals.retain(|signal| !sent.contains(signal));
        signals.iter().try_for_each(|&(pid, signal)| send(pid, signal))?;
        drop(stopped);
        // Without a pause, the next round can catch a loop between two of its commands.
        match (stage, signals.is_empty()) {
            (Stage::Interrupt, false) => thread::sleep(INTERRUPT_DELAY),
            (Stage::Interrupt, true) | (_, false) => {}
            (_, true) => thread::sleep(POLL),
        }
        sent.extend(signals);
        stage = match stage {
            Stage::Interrupt => Stage::Terminate,
            _ if began.elapsed() < GRACE => Stage::CleanUp,
            _ => Stage::Kill,
        };
    }
    Ok(())
}

fn send(pid: Pid, signal: Signal) -> io::Result<()> {
    match kill_process(pid, signal) {
        Ok(()) | Err(Errno::SRCH) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// Parents come first. They resume last, so that none of them sees a stopped child.
struct StoppedProcesses(Vec<Pid>);

impl Drop for StoppedProcesses {
    fn drop(&mut self) {
        for pid in self.0.iter().rev() {
            let _already_gone = kill_process(*pid, Signal::CONT);
        }
    }
}

impl Process {
    /// Returns the process without its children; `None` = it does not exist.
    fn read(pid: Pid) -> Option<Self> {
        let status = fs::read(format!("/proc/{}/status", pid.as_raw_nonzero())).ok()?;
        let status = String::from_utf8_lossy(&status);
        let field = |name: &str| status.lines().find_map(|line| line.strip_prefix(name)).map(str::trim);
        let mask = |name: &str| u64::from_str_radix(field(name)?, 16).ok();
        Some(Self {
            pid,
            group: getpgid(Some(pid)).ok(),
            state: field("State:")?.chars().next()?,
            ignored: mask("SigIgn:")?,
            caught: mask("SigCgt:")?,
            children: Vec::new(),
        })
    }

    /// Stops the process and its descendants, and records them in `children`.
    fn stop(&mut self, stopped: &mut StoppedProcesses) -> io::Result<()> {
        send(self.pid, Signal::STOP)?;
        stopped.0.push(self.pid);
        let began = Instant::now();
        while let Some(current) = Self::read(self.pid) {
            *self = current;
            if matches!(self.state, 'T' | 't') || self.has_exited() || began.elapsed() > STOPPED_WITHIN {
                break;
            }
            thread::sleep(STOP_POLL);
        }
        let children = children_of(self.pid).into_iter().filter_map(Self::read);
        let children: Vec<_> = children.filter(|child| !self.has_detached(child)).collect();
        self.children = children;
        self.children.iter_mut().try_for_each(|child| child.stop(stopped))
    }

    /// Whether the child is meant to outlive this process: a job under `nohup`, or the `a` of `a & exec b`, which
    /// nothing here would reap. A shell without job control makes its background commands ignore SIGINT.
    fn has_detached(&self, child: &Self) -> bool {
        (child.ignores(Signal::HUP) && !self.ignores(Signal::HUP) && child.group != self.group)
            || (child.ignores(Signal::INT) && !self.ignores(Signal::INT) && !self.catches(Signal::CHILD))
    }

    /// Whether it handles signals like a shell that runs a foreground command, which it awaits even after SIGINT.
    fn defers_interrupt(&self) -> bool {
        self.catches(Signal::INT)
            && self.catches(Signal::CHILD)
            && !self.catches(Signal::TERM)
            && !self.children.iter().any(|child| child.ignores(Signal::INT))
    }

    fn choose_signals(&self, stage: Stage, command: Pid, signals: &mut Vec<(Pid, Signal)>) {
        let signal = match (stage, self.children.is_empty()) {
            (Stage::Interrupt, false) if self.defers_interrupt() => Some(Signal::INT),
            (Stage::CleanUp, false) if self.catches(Signal::HUP) => return,
            (Stage::Interrupt, _) | (_, false) => None,
            (Stage::Kill, true) => Some(Signal::KILL),
            // A program that handles SIGINT may only cancel its current step.
            _ if self.pid == command || self.catches(Signal::INT) || self.ignores(Signal::INT) => {
                Some(Signal::HUP)
            }
            // Bash continues its script unless the child has died of SIGINT.
            _ => Some(Signal::INT),
        };
        signals.extend(signal.map(|signal| (self.pid, signal)));
        for child in &self.children {
            child.choose_signals(stage, command, signals);
        }
    }

    const fn has_exited(&self) -> bool {
        matches!(self.state, 'Z' | 'X')
    }

    const fn ignores(&self, signal: Signal) -> bool {
        self.ignored & bit(signal) != 0
    }

    const fn catches(&self, signal: Signal) -> bool {
        self.caught & bit(signal) != 0
    }
}

const fn bit(signal: Signal) -> u64 {
    1 << (signal.as_raw() - 1)
}

/// Includes the children that have exited, but were not reaped yet.
fn children_of(pid: Pid) -> Vec<Pid> {
    let threads =
        fs::read_dir(format!("/proc/{}/task", pid.as_raw_nonzero())).into_iter().flatten().flatten();
    let lists: String =
        threads.filter_map(|thread| fs::read_to_string(thread.path().join("children")).ok()).collect();
    lists.split_whitespace().filter_map(|child| Pid::from_raw(child.parse().ok()?)).collect()
}

#[cfg(test)]
mod tests {
    use std::process::{Command, Stdio};

    use rustix::process::{getpid, set_child_subreaper};

    use super::*;

    fn descendants(pid: Pid) -> Vec<Pid> {
        children_of(pid).into_iter().flat_map(|child| descendants(child).into_iter().chain([child])).collect()
    }

    fn is_sleeper(pid: &Pid) -> bool {
        fs::read_to_string(format!("/proc/{}/comm", pid.as_raw_nonzero())).is_ok_and(|name| name == "sleep\n")
    }

    #[test]
    fn no_child_is_orphaned_and_a_script_does_not_continue() {
        // Like a container's first process, this one inherits orphans. It never reaps them, so they stay visible.
        set_child_subreaper(Some(getpid())).unwrap();
        let directory = tempfile::tempdir().unwrap();
        for (script, sleeps) in [
            ("sleep 60 | sleep 60", 2),
            ("sleep 60; : >continued", 1),
            ("for name in a b; do sleep 60; done | sleep 60", 2),
            ("sleep 60 & sleep 60 & wait", 2),
            ("(trap '' INT HUP; exec sleep 60) | sleep 60", 2),
        ] {
            // A test runner in the background ignores SIGINT, which its children would inherit.
            let mut shell = Command::new("env");
            shell
                .args(["--default-signal", "sh", "-c", script])
                .current_dir(&directory)
                .stderr(Stdio::null());
            let mut shell = shell.spawn().unwrap();
            let (pid, began) = (Pid::from_child(&shell), Instant::now());
            while descendants(pid).into_iter().filter(is_sleeper).count() < sleeps {
                assert!(began.elapsed() < Duration::from_secs(30), "{script} does not start");
                thread::sleep(POLL); // polls: the script's processes
            }
            let mut orphans = descendants(pid);
            terminate(pid).unwrap();
            shell.wait().unwrap();
            orphans.retain(|pid| Process::read(*pid).is_some());
            assert!(orphans.is_empty(), "{script}: {orphans:?}");
            assert!(!directory.path().join("continued").exists(), "{script}");
        }
    }
}

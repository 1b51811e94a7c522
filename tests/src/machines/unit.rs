//! The master or the agent of a test machine, as the systemd unit of the package runs it.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use anyhow::{Context as _, Result, ensure};
use rustix::process::{Pid, Signal, kill_process};

use super::machine::Machine;
use crate::{
    process::{log, warnings},
    wait,
};

const EXIT_TIMEOUT: Duration = Duration::from_secs(20);

/// The unit `skein-master` or `skein-agent` on one machine.
#[derive(Debug, Clone)]
pub struct SystemdUnit {
    pub machine: Machine,
    /// The name of both the unit and its binary.
    program: &'static str,
    settings: &'static str,
    name: String,
    was_killed: Arc<AtomicBool>,
}

impl Machine {
    #[must_use]
    pub fn master(&self) -> SystemdUnit {
        SystemdUnit::new(self, "skein-master", "/etc/skein/master.toml")
    }

    #[must_use]
    pub fn agent(&self) -> SystemdUnit {
        SystemdUnit::new(self, "skein-agent", "/etc/skein/agent.toml")
    }
}

impl SystemdUnit {
    fn new(machine: &Machine, program: &'static str, settings: &'static str) -> Self {
        let name = machine.name().to_owned();
        Self { machine: machine.clone(), program, settings, name, was_killed: Arc::default() }
    }

    /// Gives the master or node a name other than its machine's.
    pub fn named(mut self, name: &str) -> Result<Self> {
        self.set("name", name)?;
        name.clone_into(&mut self.name);
        Ok(self)
    }

    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the address of a master's own socket, through which root needs no login.
    #[must_use]
    pub fn socket(&self) -> String {
        let settings = self.machine.read(self.settings).unwrap_or_default();
        let name = settings.lines().find_map(|line| line.strip_prefix("name = ")).unwrap_or_default();
        format!(
            "unix:{}",
            self.machine.path(&format!("/run/skein/{}.sock", name.trim_matches('"'))).display()
        )
    }

    // --- settings, which take effect at the next start

    /// Sets a key of the settings file to a string.
    pub fn set(&self, key: &str, value: &str) -> Result<()> {
        self.configure(&format!("{key} = {value:?}"))
    }

    /// Adds lines of TOML to the settings file. They replace the lines with the same keys.
    pub fn configure(&self, lines: &str) -> Result<()> {
        let keys: Vec<_> = lines.lines().map(key_of).collect();
        self.replace_lines(self.settings, &keys, lines)
    }

    pub fn unset(&self, keys: &[&str]) -> Result<()> {
        self.replace_lines(self.settings, keys, "")
    }

    pub fn set_variable(&self, name: &str, value: &str) -> Result<()> {
        self.replace_lines(&format!("/etc/default/{}", self.program), &[name], &format!("{name}={value}"))
    }

    /// Uses the binary in this directory of the machine, such as that of another version.
    pub async fn use_binary_in(&self, directory: &str) -> Result<()> {
        let program = self.program;
        self.machine
            .run(&format!("test -x {directory}/{program}; ln -sf {directory}/{program} /usr/bin/"))
            .await?;
        Ok(())
    }

    fn replace_lines(&self, file: &str, keys: &[&str], new: &str) -> Result<()> {
        let old = if self.machine.path(file).exists() { self.machine.read(file)? } else { String::new() };
        let kept = old.lines().filter(|line| !keys.contains(&key_of(line)));
        self.machine.write(file, kept.chain(new.lines()).flat_map(|line| [line, "\n"]).collect::<String>())
    }

    // --- the process

    /// Starts the unit now and at every boot.
    pub async fn enable(&self) -> Result<()> {
        self.machine
            .run(&format!("systemctl enable --quiet --no-reload {}; sync -f /", self.program))
            .await?;
        self.start().await
    }

    /// Returns when the process has reported to systemd that it is ready. Does nothing if it already runs.
    pub async fn start(&self) -> Result<()> {
        self.systemctl("start").await.map(drop).with_context(|| self.tail())
    }

    /// Stops the unit, and checks that the process exits with code 0 on SIGTERM.
    pub async fn stop(&self) -> Result<()> {
        self.systemctl("stop").await?;
        let result = self.systemctl("show --value --property Result").await?;
        ensure!(result.trim() == "success", "{} failed on SIGTERM: {result}{}", self.name, self.tail());
        Ok(())
    }

    /// Sends SIGKILL, and returns when systemd has noticed the exit.
    pub async fn kill(&self) -> Result<()> {
        self.signal(Signal::KILL)?;
        self.was_killed.store(true, Ordering::Relaxed);
        wait::until(&format!("{} exits", self.name), EXIT_TIMEOUT, async || {
            let state = self.systemctl("show --value --property ActiveState").await;
            let state = state.map_err(|error| format!("{error:#}"))?;
            wait::expect(state.trim() == "failed", || state)
        })
        .await
    }

    pub fn pause(&self) -> Result<()> {
        self.signal(Signal::STOP)
    }

    pub fn resume(&self) -> Result<()> {
        self.signal(Signal::CONT)
    }

    /// Returns the host's pid of the process while it runs.
    #[must_use]
    pub fn pid(&self) -> Option<u32> {
        self.machine.service_pid(self.program)
    }

    #[must_use]
    pub fn is_running(&self) -> bool {
        self.pid().is_some()
    }

    fn signal(&self, signal: Signal) -> Result<()> {
        let pid = self.pid().and_then(|pid| Pid::from_raw(pid.try_into().ok()?));
        let pid = pid.with_context(|| format!("{} is not running:\n{}", self.name, self.tail()))?;
        kill_process(pid, signal).with_context(|| format!("send {signal:?} to {}", self.name))
    }

    async fn systemctl(&self, command: &str) -> Result<String> {
        self.machine.run(&format!("systemctl {command} {}", self.program)).await
    }

    // --- the log

    /// Returns the output of all starts.
    #[must_use]
    pub fn output(&self) -> String {
        self.machine.log_of(self.program)
    }

    #[must_use]
    pub fn tail(&self) -> String {
        log::tail(&self.output())
    }

    /// Returns the warnings, errors and panics in the log that contain none of `allowed`.
    #[must_use]
    pub fn complaints(&self, allowed: &[&str]) -> Vec<String> {
        let after_kill = if self.was_killed.load(Ordering::Relaxed) { warnings::TORN_WRITE } else { &[] };
        let output = self.output();
        let lines = log::unexpected_warnings(&output, &[allowed, after_kill].concat());
        lines.into_iter().map(|line| format!("{}: {line}", self.name)).collect()
    }
}

fn key_of(line: &str) -> &str {
    line.split('=').next().unwrap_or_default().trim()
}

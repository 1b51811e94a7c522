//! Runs scripts as root on another machine, through the system's `ssh`.
//!
//! Invariant: arguments reach a script as positional parameters, never as code. The user's own configuration decides
//! about host keys and authentication.

use std::{
    fmt, io,
    net::{IpAddr, Ipv4Addr},
    process::Stdio,
};

use tempfile::TempDir;
use tokio::{
    io::{AsyncBufReadExt as _, AsyncRead, BufReader, copy_buf},
    net::lookup_host,
    process::Command,
};

use crate::{
    failure::{Failure, Result},
    terminal::Terminal,
};

/// All steps share one connection, so a password or a hardware key is needed only once.
const OPTIONS: [&str; 5] =
    ["-T", "-oControlMaster=auto", "-oControlPersist=300", "-oConnectTimeout=30", "-oServerAliveInterval=20"];
const AS_ROOT: &str = r#"[ "$(id -u)" = 0 ] || set -- sudo -n "$@"; exec "$@""#;
/// Separates a script's output from what the login shell prints.
const START: &str = "skein-output-follows";
const INPUT_BUFFER: usize = 256 << 10;
/// The exit code of `ssh` itself, as opposed to that of the command.
const NOT_CONNECTED: i32 = 255;

pub struct SshHost<'a> {
    terminal: &'a Terminal,
    destination: &'a str,
    control: TempDir,
}

impl<'a> SshHost<'a> {
    pub fn new(terminal: &'a Terminal, destination: &'a str) -> Result<Self> {
        // TMPDIR can be too long for the path of a socket.
        let control = tempfile::tempdir_in("/tmp").map_err(|error| cannot_run(&error))?;
        Ok(Self { terminal, destination, control })
    }

    pub fn progress(&self, step: &str) {
        self.terminal.note(&format!("{self}: {step}"));
    }

    /// The name or address that `ssh` connects to, after applying its configuration.
    pub async fn hostname(&self) -> Result<String> {
        let output = self.ssh(&["-G"]).output().await.map_err(|error| cannot_run(&error))?;
        let settings = String::from_utf8_lossy(&output.stdout);
        let name = settings.lines().find_map(|line| line.strip_prefix("hostname "));
        name.map(str::to_owned).ok_or_else(|| self.failure("ssh -G"))
    }

    /// The IPv4 addresses of [`Self::hostname`]. Behind a jump host, it may have none here.
    pub async fn addresses(&self) -> Result<Vec<Ipv4Addr>> {
        let resolved = lookup_host((self.hostname().await?, 0)).await.into_iter().flatten();
        Ok(resolved
            .filter_map(|socket| if let IpAddr::V4(address) = socket.ip() { Some(address) } else { None })
            .collect())
    }

    /// Returns the script's standard output, and shows its standard error. `step` names it in a failure.
    pub async fn run(&self, step: &str, script: &str, arguments: &[&str]) -> Result<String> {
        self.run_with_input(step, script, arguments, &b""[..]).await
    }

    pub async fn run_with_input(
        &self,
        step: &str,
        script: &str,
        arguments: &[&str],
        input: impl AsyncRead + Unpin,
    ) -> Result<String> {
        // On RHEL, sudo does not search the directory that the tarball uses.
        let script = format!("PATH=$PATH:/usr/local/bin; echo {START}; {script}");
        let words = [&["sh", "-c", AS_ROOT, "sh", "sh", "-ec", &script, "sh"], arguments].concat();
        let command = shlex::try_join(words).map_err(|error| Failure::Usage(error.to_string()))?;
        let mut ssh = self.ssh(&OPTIONS);
        ssh.arg(command).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = ssh.spawn().map_err(|error| cannot_run(&error))?;
        let (mut stdin, stderr) =
            child.stdin.take().zip(child.stderr.take()).ok_or_else(|| self.failure(step))?;
        let send =
            async move { copy_buf(&mut BufReader::with_capacity(INPUT_BUFFER, input), &mut stdin).await };
        let show = async {
            let mut lines = BufReader::new(stderr).split(b'\n');
            while let Ok(Some(line)) = lines.next_segment().await {
                self.terminal.print_stderr(&format!("{self}: {}", String::from_utf8_lossy(&line).trim_end()));
            }
        };
        let (sent, (), output) = tokio::join!(send, show, child.wait_with_output());
        let output = output.map_err(|error| cannot_run(&error))?;
        match String::from_utf8_lossy(&output.stdout).split_once(START) {
            Some((_, text)) if output.status.success() && sent.is_ok() => Ok(text.trim().to_owned()),
            Some(_) => Err(self.failure(step)),
            None if output.status.code() == Some(NOT_CONNECTED) => Err(failed!(
                "{self}: cannot connect\n\
                 next: make ssh {self} work; set the port, key or jump host (ProxyJump) in ~/.ssh/config"
            )),
            None => Err(failed!(
                "{self}: cannot run commands as root\n\
                 next: check that ssh {self} logs you in as root, or as a user who can use sudo without a password"
            )),
        }
    }

    fn ssh(&self, options: &[&str]) -> Command {
        let mut ssh = Command::new("ssh");
        ssh.args(options).arg("-S").arg(self.control.path().join("ssh")).args(["--", self.destination]);
        ssh
    }

    fn failure(&self, step: &str) -> Failure {
        failed!("{self}: {step} failed\nnext: fix the cause shown above, and repeat this command")
    }
}

impl Drop for SshHost<'_> {
    fn drop(&mut self) {
        // If this fails, the shared connection closes once it has been idle for `ControlPersist`.
        let _ = self.ssh(&["-O", "exit"]).as_std_mut().output();
    }
}

impl fmt::Display for SshHost<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.destination)
    }
}

fn cannot_run(error: &io::Error) -> Failure {
    failed!("cannot run ssh: {error}\nnext: check that the OpenSSH client is installed")
}

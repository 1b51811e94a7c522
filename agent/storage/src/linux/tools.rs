//! Runs external commands. A command line is split at spaces; no argument contains one.

use std::collections::BTreeMap;
use std::fs::File;
use std::path::Path;
use std::process::{Child, Command, Output, Stdio};
use std::time::{Duration, Instant};
use std::{io, thread};

/// `drbd-utils` keeps the tool for DRBD 8.4 in its own directory.
const PATH: &str = "/usr/sbin:/usr/bin:/sbin:/bin:/usr/lib/drbd:/lib/drbd";
const BRIEF: Duration = Duration::from_secs(1);

#[derive(Default)]
pub struct Tools {
    lock: Option<File>,
    /// Commands that outlasted [`BRIEF`].
    blocked: BTreeMap<String, Child>,
}

impl Tools {
    pub fn lock(&mut self, path: &Path) -> io::Result<()> {
        self.lock.insert(File::options().create(true).append(true).read(true).open(path)?).lock()
    }

    pub fn run(&self, line: &str) -> io::Result<()> {
        // The command inherits the lock. An orphaned `resume-io` could otherwise run after the next helper's `InSync`.
        let stdin =
            self.lock.as_ref().map(File::try_clone).transpose()?.map_or_else(Stdio::null, Stdio::from);
        check(line, &spawn(line, stdin)?.wait_with_output()?)
    }

    /// Leaves the command running if it blocks, because only this thread can thaw the device that it waits for. Returns
    /// whether it has finished.
    pub fn run_briefly(&mut self, line: &str) -> io::Result<bool> {
        self.blocked.retain(|_, child| matches!(child.try_wait(), Ok(None)));
        if self.blocked.contains_key(line) {
            return Ok(false);
        }
        let (mut child, start) = (spawn(line, Stdio::null())?, Instant::now());
        while start.elapsed() < BRIEF {
            if child.try_wait()?.is_some() {
                return check(line, &child.wait_with_output()?).map(|()| true);
            }
            thread::sleep(Duration::from_millis(20));
        }
        self.blocked.insert(line.to_owned(), child);
        Ok(false)
    }
}

pub fn exists(program: &str) -> bool {
    PATH.split(':').any(|directory| Path::new(directory).join(program).exists())
}

fn spawn(line: &str, stdin: Stdio) -> io::Result<Child> {
    let mut words = line.split_whitespace();
    let mut command = Command::new(words.next().unwrap_or_default());
    command.args(words).env("PATH", PATH).stdin(stdin).stdout(Stdio::null()).stderr(Stdio::piped());
    command.spawn().map_err(|error| io::Error::other(format!("cannot start `{line}`: {error}")))
}

fn check(line: &str, output: &Output) -> io::Result<()> {
    if output.status.success() {
        return Ok(());
    }
    let message = String::from_utf8_lossy(&output.stderr).trim().replace('\n', "; ");
    Err(io::Error::other(format!("`{line}` failed with {}: {message}", output.status)))
}

//! The handler that the kernel starts for DRBD's events. It is the gate of rule 1, and runs without the service.

use std::os::unix::process::CommandExt;
use std::process::Command as Process;
use std::time::Duration;
use std::{io, thread};

use skein_storage_protocol::{Action, Command, Disk};

use crate::arbiter::{Arbiter, SocketArbiter};
use crate::host::Host;
use crate::linux::{DEFAULT_HANDLER, LinuxHost, RESOURCE_PREFIX};
use crate::spec;
use crate::volume::execute;

/// The exit code for "the peer is outdated". With an unknown code, such as 1, DRBD keeps I/O frozen.
const PEER_OUTDATED: u8 = 4;
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// `subject` is a resource's name or `minor-N`, depending on the event. Returns the exit code.
pub fn run(event: &str, subject: &str) -> io::Result<u8> {
    if let Some(name) = subject.strip_prefix(RESOURCE_PREFIX) {
        if event != "fence-peer" {
            return Ok(0);
        }
        let mut host = LinuxHost::new(name, &spec::read(name)?);
        go_alone(&mut host, &mut SocketArbiter { volume: name.to_owned() }, || {
            thread::sleep(RETRY_INTERVAL);
        })?;
        return Ok(PEER_OUTDATED);
    }
    let is_subject =
        |name: &String| spec::read(name).is_ok_and(|spec| subject == format!("minor-{}", spec.minor));
    if spec::names().unwrap_or_default().iter().any(is_subject) {
        return Ok(0);
    }
    // The module has one handler for all devices, including those of the machine's owner.
    Err(Process::new(DEFAULT_HANDLER).args([event, subject]).exec())
}

/// Has no timeout: without a quorum, the writes must wait.
pub(crate) fn go_alone(host: &mut impl Host, arbiter: &mut impl Arbiter, pause: impl Fn()) -> io::Result<()> {
    let mut first = None;
    loop {
        // Rule 7: the request speaks only for the attachment that lost its peer.
        let device = host.inspect()?.device.filter(|device| device.disk != Disk::Diskless);
        let device = device.filter(|device| *first.get_or_insert(device.attachment) == device.attachment);
        let device = device.ok_or_else(|| io::Error::other("the disk was detached"))?;
        match execute(Action::Propose(Command::GoAlone), host, arbiter) {
            // A promotion is not retried here: it blocks the helper, whose report a restore of the cluster needs.
            Err(error) if device.is_promoted && error.kind() != io::ErrorKind::PermissionDenied => pause(),
            result => return result,
        }
    }
}

//! Passes open TCP sessions to the next agent process.
//!
//! Each session is one message on a Unix socket, with its two sockets attached, and systemd stores the receiving end.
//! Storing the sessions themselves would not scale: systemd compares each descriptor with all others, and passes their
//! names in one environment variable.
//!
//! Invariant: a session is resumed at most once, because reading its message removes it. An agent that crashes
//! therefore closes its sessions, instead of leaving them to continue with bytes missing.

use std::{
    io::{self, IoSlice, IoSliceMut},
    mem::MaybeUninit,
    net::{SocketAddr, TcpStream},
    os::{
        fd::{AsFd as _, BorrowedFd, OwnedFd},
        unix::net::UnixDatagram,
    },
};

use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer, SendAncillaryMessage,
    SendFlags, recvmsg, sendmsg,
};
use serde::{Deserialize, Serialize};
use skein_common::InstanceId;
use skein_os::systemd::ServiceManager;

use crate::port_key::PortKey;

/// The name of the queues in systemd's store.
pub(super) const NAME: &str = "sessions";
/// More than a relay's buffers in both directions, at two bytes for each.
const LARGEST_MESSAGE: usize = 256 << 10;

/// What the kernel does not know about a session. The next release reads this, so a new field needs a default.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct SessionState {
    pub(crate) port: Option<PortKey>,
    pub(crate) client: SocketAddr,
    pub(crate) instance: InstanceId,
    pub(crate) endpoint: SocketAddr,
    /// The next byte does not start an HTTP/1.1 request.
    pub(crate) is_opaque: bool,
    /// It carries a WebSocket or an unfinished response.
    #[serde(default)]
    pub(crate) is_stream: bool,
    /// The client may expect more from the instance.
    pub(crate) is_asking: bool,
    pub(crate) hides_requests: Option<bool>,
    pub(crate) unsent: UnsentBytes,
}

/// Bytes that were read from one side, and that the other has not accepted yet.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct UnsentBytes {
    pub(crate) to_client: Vec<u8>,
    pub(crate) to_endpoint: Vec<u8>,
}

#[derive(Debug)]
pub(crate) struct SuspendedSession {
    pub(crate) state: SessionState,
    /// To the client, and to the endpoint.
    pub(crate) sockets: [TcpStream; 2],
}

#[derive(Debug, Default)]
pub(super) struct SessionQueue {
    pub(super) inherited: Vec<OwnedFd>,
    sender: Option<UnixDatagram>,
    has_failed: bool,
}

impl SessionQueue {
    /// After a failure, the remaining sessions close, so that an unresponsive systemd does not delay the exit.
    pub(super) fn push(
        &mut self,
        manager: &ServiceManager,
        state: &SessionState,
        sockets: [BorrowedFd<'_>; 2],
    ) {
        if !self.has_failed
            && let Err(error) = self.try_push(manager, state, sockets)
        {
            self.has_failed = true;
            tracing::warn!(%error, "failed to pass TCP sessions to the next agent process; closing them");
        }
    }

    fn try_push(
        &mut self,
        manager: &ServiceManager,
        state: &SessionState,
        sockets: [BorrowedFd<'_>; 2],
    ) -> io::Result<()> {
        let message = skein_msgpack::to_vec(state).map_err(io::Error::other)?;
        if self.sender.as_ref().is_some_and(|sender| send(sender, &message, sockets).is_ok()) {
            return Ok(());
        }
        // A queue is full after a few hundred messages.
        let (sender, receiver) = UnixDatagram::pair()?;
        manager.store(NAME, &[receiver.as_fd()])?;
        send(self.sender.insert(sender), &message, sockets)
    }

    /// Takes the sessions of earlier processes. They stay for the next one if this process is already passing on its own.
    pub(super) fn take(&mut self, manager: &ServiceManager) -> Vec<SuspendedSession> {
        if self.inherited.is_empty() || self.sender.is_some() {
            return Vec::new();
        }
        let (mut sessions, mut buffer) = (Vec::new(), vec![0; LARGEST_MESSAGE]);
        for queue in self.inherited.drain(..) {
            while let Ok(session) = receive(&queue, &mut buffer) {
                sessions.extend(session);
            }
        }
        // An empty queue that stays in the store is harmless.
        let _ = manager.remove(NAME);
        sessions
    }
}

fn send(queue: &UnixDatagram, message: &[u8], sockets: [BorrowedFd<'_>; 2]) -> io::Result<()> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(2))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    control.push(SendAncillaryMessage::ScmRights(&sockets));
    sendmsg(queue, &[IoSlice::new(message)], &mut control, SendFlags::DONTWAIT)?;
    Ok(())
}

/// Fails if the queue is empty. `None` = the message was unreadable, and its session is closed.
fn receive(queue: &OwnedFd, buffer: &mut [u8]) -> io::Result<Option<SuspendedSession>> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(2))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    let flags = RecvFlags::DONTWAIT | RecvFlags::CMSG_CLOEXEC;
    let length = recvmsg(queue, &mut [IoSliceMut::new(buffer)], &mut control, flags)?.bytes;
    let Some(RecvAncillaryMessage::ScmRights(sockets)) = control.drain().next() else { return Ok(None) };
    let sockets = Vec::from_iter(sockets.map(TcpStream::from)).try_into().ok();
    let state = skein_msgpack::from_slice(&buffer[..length]).ok();
    Ok(state.zip(sockets).map(|(state, sockets)| SuspendedSession { state, sockets }))
}

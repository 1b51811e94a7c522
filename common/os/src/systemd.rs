//! Notifies systemd, or another service manager that started this process and speaks its protocol.
//!
//! For units with `Type=notify`, a daemon reports when it is ready. `systemctl start` and `systemctl restart` wait for
//! this message, so an upgrade restarts one daemon at a time, and the command fails if a daemon rejects its settings. A
//! daemon can also hand over sockets that should stay open while it restarts.

#[cfg(target_os = "linux")]
use std::os::linux::net::SocketAddrExt as _;
use std::{
    env,
    error::Error,
    ffi::OsString,
    io::{self, IoSlice},
    mem::MaybeUninit,
    os::{
        fd::BorrowedFd,
        unix::{
            ffi::OsStrExt as _,
            net::{SocketAddr, UnixDatagram},
        },
    },
    time::Duration,
};

use rustix::net::{SendAncillaryBuffer, SendAncillaryMessage, SendFlags, sendmsg};

/// Linux passes at most 253 sockets per message.
const SOCKETS_MAX: usize = 250;
const WRITE_TIMEOUT: Duration = Duration::from_secs(1);

/// Does nothing when systemd did not start the process or expects no notification.
pub fn ready() {
    let Some(manager) = ServiceManager::of_process() else { return };
    if let Err(error) = manager.send("READY=1", &[]) {
        tracing::warn!(
            socket = ?manager.socket,
            error = &error as &dyn Error,
            "failed to notify systemd that this process has started"
        );
    }
}

/// How an agent's status starts while it has a session. `skein join` and `skein doctor` read it.
pub const CONNECTED: &str = "connected to the leader";

/// How an agent's status starts after a master has rejected its key. `skein init` and `skein join` read it.
pub const NOT_AUTHENTICATED: &str = "not authenticated";

/// Sets the line that `systemctl status` shows. Failures are ignored, because the log has the same information.
pub fn status(text: &str) {
    if let Some(manager) = ServiceManager::of_process() {
        // A line break would start another assignment.
        let _ = manager.send(&format!("STATUS={}", text.replace(char::is_control, " ")), &[]);
    }
}

/// Asks systemd to wait this long, from now, before it kills a process that is stopping.
pub fn extend_timeout(time: Duration) {
    if let Some(manager) = ServiceManager::of_process() {
        // On failure, the unit's own timeout applies.
        let _ = manager.send(&format!("EXTEND_TIMEOUT_USEC={}", time.as_micros()), &[]);
    }
}

/// The service manager that started this process.
#[derive(Debug, Clone)]
pub struct ServiceManager {
    /// A name that begins with `@` is in the kernel's abstract namespace, any other one is a path.
    socket: OsString,
}

impl ServiceManager {
    /// `None` = this process was not started by a service manager, or it expects no messages.
    #[must_use]
    pub fn of_process() -> Option<Self> {
        env::var_os("NOTIFY_SOCKET").map(Self::at)
    }

    /// The service manager that listens on this socket.
    pub fn at(socket: impl Into<OsString>) -> Self {
        Self { socket: socket.into() }
    }

    /// Keeps duplicates of these sockets open under this name, and passes them to the next run of the service. systemd
    /// does so for units with `FileDescriptorStoreMax=`. The name may have 255 ASCII characters, but no colon.
    ///
    /// # Errors
    /// The message cannot be sent.
    pub fn store(&self, name: &str, sockets: &[BorrowedFd<'_>]) -> io::Result<()> {
        // Otherwise systemd closes its duplicate when an error is pending on the socket.
        let message = format!("FDSTORE=1\nFDNAME={name}\nFDPOLL=0");
        sockets.chunks(SOCKETS_MAX).try_for_each(|sockets| self.send(&message, sockets))
    }

    /// Closes the duplicates that were stored under this name.
    ///
    /// # Errors
    /// The message cannot be sent.
    pub fn remove(&self, name: &str) -> io::Result<()> {
        self.send(&format!("FDSTOREREMOVE=1\nFDNAME={name}"), &[])
    }

    fn send(&self, message: &str, sockets: &[BorrowedFd<'_>]) -> io::Result<()> {
        let address = match self.socket.as_bytes().strip_prefix(b"@") {
            #[cfg(target_os = "linux")]
            Some(name) => SocketAddr::from_abstract_name(name)?,
            _ => SocketAddr::from_pathname(&self.socket)?,
        };
        let connection = UnixDatagram::unbound()?;
        // systemd reads immediately, unless the machine is overloaded or failing.
        connection.set_write_timeout(Some(WRITE_TIMEOUT))?;
        connection.connect_addr(&address)?;
        let rights = SendAncillaryMessage::ScmRights(sockets);
        let mut space = vec![MaybeUninit::uninit(); rights.size()];
        let mut control = SendAncillaryBuffer::new(&mut space);
        if !sockets.is_empty() && !control.push(rights) {
            return Err(io::Error::other("the control message buffer is too small for the sockets"));
        }
        // Rust programs ignore SIGPIPE, so this needs no MSG_NOSIGNAL.
        sendmsg(&connection, &[IoSlice::new(message.as_bytes())], &mut control, SendFlags::empty())?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::{
        io::IoSliceMut,
        net::TcpListener,
        os::fd::{AsFd as _, OwnedFd},
    };

    use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, recvmsg};

    use super::*;

    /// Returns the next message and the sockets that came with it.
    fn received(socket: &UnixDatagram) -> (String, Vec<OwnedFd>) {
        let mut buffer = [0; 128];
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(4))];
        let mut control = RecvAncillaryBuffer::new(&mut space);
        let message =
            recvmsg(socket, &mut [IoSliceMut::new(&mut buffer)], &mut control, RecvFlags::CMSG_CLOEXEC)
                .unwrap();
        let sockets = control.drain().flat_map(|message| match message {
            RecvAncillaryMessage::ScmRights(sockets) => sockets.collect::<Vec<_>>(),
            _ => Vec::new(),
        });
        let sockets = sockets.collect();
        (String::from_utf8(buffer[..message.bytes].to_vec()).unwrap(), sockets)
    }

    #[test]
    fn both_kinds_of_sockets_get_the_message() {
        let name = format!("skein-test-{}", std::process::id());
        let abstract_address = SocketAddr::from_abstract_name(&name).unwrap();
        let socket = UnixDatagram::bind_addr(&abstract_address).unwrap();
        ServiceManager::at(format!("@{name}")).send("READY=1", &[]).unwrap();
        assert_eq!(received(&socket).0, "READY=1");

        let path = env::temp_dir().join(&name);
        let socket = UnixDatagram::bind(&path).unwrap();
        let sent = ServiceManager::at(&path).send("READY=1", &[]);
        std::fs::remove_file(&path).unwrap();
        sent.unwrap();
        assert_eq!(received(&socket).0, "READY=1");
        assert!(ServiceManager::at(&path).send("READY=1", &[]).is_err(), "nobody listens");
    }

    #[test]
    fn stored_sockets_stay_open_under_their_name() {
        let name = format!("skein-test-store-{}", std::process::id());
        let socket = UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(&name).unwrap()).unwrap();
        let manager = ServiceManager::at(format!("@{name}"));
        let listeners = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
        let addresses = listeners.each_ref().map(|listener| listener.local_addr().unwrap());
        manager.store("web", &listeners.each_ref().map(|listener| listener.as_fd())).unwrap();
        drop(listeners);
        let (message, stored) = received(&socket);
        assert_eq!(message, "FDSTORE=1\nFDNAME=web\nFDPOLL=0");
        let stored: Vec<TcpListener> = stored.into_iter().map(TcpListener::from).collect();
        let still: Vec<_> = stored.iter().map(|listener| listener.local_addr().unwrap()).collect();
        assert_eq!(still, addresses);

        manager.remove("web").unwrap();
        let (message, none) = received(&socket);
        assert_eq!((message.as_str(), none.len()), ("FDSTOREREMOVE=1\nFDNAME=web", 0));
    }
}

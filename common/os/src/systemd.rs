//! Notifies systemd, or another service manager that started this process and speaks its protocol.
//!
//! For units with `Type=notify`, a daemon reports when it is ready. `systemctl start` and `systemctl restart` wait for
//! this message, so an upgrade restarts one daemon at a time, and the command fails if a daemon rejects its settings. A
//! daemon can also hand over sockets that should stay open while it restarts.

use std::{env, error::Error, fmt::Debug, io, os::fd::BorrowedFd, sync::Arc, time::Duration};

use sd_notify::{NotifyState, notify, notify_with_fds};

/// Linux passes at most 253 sockets per message.
const SOCKETS_MAX: usize = 250;

/// Does nothing when systemd did not start the process or expects no notification.
pub fn ready() {
    if let Err(error) = notify(&[NotifyState::Ready]) {
        tracing::warn!(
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
    // A line break would start another assignment.
    let _ = notify(&[NotifyState::Status(&text.replace(char::is_control, " "))]);
}

/// Asks systemd to wait this long, from now, before it kills a process that is stopping. On failure, the unit's own
/// timeout applies.
pub fn extend_timeout(time: Duration) {
    // `NotifyState::ExtendTimeoutUsec` holds only 71 minutes.
    let _ = notify(&[NotifyState::Custom(&format!("EXTEND_TIMEOUT_USEC={}", time.as_micros()))]);
}

/// Keeps sockets open while a service restarts. systemd does so for units with `FileDescriptorStoreMax=`.
pub trait DescriptorStore: Debug + Send + Sync {
    /// Keeps duplicates of these sockets open under this name, and passes them to the next run of the service. The name
    /// may have 255 ASCII characters, but no colon.
    ///
    /// # Errors
    /// The message cannot be sent.
    fn store(&self, name: &str, sockets: &[BorrowedFd<'_>]) -> io::Result<()>;

    /// Closes the duplicates that were stored under this name.
    ///
    /// # Errors
    /// The message cannot be sent.
    fn remove(&self, name: &str) -> io::Result<()>;
}

/// The store of the service manager that started this process, or a test's substitute.
#[derive(Debug, Clone)]
pub struct ServiceManager(pub Arc<dyn DescriptorStore>);

impl ServiceManager {
    /// `None` = this process was not started by a service manager, or it expects no messages.
    #[must_use]
    pub fn of_process() -> Option<Self> {
        env::var_os("NOTIFY_SOCKET").map(|_| Self(Arc::new(Systemd)))
    }
}

impl std::ops::Deref for ServiceManager {
    type Target = dyn DescriptorStore;

    fn deref(&self) -> &Self::Target {
        &*self.0
    }
}

/// The service manager at `NOTIFY_SOCKET`, which must be a path. Without that variable, it stores nothing.
#[derive(Debug)]
pub struct Systemd;

impl DescriptorStore for Systemd {
    fn store(&self, name: &str, sockets: &[BorrowedFd<'_>]) -> io::Result<()> {
        // Without `FDPOLL=0`, systemd closes its duplicate when an error is pending on the socket.
        let message = [NotifyState::FdStore, NotifyState::FdName(name), NotifyState::Custom("FDPOLL=0")];
        sockets.chunks(SOCKETS_MAX).try_for_each(|sockets| notify_with_fds(&message, sockets))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        notify(&[NotifyState::FdStoreRemove, NotifyState::FdName(name)])
    }
}

#[cfg(test)]
mod tests {
    use std::{
        io::IoSliceMut,
        mem::MaybeUninit,
        net::TcpListener,
        os::{fd::AsFd as _, unix::net::UnixDatagram},
        process::{self, Command},
    };

    use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, recvmsg};

    use super::*;

    /// Returns the next message and the number of sockets that came with it.
    fn received(socket: &UnixDatagram) -> Option<(String, usize)> {
        let mut buffer = [0; 128];
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(SOCKETS_MAX))];
        let mut control = RecvAncillaryBuffer::new(&mut space);
        let flags = RecvFlags::CMSG_CLOEXEC | RecvFlags::DONTWAIT;
        let message = recvmsg(socket, &mut [IoSliceMut::new(&mut buffer)], &mut control, flags).ok()?;
        let sockets = control.drain().map(|message| match message {
            RecvAncillaryMessage::ScmRights(sockets) => sockets.count(),
            _ => 0,
        });
        Some((String::from_utf8(buffer[..message.bytes].to_vec()).unwrap(), sockets.sum()))
    }

    /// A child process sends the messages, because a process cannot safely change its own environment.
    #[test]
    fn the_service_manager_receives_each_notification() {
        if env::var_os("SKEIN_TEST_NOTIFY").is_some() {
            let (manager, listener) =
                (ServiceManager::of_process().unwrap(), TcpListener::bind("127.0.0.1:0").unwrap());
            ready();
            status("two\nlines");
            extend_timeout(Duration::from_hours(2));
            manager.store("web", &[listener.as_fd(); 301]).unwrap();
            return manager.remove("web").unwrap();
        }
        let path = env::temp_dir().join(format!("skein-test-notify-{}", process::id()));
        let socket = UnixDatagram::bind(&path).unwrap();
        let mut child = Command::new(env::current_exe().unwrap());
        child.arg("the_service_manager_receives_each_notification");
        let output = child.env("SKEIN_TEST_NOTIFY", "1").env("NOTIFY_SOCKET", &path).output();
        std::fs::remove_file(&path).unwrap();
        let expected = [
            ("READY=1\n", 0),
            ("STATUS=two lines\n", 0),
            ("EXTEND_TIMEOUT_USEC=7200000000\n", 0),
            ("FDSTORE=1\nFDNAME=web\nFDPOLL=0\n", 250),
            ("FDSTORE=1\nFDNAME=web\nFDPOLL=0\n", 51),
            ("FDSTOREREMOVE=1\nFDNAME=web\n", 0),
        ];
        let messages: Vec<_> = std::iter::from_fn(|| received(&socket)).collect();
        assert_eq!(messages, expected.map(|(text, sockets)| (text.to_owned(), sockets)), "{output:?}");
    }
}

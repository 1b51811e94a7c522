//! Restarts the agent process as systemd does, passing on the sockets that the previous process stored, while clients
//! send requests.

use std::{
    io::{self, IoSliceMut},
    mem::MaybeUninit,
    net::Ipv4Addr,
    os::{
        fd::{AsRawFd as _, OwnedFd},
        unix::net::UnixDatagram,
    },
    path::Path,
    process::{Child, Command},
};

use rustix::{
    io::{FdFlags, fcntl_dupfd_cloexec, fcntl_setfd},
    net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, recvmsg},
    process::{Pid, Signal, kill_process},
};
use skein_agent::{
    agent::{Agent, AgentConfig},
    runtime::fake::FakeRuntime,
};
use skein_agent_balancer::ProxyConfig;
use skein_common::endpoint::Endpoint;
use skein_proto::v1::session_request;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    task::{JoinHandle, spawn_blocking},
};
use tokio_util::sync::CancellationToken;

use super::demand::{free_port, scaled_to_zero_update};
use crate::scripted::{CALM, MockMasterHandle, config, id, within};

const THREADS: usize = 2;

/// Starts a server that responds to every request with `ok`.
async fn instance() -> (u16, JoinHandle<()>) {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let port = listener.local_addr().unwrap().port();
    let serving = tokio::spawn(async move {
        loop {
            let (mut stream, _) = listener.accept().await.unwrap();
            tokio::spawn(async move {
                let mut request = Vec::new();
                while !request.ends_with(b"\r\n\r\n") {
                    request.push(stream.read_u8().await?);
                }
                stream.write_all(b"HTTP/1.1 200 OK\r\nconnection: close\r\n\r\nok").await
            });
        }
    });
    (port, serving)
}

async fn connect(port: u16) -> TcpStream {
    TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await.unwrap()
}

async fn request(mut stream: TcpStream) -> io::Result<String> {
    stream.write_all(b"GET / HTTP/1.1\r\nhost: web\r\n\r\n").await?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await?;
    Ok(answer)
}

/// Sends requests one at a time until `done` is cancelled. Returns the number of responses.
async fn send_requests_until(port: u16, done: CancellationToken) -> u64 {
    let mut answered = 0;
    while !done.is_cancelled() {
        let answer = request(connect(port).await).await.unwrap();
        assert!(answer.ends_with("\r\n\r\nok"), "{answer:?} after {answered} requests");
        answered += 1;
    }
    answered
}

/// Runs an agent until it has saved one service, with this port and instance, in its data directory.
async fn save_endpoints(master: &mut MockMasterHandle, folder: &Path, port: u16, instance: u16) {
    let proxy = Some(ProxyConfig { ingress: Ipv4Addr::LOCALHOST.into(), threads: 1 });
    let config = AgentConfig { proxy, ..config(&[master], folder) };
    let agent = Agent::start(config, FakeRuntime::new()).await.unwrap();
    let (mut session, _) = master.accept_hello().await;
    session.welcome(1, CALM).await;
    let mut update = scaled_to_zero_update(1, port);
    let host = Ipv4Addr::LOCALHOST.to_string();
    update.services[0].ports[0].endpoints =
        vec![Endpoint { instance: id(1), host, port: instance, weight: 100, place: None }];
    session.send_endpoints((&update).into()).await;
    while !matches!(session.next().await, Some(session_request::Message::EndpointsApplied(_))) {}
    agent.stop().await;
}

/// A running agent.
struct AgentChildProcess(Child);

impl AgentChildProcess {
    fn stop(mut self) {
        kill_process(Pid::from_child(&self.0), Signal::TERM).unwrap();
        assert!(self.0.wait().unwrap().success());
    }
}

impl Drop for AgentChildProcess {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// A mock of systemd.
struct MockSystemd {
    socket: UnixDatagram,
    stored: Vec<(String, OwnedFd)>,
}

impl MockSystemd {
    fn start(folder: &Path) -> Self {
        let socket = UnixDatagram::bind(folder.join("notify")).unwrap();
        socket.set_read_timeout(Some(CALM)).unwrap();
        Self { socket, stored: Vec::new() }
    }

    /// Starts an agent and passes it the stored sockets, as file descriptors 3 and up.
    fn start_agent(&self, master: &MockMasterHandle, folder: &Path) -> AgentChildProcess {
        let sockets = self.stored.iter().zip(3..);
        let moves = sockets.map(|((_, socket), number)| {
            let from = socket.as_raw_fd();
            format!("exec {number}<&{from} {from}<&-; ")
        });
        let script = format!("{}export LISTEN_PID=$$; exec \"$0\" \"$@\"", moves.collect::<String>());
        let names: Vec<&str> = self.stored.iter().map(|(name, _)| name.as_str()).collect();
        let mut command = Command::new("bash");
        command
            .args(["-c", &script, env!("CARGO_BIN_EXE_skein-agent"), "run", "--name", "n1"])
            .args(["--masters", &master.address, "--advertise-address", "127.0.0.1"])
            .args(["--ingress-address", "127.0.0.1", "--dns-address", "off"])
            .args(["--proxy-threads", &THREADS.to_string()])
            .arg("--data-dir")
            .arg(folder)
            .arg("--secrets-dir")
            .arg(folder.join("secrets"))
            .arg("--docker-host")
            .arg(format!("unix://{}", folder.join("no-docker.sock").display()))
            .env("NOTIFY_SOCKET", folder.join("notify"))
            .env("LISTEN_FDS", names.len().to_string())
            .env("LISTEN_FDNAMES", names.join(":"));
        AgentChildProcess(command.spawn().unwrap())
    }

    /// Reads an agent's notifications until it is ready and has stored this many sockets.
    fn follow(mut self, sockets: usize) -> Self {
        let (mut buffer, mut is_ready) = ([0; 256], false);
        while !is_ready || self.stored.len() < sockets {
            let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(16))];
            let mut control = RecvAncillaryBuffer::new(&mut space);
            let mut text = [IoSliceMut::new(&mut buffer)];
            let message = recvmsg(&self.socket, &mut text, &mut control, RecvFlags::CMSG_CLOEXEC).unwrap();
            let text = str::from_utf8(&buffer[..message.bytes]).unwrap();
            is_ready |= text == "READY=1\n";
            let name = text.lines().find_map(|line| line.strip_prefix("FDNAME=")).unwrap_or_default();
            for message in control.drain() {
                let RecvAncillaryMessage::ScmRights(passed) = message else { continue };
                for socket in passed {
                    // Make the socket inheritable, with a descriptor number above any that the child uses.
                    let socket = fcntl_dupfd_cloexec(socket, 200).unwrap();
                    fcntl_setfd(&socket, FdFlags::empty()).unwrap();
                    self.stored.push((name.to_owned(), socket));
                }
            }
        }
        self
    }
}

#[tokio::test]
async fn no_connection_is_refused_while_the_agent_restarts() {
    let (mut master, folder) = (MockMasterHandle::start().await, tempfile::tempdir().unwrap());
    let (port, (instance, serving)) = (free_port(), instance().await);
    save_endpoints(&mut master, folder.path(), port, instance).await;

    let (mut manager, done) = (MockSystemd::start(folder.path()), CancellationToken::new());
    let mut agent = manager.start_agent(&master, folder.path());
    manager = spawn_blocking(|| manager.follow(THREADS)).await.unwrap();
    let visitors: Vec<_> = (0..4).map(|_| tokio::spawn(send_requests_until(port, done.clone()))).collect();
    for _ in 0..3 {
        request(connect(port).await).await.unwrap();
        spawn_blocking(|| agent.stop()).await.unwrap();
        // No agent is running, so the connection waits in the backlog.
        let waiting = connect(port).await;
        agent = manager.start_agent(&master, folder.path());
        manager = spawn_blocking(|| manager.follow(THREADS)).await.unwrap();
        assert!(within("the answer", request(waiting)).await.unwrap().ends_with("ok"));
    }
    done.cancel();
    for visitor in visitors {
        assert!(within("the last answer", visitor).await.unwrap() > 3);
    }
    let name = format!("balancer-tcp-127.0.0.1_{port}");
    assert!(manager.stored.iter().all(|(known, _)| *known == name) && manager.stored.len() == THREADS);
    spawn_blocking(|| agent.stop()).await.unwrap();
    serving.abort();
}

//! A proxy in front of a master's cluster port that tests can close.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
    sync::{mpsc, watch},
    task::JoinHandle,
    time::{Instant, sleep_until},
};
use tokio_util::io::InspectReader;

use super::harness::retry_until_some;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LinkState {
    Open,
    /// Connections are closed, and new ones refused.
    Shut,
    /// Connections stay open, but no data passes.
    Stuck,
    /// Data arrives after [`ONE_WAY`], as from another continent.
    Distant,
}

pub const ONE_WAY: Duration = Duration::from_millis(100);

/// What a master has received through its open gate.
#[derive(Debug, Clone, Copy, Default)]
pub struct Received {
    /// Each wakes the master. There are at most as many as the senders' writes to their sockets.
    pub reads: u64,
    pub bytes: u64,
}

/// Only incoming connections of the master pass through the gate. Its own calls are not affected.
pub struct FaultProxy {
    outside: SocketAddr,
    inside: SocketAddr,
    link_state: watch::Sender<LinkState>,
    accepting: Option<JoinHandle<()>>,
    pub received: Arc<Mutex<Received>>,
}

impl FaultProxy {
    /// Forwards connections from `outside` to `inside`.
    pub fn new(outside: TcpListener, inside: SocketAddr) -> Self {
        let (link_state, seen) = watch::channel(LinkState::Open);
        let address = outside.local_addr().unwrap();
        let received = Arc::default();
        let accepting = Some(tokio::spawn(accept(outside, inside, seen, Arc::clone(&received))));
        Self { outside: address, inside, link_state, accepting, received }
    }

    pub async fn set(&mut self, link_state: LinkState) {
        self.link_state.send_replace(link_state);
        if link_state == LinkState::Shut {
            if let Some(accepting) = self.accepting.take() {
                accepting.abort();
                let _ = accepting.await;
            }
        } else if self.accepting.is_none() {
            let listener =
                retry_until_some("the port is free", async || TcpListener::bind(self.outside).await.ok())
                    .await;
            self.accepting = Some(tokio::spawn(accept(
                listener,
                self.inside,
                self.link_state.subscribe(),
                self.received.clone(),
            )));
        }
    }
}

async fn accept(
    outside: TcpListener,
    inside: SocketAddr,
    link_state: watch::Receiver<LinkState>,
    received: Arc<Mutex<Received>>,
) {
    while let Ok((caller, _)) = outside.accept().await {
        tokio::spawn(pass(caller, inside, link_state.clone(), received.clone()));
    }
}

async fn pass(
    mut caller: TcpStream,
    inside: SocketAddr,
    mut link_state: watch::Receiver<LinkState>,
    received: Arc<Mutex<Received>>,
) {
    let began = *link_state.borrow();
    if matches!(began, LinkState::Open | LinkState::Distant) {
        let Ok(mut master) = TcpStream::connect(inside).await else { return };
        let _ = (caller.set_nodelay(true), master.set_nodelay(true));
        let copy = async {
            if began == LinkState::Open {
                let (from, to) = caller.split();
                let count = |bytes: &[u8]| {
                    let mut received = received.lock();
                    received.reads += 1;
                    received.bytes += bytes.len() as u64;
                };
                let mut caller = tokio::io::join(InspectReader::new(from, count), to);
                let _ = tokio::io::copy_bidirectional(&mut caller, &mut master).await;
                return;
            }
            let ((from_caller, to_caller), (from_master, to_master)) = (caller.split(), master.split());
            tokio::select! {
                () = carry(from_caller, to_master) => {}
                () = carry(from_master, to_caller) => {}
            }
        };
        tokio::select! {
            () = copy => return,
            _ = link_state.wait_for(|link_state| *link_state != began) => {}
        }
    }
    // Both connections stay open, and no data passes.
    let _ = link_state.wait_for(|link_state| *link_state != LinkState::Stuck).await;
}

/// Copies data with added latency, without limiting throughput.
async fn carry(mut from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin) {
    let (sender, mut on_the_way) = mpsc::unbounded_channel();
    let leave = async move {
        let mut buffer = vec![0; 1 << 16];
        while let Ok(length @ 1..) = from.read(&mut buffer).await {
            let _ = sender.send((Instant::now() + ONE_WAY, buffer[..length].to_vec()));
        }
    };
    let arrive = async {
        while let Some((at, bytes)) = on_the_way.recv().await {
            sleep_until(at).await;
            if to.write_all(&bytes).await.is_err() {
                return;
            }
        }
    };
    tokio::join!(leave, arrive);
}

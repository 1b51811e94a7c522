//! Watches the few machines that the leader selects, and finds out when one stops responding.
//!
//! A probe connects to a closed port outside the tunnel. The kernel rejects it, so the response does not depend on the
//! other agent, on Docker or on wireguard-go. Watching continues without a session, because the machine that dies may
//! be the leader's.
//!
//! Invariant: a machine is reported only if it has responded before, so a firewall that drops probes is no evidence.
//! Silence is counted in probes, not in time, so a pause of this process is no evidence either.
//!
//! See `liveness` in `skein-master-planner` for the verdict.

use std::{
    collections::BTreeMap,
    future::pending,
    io::{self, ErrorKind},
    mem,
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use parking_lot::Mutex;
use skein_proto::v1::PeerProbe;
use tokio::{
    net::{TcpStream, lookup_host},
    sync::Notify,
    time::{sleep, timeout},
};
use tokio_util::task::AbortOnDropHandle;

const MAX_MACHINES: usize = 8;
/// The pause after a response.
const PROBE_EVERY: Duration = Duration::from_millis(500);
/// The interval between probes while there is no response.
const RETRY_EVERY: Duration = Duration::from_millis(100);
/// Consecutive probes without a response after which a machine is reported.
const REPORT_AFTER: u32 = 25;
/// Further probes after which the report is withdrawn. A node that is not down by then has a new firewall or address.
const REPORT_FOR: u32 = 75;
/// Probes without a response after which the agent leaves its leader. A mistake costs only a new session.
const LEAVE_AFTER: u32 = 15;
/// The interval between probes of a machine that is not known to respond.
const FIRST_CONTACT_EVERY: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub(crate) struct MachineWatch {
    /// By node ID.
    machines: Mutex<BTreeMap<String, WatchedMachine>>,
    changed: Arc<Notify>,
}

#[derive(Debug)]
struct WatchedMachine {
    target: PeerProbe,
    is_silent: Arc<AtomicBool>,
    _task: AbortOnDropHandle<()>,
}

impl MachineWatch {
    /// Replaces the watched machines, and keeps what is known about those that stay.
    pub(crate) fn set(&self, targets: Vec<PeerProbe>) {
        let mut machines = self.machines.lock();
        let mut before = mem::take(&mut *machines);
        for target in targets.into_iter().take(MAX_MACHINES) {
            let known = before.remove(&target.node_id).filter(|known| known.target == target);
            machines.insert(target.node_id.clone(), known.unwrap_or_else(|| self.start(target)));
        }
    }

    /// The IDs of the nodes whose machines have stopped responding.
    pub(crate) fn silent(&self) -> Vec<String> {
        let machines = self.machines.lock();
        machines
            .iter()
            .filter(|(_, machine)| machine.is_silent.load(Relaxed))
            .map(|(id, _)| id.clone())
            .collect()
    }

    /// Waits until a machine stops or resumes responding. Cancel-safe.
    pub(crate) async fn changed(&self) {
        self.changed.notified().await;
    }

    /// Completes when the machine of the leader at `address` is dead. `heard` signals each message from the leader,
    /// which sends at least one per `interval`.
    pub(crate) async fn leader_died(&self, address: &str, heard: &Notify, interval: Duration) {
        let port = loop {
            heard.notified().await;
            if let Some(machine) = self.machines.lock().values().next() {
                break machine.target.port;
            }
        };
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
        let Some(address) = resolve(host, port).await else { return pending().await };
        watch_leader(move || probe(address), heard, interval).await;
    }

    fn start(&self, target: PeerProbe) -> WatchedMachine {
        let is_silent = Arc::new(AtomicBool::new(false));
        let (flag, changed, peer) = (Arc::clone(&is_silent), Arc::clone(&self.changed), target.clone());
        let report = move |silent: bool| {
            flag.store(silent, Relaxed);
            changed.notify_one();
        };
        let task = tokio::spawn(async move {
            loop {
                let next_attempt = sleep(FIRST_CONTACT_EVERY);
                if let Some(address) = resolve(&peer.address, peer.port).await {
                    watch(move || probe(address), &report).await;
                }
                next_attempt.await;
            }
        });
        WatchedMachine { target, is_silent, _task: AbortOnDropHandle::new(task) }
    }
}

async fn resolve(host: &str, port: u32) -> Option<SocketAddr> {
    let host = (host.trim_matches(['[', ']']), u16::try_from(port).ok()?);
    // IPv4 addresses sort first.
    lookup_host(host).await.ok()?.min()
}

/// Completes when the machine responds. An error, such as too many open files, says nothing about that machine.
async fn probe(address: SocketAddr) -> io::Result<()> {
    let Err(error) = TcpStream::connect(address).await else { return Ok(()) };
    match error.kind() {
        ErrorKind::ConnectionRefused => Ok(()),
        ErrorKind::HostUnreachable | ErrorKind::TimedOut => pending().await,
        _ => Err(error),
    }
}

/// Reports whether the machine is silent, for as long as probes are known to work.
async fn watch<F: Future<Output = io::Result<()>>>(probe: impl Fn() -> F, report: impl Fn(bool)) {
    let mut outcome = timeout(FIRST_CONTACT_EVERY, probe()).await.ok();
    while matches!(outcome, Some(Ok(()))) {
        sleep(PROBE_EVERY).await;
        outcome = first_outcome(&probe, REPORT_AFTER).await;
        if outcome.is_none() {
            report(true);
            outcome = first_outcome(&probe, REPORT_FOR).await;
            report(false);
        }
    }
}

/// All agents watch the same leader, so after the first response they probe it only while a message is overdue.
async fn watch_leader<F: Future<Output = io::Result<()>>>(
    probe: impl Fn() -> F,
    heard: &Notify,
    interval: Duration,
) {
    if probe().await.is_err() {
        return pending().await;
    }
    loop {
        let probe_when_overdue = async {
            sleep(interval + RETRY_EVERY).await;
            first_outcome(&probe, LEAVE_AFTER).await
        };
        tokio::select! {
            biased;
            () = heard.notified() => {}
            outcome = probe_when_overdue => if outcome.is_none() {
                return;
            },
        }
    }
}

/// Sends up to `count` probes. Earlier ones stay open, so that a slow response counts.
async fn first_outcome<F: Future>(probe: &impl Fn() -> F, count: u32) -> Option<F::Output> {
    let mut open = FuturesUnordered::new();
    for _ in 0..count {
        open.push(probe());
        if let Ok(outcome) = timeout(RETRY_EVERY, open.next()).await {
            return outcome;
        }
    }
    None
}

#[cfg(test)]
mod tests;

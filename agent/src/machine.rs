//! Takes the node into and out of traffic as its machine boots, leaves, reboots and shuts down.
//!
//! Invariant: every wait is bounded, and none requires a master. Once a node has joined, its readiness depends neither
//! on the masters nor on the health of a service, because one fault would otherwise withdraw all nodes.
//!
//! See `machine` and `shutdown` in `agent/core` for the decisions.

mod readiness;
mod saved;
mod shutdown;

use std::{
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use skein_agent_balancer::{Admission, BalancerHandle, SocketStore};
use skein_agent_core::machine::{MachineAction, MachineState};
use skein_agent_network::NetworkHandle;
use skein_common::{
    NodeId,
    node::maintenance::{MachineOrders, MachineStatus},
};
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};
use tokio_util::sync::CancellationToken;

pub(crate) use self::saved::{SavedMachine, StartKind};
use crate::{
    host::{
        clock::Clock,
        system::{self, RebootPermit},
    },
    network::node_checks::NodeChecks,
    worker::WorkerHandle,
};

const POLL_EVERY: Duration = Duration::from_millis(100);
const CHECK_SYSTEM_EVERY: Duration = Duration::from_secs(5);
/// How long a booted node waits for current endpoints, and then for a peer, before it serves with what it has.
const WARM_UP_LIMIT: Duration = Duration::from_secs(10);

/// The settings of an agent that is responsible for its machine.
#[derive(Debug, Clone, Copy)]
pub struct MachineConfig {
    /// Where `/ready` is served.
    pub health: Option<SocketAddr>,
    pub allow_reboot: bool,
}

/// The parts of the agent that carry traffic.
#[derive(Debug)]
pub(crate) struct MachineParts {
    pub(crate) node: NodeId,
    pub(crate) worker: WorkerHandle,
    pub(crate) checks: NodeChecks,
    pub(crate) balancer: Option<BalancerHandle>,
    pub(crate) network: Option<NetworkHandle>,
    /// Whether the container engine is responsive.
    pub(crate) engine: watch::Receiver<bool>,
}

#[derive(Debug)]
pub(crate) struct Machine {
    parts: MachineParts,
    health: Option<SocketAddr>,
    permit: Option<RebootPermit>,
    state: watch::Sender<MachineState>,
    is_warm: AtomicBool,
    /// The number of heartbeat responses so far.
    responses: AtomicUsize,
}

impl Machine {
    pub(crate) fn new(config: MachineConfig, saved: &SavedMachine, parts: MachineParts) -> Arc<Self> {
        let permit = RebootPermit::of_process(config.allow_reboot);
        let reboot_error = permit.err().unwrap_or_default().to_owned();
        let mut facts = MachineStatus { boot: saved.boot.clone(), reboot_error, ..MachineStatus::default() };
        check_system(&mut facts);
        let state = watch::Sender::new(MachineState::new(facts, saved.orders(), config.health.is_some()));
        let is_warm = AtomicBool::new(saved.start == StartKind::Restart);
        let machine = Self {
            parts,
            health: config.health,
            permit: permit.ok(),
            state,
            is_warm,
            responses: AtomicUsize::new(0),
        };
        if saved.start == StartKind::Boot {
            // Requests would fail until the tunnel is up, and the saved endpoints may have moved.
            machine.admit(Admission::Hold);
        }
        Arc::new(machine)
    }

    pub(crate) fn watch(&self) -> watch::Receiver<MachineState> {
        self.state.subscribe()
    }

    pub(crate) fn receive(&self, orders: MachineOrders) {
        self.responses.fetch_add(1, Relaxed);
        self.update(|state| state.receive(orders));
    }

    /// A removed node loses its tunnel and its endpoint updates, so it stays out of traffic until it has rejoined.
    pub(crate) fn note_removal(&self) {
        let leave_delay = self.state.borrow().orders().leave_delay;
        self.receive(MachineOrders {
            leaving_since: Some(skein_os::clock::now()),
            leave_delay,
            reboot_from: None,
        });
    }

    pub(crate) async fn run(
        self: Arc<Self>,
        saved: SavedMachine,
        sockets: SocketStore,
        stop: CancellationToken,
    ) {
        let machine = Arc::clone(&self);
        let serving =
            readiness::serve(self.health, Arc::new(move || machine.problem()), sockets, stop.clone());
        let starting = async {
            self.warm_up(saved.start).await;
            saved.keep_current(self.watch()).await;
        };
        stop.run_until_cancelled(async { tokio::join!(serving, starting, self.follow_orders()) }).await;
    }

    /// Why the node is not ready.
    fn problem(&self) -> Option<String> {
        let disabled = self.parts.balancer.is_none().then_some("the node's load balancer is disabled");
        let starting = (!self.is_warm.load(Relaxed)).then_some("the node is starting");
        let broken = || self.parts.checks.reason_to_avoid(self.parts.node);
        self.state.borrow().departure().or(disabled).or(starting).map(str::to_owned).or_else(broken)
    }

    async fn warm_up(&self, start: StartKind) {
        let MachineParts { node, balancer, network, .. } = &self.parts;
        let has_endpoints = until(|| balancer.as_ref().is_none_or(|one| one.applied().generation > 0));
        match start {
            StartKind::Restart => return,
            StartKind::First => has_endpoints.await,
            StartKind::Boot => drop(timeout(WARM_UP_LIMIT, has_endpoints).await),
        }
        let connecting = async {
            while let Some(network) = network
                && !network.is_connected(*node).await
            {
                sleep(POLL_EVERY).await;
            }
        };
        let _ = timeout(WARM_UP_LIMIT, connecting).await;
        if start == StartKind::Boot {
            self.admit(Admission::Accept);
        }
        self.is_warm.store(true, Relaxed);
    }

    async fn follow_orders(&self) {
        let (clock, mut changes) = (Clock::start(), self.watch());
        loop {
            let mut action = None;
            self.update(|state| {
                check_system(&mut state.facts);
                action = state.step(clock.now(), || self.has_open_requests());
            });
            match (action, self.permit) {
                (Some(MachineAction::AskClientsToReconnect), _) if self.is_warm.load(Relaxed) => {
                    self.admit(Admission::Accept);
                }
                (Some(MachineAction::Reboot), Some(permit)) => {
                    tracing::info!("rebooting the machine, as the masters have ordered");
                    if let Err(error) = permit.reboot().await {
                        tracing::warn!(error, "failed to reboot the machine");
                        self.update(|state| state.reboot_failed(error));
                    }
                }
                _ => {}
            }
            let pause = if changes.borrow().is_waiting() { POLL_EVERY } else { CHECK_SYSTEM_EVERY };
            let _ = timeout(pause, changes.changed()).await;
        }
    }

    fn update(&self, change: impl FnOnce(&mut MachineState)) {
        self.state.send_if_modified(|state| {
            let before = state.clone();
            change(state);
            *state != before
        });
    }

    fn admit(&self, admission: Admission) {
        if let Some(balancer) = &self.parts.balancer {
            balancer.admit(admission);
        }
    }

    fn has_open_requests(&self) -> bool {
        self.parts.balancer.as_ref().is_some_and(BalancerHandle::has_open_requests)
    }
}

/// The files are in memory, so this does not block.
fn check_system(facts: &mut MachineStatus) {
    (facts.reboot_required, facts.has_master) = (system::requires_reboot(), system::runs_master());
}

async fn until(is_true: impl Fn() -> bool) {
    while !is_true() {
        sleep(POLL_EVERY).await;
    }
}

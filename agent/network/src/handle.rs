//! Runs the controller in the background, and connects it to the rest of the agent.
//!
//! Invariant: a session never waits for the kernel. Updates that arrive during a step are applied together in the next.

use std::{collections::BTreeSet, net::Ipv4Addr, sync::Arc, time::Duration};

use parking_lot::Mutex;
use skein_common::{
    InstanceId, NodeId,
    routed::{NetworkSettings, NetworkStatus, NetworkUpdate, NetworkView},
};
use tokio::{
    sync::{Notify, watch},
    time,
};
use tokio_util::sync::CancellationToken;

use crate::{
    controller::NetworkController, host_ports::HostPorts, peers, plan::LocalFacts, probe::ContainerProbe,
    step_thread::StepThread,
};

const REPAIR_EVERY: Duration = Duration::from_millis(500);
/// In host-ports mode, a step only checks whether the node could be switched.
const IDLE_EVERY: Duration = Duration::from_secs(10);
const ADMIT_WITHIN: Duration = Duration::from_secs(10);

/// The state of the data path after a step.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NetworkProgress {
    pub is_running: bool,
    /// The number of updates that have been processed.
    pub processed: u64,
    /// Stopping instances that still have connections on the kernel path.
    pub draining: BTreeSet<InstanceId>,
}

#[derive(Debug, Default)]
struct Inbox {
    updates: Vec<NetworkUpdate>,
    received: u64,
    routing_digest: Vec<u8>,
}

#[derive(Debug)]
struct Shared {
    inbox: Mutex<Inbox>,
    arrived: Notify,
    probe: ContainerProbe,
    status: Mutex<NetworkStatus>,
    tunnel: Mutex<Option<&'static str>>,
    client_address_error: Mutex<Option<String>>,
    view: watch::Sender<Arc<NetworkView>>,
    progress: watch::Sender<NetworkProgress>,
}

/// Cheap to clone.
#[derive(Debug, Clone)]
pub struct NetworkHandle(Arc<Shared>);

impl NetworkHandle {
    /// Queues an update, and returns its number.
    pub fn apply(&self, update: NetworkUpdate) -> u64 {
        let mut inbox = self.0.inbox.lock();
        inbox.routing_digest.clear();
        if update == NetworkUpdate::default() {
            return inbox.received;
        }
        if update.complete {
            inbox.updates.clear();
        }
        inbox.updates.push(update);
        inbox.received += 1;
        self.0.arrived.notify_one();
        inbox.received
    }

    /// The leader's digest of this node's view and endpoints. Empty unless it was set after the last update.
    #[must_use]
    pub fn routing_digest(&self) -> Vec<u8> {
        self.0.inbox.lock().routing_digest.clone()
    }

    pub fn set_routing_digest(&self, digest: &[u8]) {
        digest.clone_into(&mut self.0.inbox.lock().routing_digest);
    }

    /// What carries the traffic to other nodes; `None` = there is no tunnel.
    #[must_use]
    pub fn tunnel_implementation(&self) -> Option<&'static str> {
        *self.0.tunnel.lock()
    }

    /// Why containers see this node instead of their clients.
    #[must_use]
    pub fn client_address_error(&self) -> Option<String> {
        self.0.client_address_error.lock().clone()
    }

    /// Holds the checkpoint's view at first, and each later view once it is in the kernel.
    #[must_use]
    pub fn view(&self) -> watch::Receiver<Arc<NetworkView>> {
        self.0.view.subscribe()
    }

    #[must_use]
    pub fn progress(&self) -> watch::Receiver<NetworkProgress> {
        self.0.progress.subscribe()
    }

    #[must_use]
    pub fn status(&self) -> NetworkStatus {
        self.0.status.lock().clone()
    }

    #[must_use]
    pub fn probe(&self) -> &ContainerProbe {
        &self.0.probe
    }

    /// Whether the kernel has applied all updates so far, and the tunnel works. Always true with host ports.
    pub async fn is_connected(&self, node: NodeId) -> bool {
        let (progress, view) = (self.0.progress.borrow().clone(), Arc::clone(&self.0.view.borrow()));
        let is_current = progress.processed == self.0.inbox.lock().received;
        is_current
            && (view.settings.is_none() || (progress.is_running && peers::reaches_any(node, &view).await))
    }

    /// Waits until the kernel has the rules for this instance, so that its container may be created.
    ///
    /// # Errors
    /// Why it does not have them after ten seconds.
    pub async fn admit(&self, instance: InstanceId, address: Ipv4Addr) -> Result<NetworkSettings, String> {
        let admitted = async {
            self.progress().wait_for(|progress| progress.is_running).await.ok()?;
            self.view().wait_for(|view| view.admits(instance, address)).await.ok()?.settings.clone()
        };
        time::timeout(ADMIT_WITHIN, admitted).await.ok().flatten().ok_or_else(|| match self.status().error {
            error if error.is_empty() => format!("waiting for a master to confirm the address {address}"),
            error => error,
        })
    }
}

/// Spawn [`NetworkTask::run`].
#[derive(Debug)]
pub struct NetworkTask {
    controller: Box<NetworkController>,
    shared: Arc<Shared>,
}

impl NetworkTask {
    #[must_use]
    pub fn new(controller: NetworkController) -> (Self, NetworkHandle) {
        let shared = Arc::new(Shared {
            inbox: Mutex::default(),
            arrived: Notify::new(),
            probe: ContainerProbe::default(),
            tunnel: Mutex::default(),
            client_address_error: Mutex::default(),
            view: watch::Sender::new(Arc::clone(&controller.published)),
            progress: watch::Sender::default(),
            status: Mutex::new(controller.status()),
        });
        (Self { controller: Box::new(controller), shared: Arc::clone(&shared) }, NetworkHandle(shared))
    }

    /// Runs until `stop` is canceled or a step panics. The kernel's state remains.
    pub async fn run(
        self,
        host_ports: watch::Receiver<HostPorts>,
        has_leader: impl Fn() -> bool,
        stop: CancellationToken,
    ) {
        let facts = watch::Sender::new(self.controller.facts.clone());
        let (view, node) = (self.shared.view.subscribe(), self.controller.node);
        let shared = Arc::clone(&self.shared);
        tokio::select! {
            () = self.steps(host_ports, facts.subscribe(), stop) => {}
            () = peers::resolve_hosts(view.clone(), &facts) => {}
            () = peers::probe_backends(node, view, has_leader, &shared.probe, &facts) => {}
        }
    }

    async fn steps(
        self,
        mut host_ports: watch::Receiver<HostPorts>,
        mut peers: watch::Receiver<LocalFacts>,
        stop: CancellationToken,
    ) {
        let Self { mut controller, shared } = self;
        let thread = StepThread::start();
        // The first step adopts the checkpoint's state, so that an update can remove it.
        let (mut updates, mut received) = (Vec::new(), 0);
        loop {
            let facts = LocalFacts {
                host_ports: host_ports.borrow_and_update().clone(),
                ..peers.borrow_and_update().clone()
            };
            let step = thread.run(move || {
                controller.step(updates, facts);
                controller
            });
            let Some(stepped) = step.await else { return };
            controller = stepped;
            if !Arc::ptr_eq(&shared.view.borrow(), &controller.published) {
                shared.view.send_replace(Arc::clone(&controller.published));
            }
            *shared.status.lock() = controller.status();
            *shared.client_address_error.lock() = controller.client_address_error();
            *shared.tunnel.lock() = controller.tunnel_implementation();
            let progress = NetworkProgress {
                is_running: controller.is_running(),
                processed: received,
                draining: controller.draining(),
            };
            shared.progress.send_if_modified(|known| peers::replace(known, progress));
            tokio::select! {
                biased;
                () = stop.cancelled() => return thread.run(move || controller.save()).await.unwrap_or_default(),
                () = shared.arrived.notified() => {}
                Ok(()) = host_ports.changed() => {}
                Ok(()) = peers.changed() => {}
                () = time::sleep(if controller.is_idle() { IDLE_EVERY } else { REPAIR_EVERY }) => {}
            }
            let mut inbox = shared.inbox.lock();
            (updates, received) = (std::mem::take(&mut inbox.updates), inbox.received);
        }
    }
}

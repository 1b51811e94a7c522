//! Backs up, restores and copies volumes. The leader assigns tasks to agents, stops replicas when necessary, and
//! records the results. Only agents read and write the repository.
//!
//! Invariant: at most one backup or restore runs per replica at a time. Old backups are deleted only while nothing else
//! is using the repository. A leader's unfinished work can be derived from the state, so the next leader resumes it.

mod agent_task;
mod backup;
mod copy;
mod node_loss;
mod repository;
mod restore;
pub mod schedule;

use std::{
    collections::{BTreeMap, btree_map::Entry},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use skein_common::{
    InstanceId, NodeId, ServiceId,
    instance::{Instance, Slot},
};
use skein_master_consensus::store::Store;
use skein_master_state::{
    ClusterState, Command, CommandKind,
    command::Actor,
    state::Service,
    volume_backups::{VolumeChange, VolumeCommand},
};
use skein_proto::v1;
use tokio::{
    sync::RwLock,
    time::{Instant, timeout},
};

pub use self::{
    agent_task::{OnProgress, VolumeStreams},
    copy::CopyOrder,
    restore::RestoreOrder,
};
use crate::security::Security;
pub use crate::status::VolumeError;

/// Maximum length of a recorded error message.
const MAX_REASON: usize = 1024;

/// One replica of a service.
#[derive(Debug, Clone)]
pub struct Replica {
    pub service: Arc<Service>,
    pub slot: Slot,
    /// The display name, such as `db.1`.
    pub name: String,
}

impl Replica {
    #[must_use]
    pub fn new(state: &ClusterState, service: &Arc<Service>, slot: Slot) -> Self {
        Self { service: service.clone(), slot, name: state.slot_name(service, slot) }
    }

    fn key(&self) -> (ServiceId, Slot) {
        (self.service.id, self.slot)
    }

    /// The slot number that identifies it in backups; 0 for a global service.
    #[must_use]
    pub const fn number(&self) -> u32 {
        match self.slot {
            Slot::Number(number) => number,
            Slot::Node(_) => 0,
        }
    }

    /// Its instance that is meant to run, if it has a node.
    fn instance(&self, state: &ClusterState) -> Option<Arc<Instance>> {
        let live = state.instances_in(self.service.id, self.slot).filter(|one| one.is_live());
        live.filter(|one| one.node.is_some())
            .max_by_key(|one| (one.is_ready(), one.created_revision))
            .cloned()
    }

    /// Whether commands can run in its container.
    #[must_use]
    pub fn is_ready(&self, state: &ClusterState) -> bool {
        self.instance(state).is_some_and(|instance| instance.is_ready())
    }

    /// The node that has its volumes.
    #[must_use]
    pub fn node(&self, state: &ClusterState) -> Option<NodeId> {
        match self.slot {
            Slot::Node(node) => Some(node),
            Slot::Number(_) => {
                let running = self.instance(state).and_then(|instance| instance.node);
                running.or_else(|| state.home(self.service.id, self.slot))
            }
        }
    }

    fn not_ready(&self) -> VolumeError {
        VolumeError::NotReady { name: self.name.clone(), service: self.service.spec.name.clone() }
    }
}

/// The leader's volume operations.
#[derive(Debug)]
pub struct LeaderVolumes {
    store: Store,
    security: Security,
    pub streams: Arc<VolumeStreams>,
    /// Replicas whose volumes are being backed up or restored, each with the node that runs the task.
    busy: Mutex<BTreeMap<(ServiceId, Slot), Option<NodeId>>>,
    /// Tasks that use the repository take a read lock. Pruning needs exclusive access.
    repository: RwLock<()>,
    /// When each service's backups were last pruned. The key `None` stands for pruning only the leftovers of copies.
    pruned: Mutex<BTreeMap<Option<ServiceId>, Instant>>,
}

/// An exclusive lock on a replica's volumes, released on drop.
#[derive(Debug)]
struct ReplicaVolumeGuard<'a> {
    volumes: &'a LeaderVolumes,
    replica: (ServiceId, Slot),
}

impl Drop for ReplicaVolumeGuard<'_> {
    fn drop(&mut self) {
        self.volumes.busy.lock().remove(&self.replica);
    }
}

impl LeaderVolumes {
    #[must_use]
    pub fn new(store: Store, security: Security, streams: Arc<VolumeStreams>) -> Self {
        let (busy, repository, pruned) = (Mutex::default(), RwLock::default(), Mutex::default());
        Self { store, security, streams, busy, repository, pruned }
    }

    /// `node` is the node that runs the task.
    fn lock_replica(
        &self,
        replica: &Replica,
        node: Option<NodeId>,
    ) -> Result<ReplicaVolumeGuard<'_>, VolumeError> {
        match self.busy.lock().entry(replica.key()) {
            Entry::Occupied(_) => Err(VolumeError::Busy { name: replica.name.clone() }),
            Entry::Vacant(free) => {
                free.insert(node);
                Ok(ReplicaVolumeGuard { volumes: self, replica: replica.key() })
            }
        }
    }

    /// Replicas whose volumes are being backed up or restored, each with the node that runs the task.
    #[must_use]
    pub fn busy(&self) -> BTreeMap<(ServiceId, Slot), Option<NodeId>> {
        self.busy.lock().clone()
    }

    async fn record(&self, replica: &Replica, change: VolumeChange) -> Result<(), VolumeError> {
        let (service, slot) = replica.key();
        let kind = CommandKind::Volumes(VolumeCommand { service, slot, change });
        let command = Command::by(Actor::Controller("volumes".to_owned()), kind);
        let recorded = self.store.propose(command).await;
        let recorded = recorded.map_err(|error| VolumeError::NotRecorded(error.to_string()))?;
        recorded.outcome.map_err(|refused| VolumeError::NotRecorded(refused.to_string()))?;
        // Wait until the change is applied locally, so that the next decision sees it.
        let mut changed = self.store.changed();
        let _is_closing = changed.wait_for(|applied| *applied >= recorded.revision).await.is_err();
        Ok(())
    }

    /// Waits until the state satisfies `is_so`. Returns `false` on timeout.
    async fn wait(&self, within: Duration, is_so: impl Fn(&ClusterState) -> bool + Send) -> bool {
        timeout(within, self.until(is_so)).await.is_ok()
    }

    async fn until(&self, is_so: impl Fn(&ClusterState) -> bool + Send) {
        let mut changed = self.store.changed();
        while !is_so(&self.store.snapshot()) {
            if changed.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    }

    /// Checks that a backup repository is configured.
    ///
    /// # Errors
    /// Describes the missing setting or secret.
    pub fn check(&self) -> Result<(), VolumeError> {
        repository::repository(&self.store.snapshot(), &self.security).map(drop)
    }

    /// The volumes of one node.
    pub async fn of_node(&self, node: NodeId, name: &str) -> Result<Vec<v1::NodeVolume>, VolumeError> {
        let task = v1::volume_task::Task::ListVolumes(v1::ListNodeVolumes::default());
        let task = v1::VolumeTask { repository: None, task: Some(task) };
        Ok(self.streams.run(node, name, task, &|_| {}).await?.volumes)
    }

    /// Deletes a volume that no replica needs.
    pub async fn remove(&self, node: NodeId, volume: String) -> Result<(), VolumeError> {
        let state = self.store.snapshot();
        let name = state.node_name(node);
        let users = state.volume_users(node);
        if let Some((service, slot)) = users.get(&volume).and_then(|users| users.first()) {
            let service = state.service(*service);
            let replica = service.map(|service| state.slot_name(service, *slot)).unwrap_or_default();
            return Err(VolumeError::InUse { volume, node: name, replica });
        }
        let former: Vec<_> = state.former_copies_on(node);
        let former = former.into_iter().filter(|(.., volumes)| volumes.contains(&volume)).collect();
        let task = v1::volume_task::Task::RemoveVolume(v1::RemoveNodeVolume { name: volume });
        let task = v1::VolumeTask { repository: None, task: Some(task) };
        self.streams.run(node, &name, task, &|_| {}).await?;
        self.forget_copies(node, &name, former).await
    }

    /// Lets replicas run on the node again once their stale copies there have been completely deleted.
    async fn forget_copies(
        &self,
        node: NodeId,
        name: &str,
        former: Vec<(ServiceId, Slot, Vec<String>)>,
    ) -> Result<(), VolumeError> {
        if former.is_empty() {
            return Ok(());
        }
        let left = self.of_node(node, name).await?;
        let is_left = |volume: &String| left.iter().any(|one| one.name == *volume);
        for (service, slot, _) in former.into_iter().filter(|(.., volumes)| !volumes.iter().any(is_left)) {
            let state = self.store.snapshot();
            let Some(service) = state.service(service) else { continue };
            let replica = Replica::new(&state, service, slot);
            self.record(&replica, VolumeChange::FormerCopyDeleted { node }).await?;
        }
        Ok(())
    }
}

/// Formats an instance ID for an agent; empty if there is none.
fn id_text(instance: Option<InstanceId>) -> String {
    instance.map(|id| id.to_string()).unwrap_or_default()
}

/// Truncates a string that is written to the Raft log.
fn shortened(text: &str) -> String {
    text[..text.floor_char_boundary(MAX_REASON)].to_owned()
}

//! The sessions of all nodes, each with an inbox.
//!
//! Invariant: a node has one session, which is the latest stream of its highest incarnation. Writing to an inbox never
//! blocks. The inbox is bounded: when too many instances have changed, their ids are replaced by a single "everything
//! changed" flag.

use std::{
    collections::{BTreeSet, HashMap},
    mem,
    sync::Arc,
};

use parking_lot::{Mutex, MutexGuard};
use skein_common::{InstanceId, NodeId, SessionId};
use skein_proto::v1::{StartExec, StartImageTasks, StartLogs, StartVolumeTask};
use tokio::sync::Notify;

use crate::status::SessionError;

/// Maximum number of changed instances that an inbox lists individually.
const MAX_CHANGED: usize = 1024;
/// Maximum number of pending log stream requests in an inbox.
const MAX_LOGS: usize = 64;
/// Maximum number of pending exec requests in an inbox.
const MAX_EXECS: usize = 64;
/// Maximum number of pending requests for image task streams in an inbox.
const MAX_IMAGE_STREAMS: usize = 64;
/// Maximum number of pending volume task requests in an inbox.
const MAX_VOLUME_TASKS: usize = 16;

/// All sessions of one leader.
#[derive(Debug, Default)]
pub struct SessionRegistry(Mutex<HashMap<NodeId, Arc<Mailbox>>>);

/// The handle through which other tasks notify one session.
#[derive(Debug)]
pub struct Mailbox {
    pub session: SessionId,
    pub node: NodeId,
    pub incarnation: u64,
    /// The agent has a balancer, and receives endpoints.
    pub balances: bool,
    /// The agent supports image tasks.
    pub runs_image_tasks: bool,
    /// The agent supports volume task requests. An earlier version would close its session on receiving one.
    pub runs_volume_tasks: bool,
    /// The agent supports the volume tasks and fields of version 0.3. An earlier version would ignore the fields.
    pub extended_volume_tasks: bool,
    /// The agent reports on storage before its first use.
    pub surveys_storage: bool,
    /// The agent reads many logs over one stream.
    pub serves_logs: bool,
    inbox: Mutex<Inbox>,
    wake: Notify,
}

/// Notifications that a session has not handled yet.
#[derive(Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent notifications")]
pub struct Inbox {
    /// Instances of the node that changed.
    pub changed: Vec<InstanceId>,
    /// Too many instances have changed to list them, so the session checks all.
    pub everything: bool,
    pub logs: Vec<StartLogs>,
    pub execs: Vec<StartExec>,
    pub image_tasks: Vec<StartImageTasks>,
    pub volume_tasks: Vec<StartVolumeTask>,
    /// The endpoints differ from those that the session has sent.
    pub endpoints: bool,
    /// The agent should respond before its next heartbeat.
    pub wants_response: bool,
    /// A newer session of the node took over.
    pub replaced: bool,
}

impl Mailbox {
    #[must_use]
    pub fn new(session: SessionId, node: NodeId, incarnation: u64, balances: bool) -> Self {
        let (inbox, wake) = (Mutex::default(), Notify::new());
        Self {
            session,
            node,
            incarnation,
            balances,
            runs_image_tasks: false,
            runs_volume_tasks: false,
            extended_volume_tasks: false,
            surveys_storage: false,
            serves_logs: false,
            inbox,
            wake,
        }
    }

    /// Sets whether the agent supports volume task requests.
    #[must_use]
    pub fn with_volume_tasks(mut self, runs_volume_tasks: bool, extended: bool) -> Self {
        self.runs_volume_tasks = runs_volume_tasks;
        self.extended_volume_tasks = extended;
        self
    }

    fn put(&self, write: impl FnOnce(&mut Inbox)) {
        write(&mut self.inbox.lock());
        self.wake.notify_one();
    }

    /// Records that an instance of the node changed.
    pub fn changed(&self, instance: InstanceId) {
        self.put(|inbox| {
            if inbox.changed.len() < MAX_CHANGED {
                inbox.changed.push(instance);
            } else {
                inbox.everything = true;
            }
        });
    }

    /// Makes the session check everything, because the individual changes are unknown.
    pub fn everything(&self) {
        self.put(|inbox| {
            inbox.everything = true;
            inbox.endpoints = self.balances;
        });
    }

    /// Requests a log stream from the agent. Returns `false` if too many such requests are pending.
    #[must_use]
    pub fn ask_logs(&self, start: StartLogs) -> bool {
        let mut taken = false;
        self.put(|inbox| {
            taken = inbox.logs.len() < MAX_LOGS;
            if taken {
                inbox.logs.push(start);
            }
        });
        taken
    }

    /// Requests that the agent run a command. Returns `false` if too many such requests are pending.
    #[must_use]
    pub fn ask_exec(&self, start: StartExec) -> bool {
        let mut taken = false;
        self.put(|inbox| {
            taken = inbox.execs.len() < MAX_EXECS;
            if taken {
                inbox.execs.push(start);
            }
        });
        taken
    }

    /// Requests a stream for image tasks. Returns `false` if the agent is too old, or too many requests are pending.
    #[must_use]
    pub fn ask_image_tasks(&self, start: StartImageTasks) -> bool {
        let mut taken = false;
        self.put(|inbox| {
            taken = self.runs_image_tasks && inbox.image_tasks.len() < MAX_IMAGE_STREAMS;
            if taken {
                inbox.image_tasks.push(start);
            }
        });
        taken
    }

    /// Requests a volume task from the agent. Returns `false` if too many such requests are pending.
    #[must_use]
    pub fn ask_volume_task(&self, start: StartVolumeTask) -> bool {
        let mut taken = false;
        self.put(|inbox| {
            taken = inbox.volume_tasks.len() < MAX_VOLUME_TASKS;
            if taken {
                inbox.volume_tasks.push(start);
            }
        });
        taken
    }

    /// Waits until there is something in the inbox. Cancel-safe.
    pub async fn woken(&self) {
        self.wake.notified().await;
    }

    /// Empties the inbox.
    #[must_use]
    pub fn take(&self) -> Inbox {
        mem::take(&mut self.inbox.lock())
    }
}

impl SessionRegistry {
    /// Nodes that have a session.
    #[must_use]
    pub fn nodes(&self) -> BTreeSet<NodeId> {
        self.lock().keys().copied().collect()
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<NodeId, Arc<Mailbox>>> {
        self.0.lock()
    }

    /// Registers the node's session. The previous session is notified that it was replaced.
    ///
    /// # Errors
    /// When a later incarnation of the agent has a session.
    pub fn enter(&self, mailbox: Arc<Mailbox>) -> Result<(), SessionError> {
        let mut sessions = self.lock();
        if let Some(before) = sessions.get(&mailbox.node) {
            if before.incarnation > mailbox.incarnation {
                let (theirs, known) = (mailbox.incarnation, before.incarnation);
                return Err(SessionError::OldIncarnation { theirs, known });
            }
            before.put(|inbox| inbox.replaced = true);
        }
        sessions.insert(mailbox.node, mailbox);
        Ok(())
    }

    /// Removes the session. Returns whether it was still the node's current session.
    pub fn leave(&self, mailbox: &Arc<Mailbox>) -> bool {
        let mut sessions = self.lock();
        let is_current = sessions.get(&mailbox.node).is_some_and(|current| Arc::ptr_eq(current, mailbox));
        if is_current {
            sessions.remove(&mailbox.node);
        }
        is_current
    }

    /// The node's session.
    #[must_use]
    pub fn of(&self, node: NodeId) -> Option<Arc<Mailbox>> {
        self.lock().get(&node).cloned()
    }

    /// Makes every session compare the network with what it has sent.
    pub fn wake_all(&self) {
        self.lock().values().for_each(|mailbox| mailbox.wake.notify_one());
    }

    /// Notifies sessions of their changed instances.
    pub fn notify_changed(&self, changed: &[(NodeId, InstanceId)]) {
        if changed.is_empty() {
            return;
        }
        let sessions = self.lock();
        for (node, instance) in changed {
            if let Some(mailbox) = sessions.get(node) {
                mailbox.changed(*instance);
            }
        }
    }

    /// Makes a node's session check the state.
    pub fn wake(&self, node: NodeId) {
        if let Some(mailbox) = self.of(node) {
            mailbox.put(|_| {});
        }
    }

    /// Prompts a message from a node's agent. Agents before version 0.4 respond only with their next heartbeat.
    pub fn request_response(&self, node: NodeId) {
        if let Some(mailbox) = self.of(node) {
            mailbox.put(|inbox| inbox.wants_response = true);
        }
    }

    /// Notifies the sessions of all balancers that the endpoints have changed.
    pub fn notify_all_balancers(&self) {
        for mailbox in self.lock().values().filter(|mailbox| mailbox.balances) {
            mailbox.put(|inbox| inbox.endpoints = true);
        }
    }

    /// Notifies the session of one balancer that its endpoints may have changed.
    pub fn notify_balancer(&self, node: NodeId) {
        if let Some(mailbox) = self.of(node).filter(|mailbox| mailbox.balances) {
            mailbox.put(|inbox| inbox.endpoints = true);
        }
    }

    /// Makes all sessions check everything.
    pub fn resync_all_sessions(&self) {
        self.lock().values().for_each(|mailbox| mailbox.everything());
    }

    #[must_use]
    pub fn len(&self) -> usize {
        self.lock().len()
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mailbox(node: u64, incarnation: u64) -> Arc<Mailbox> {
        Arc::new(Mailbox::new(SessionId::from_random(9), NodeId::from_random(node), incarnation, false))
    }

    #[test]
    fn the_newest_stream_of_the_highest_incarnation_wins() {
        let registry = SessionRegistry::default();
        let (first, same, newer, older) = (mailbox(1, 5), mailbox(1, 5), mailbox(1, 6), mailbox(1, 5));
        registry.enter(first.clone()).unwrap();
        registry.enter(same.clone()).unwrap();
        assert!(first.take().replaced);
        registry.enter(newer.clone()).unwrap();
        assert!(same.take().replaced);
        let refused = registry.enter(older);
        assert_eq!(refused, Err(SessionError::OldIncarnation { theirs: 5, known: 6 }));
        assert!(!newer.take().replaced);
        assert!(!registry.leave(&first));
        assert!(registry.leave(&newer));
        assert!(registry.is_empty());
    }

    #[test]
    fn inbox_overflow_triggers_a_full_resync() {
        let registry = SessionRegistry::default();
        let mailbox = mailbox(1, 1);
        registry.enter(mailbox.clone()).unwrap();
        for number in 0..=MAX_CHANGED as u64 {
            registry.notify_changed(&[(mailbox.node, InstanceId::from_random(number))]);
        }
        let inbox = mailbox.take();
        assert!(inbox.everything);
        assert_eq!(inbox.changed.len(), MAX_CHANGED);
    }
}

//! The sessions of all nodes, each with an inbox.
//!
//! Invariant: a node has one session, which is the latest stream of its highest incarnation. Writing to an inbox never
//! blocks, and its size is bounded.

use std::{
    collections::{BTreeSet, HashMap},
    mem,
    sync::Arc,
};

use parking_lot::Mutex;
use skein_common::{NodeId, SessionId};
use skein_master_leader::{dispatch::SessionNews, session::PendingNews};
use skein_proto::v1::{StartExec, StartImageTasks, StartLogs, StartVolumeTask};
use tokio::sync::Notify;

use crate::status::SessionError;

/// Maximum number of pending requests of one kind in an inbox.
const MAX_REQUESTS: usize = 64;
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
    /// See `Hello.supports_rotated_backups`.
    pub supports_rotated_backups: bool,
    inbox: Mutex<Inbox>,
    wake: Notify,
}

/// Notifications that a session has not handled yet.
#[derive(Debug, Default)]
pub struct Inbox {
    pub news: PendingNews,
    pub logs: Vec<StartLogs>,
    pub execs: Vec<StartExec>,
    pub image_tasks: Vec<StartImageTasks>,
    pub volume_tasks: Vec<StartVolumeTask>,
    /// The agent should respond before its next heartbeat.
    pub wants_response: bool,
    /// A newer session of the node took over.
    pub replaced: bool,
}

impl Mailbox {
    #[must_use]
    pub fn new(session: SessionId, node: NodeId, incarnation: u64) -> Self {
        let (inbox, wake) = (Mutex::default(), Notify::new());
        Self { session, node, incarnation, supports_rotated_backups: false, inbox, wake }
    }

    fn put(&self, write: impl FnOnce(&mut Inbox)) {
        write(&mut self.inbox.lock());
        self.wake.notify_one();
    }

    /// Returns `false` if too many such requests are pending.
    fn request<T>(&self, queue: fn(&mut Inbox) -> &mut Vec<T>, limit: usize, start: T) -> bool {
        let mut has_room = false;
        self.put(|inbox| {
            has_room = queue(inbox).len() < limit;
            queue(inbox).extend(has_room.then_some(start));
        });
        has_room
    }

    /// Requests a log stream from the agent. Returns `false` if too many such requests are pending.
    #[must_use]
    pub fn ask_logs(&self, start: StartLogs) -> bool {
        self.request(|inbox| &mut inbox.logs, MAX_REQUESTS, start)
    }

    #[must_use]
    pub fn ask_exec(&self, start: StartExec) -> bool {
        self.request(|inbox| &mut inbox.execs, MAX_REQUESTS, start)
    }

    #[must_use]
    pub fn ask_image_tasks(&self, start: StartImageTasks) -> bool {
        self.request(|inbox| &mut inbox.image_tasks, MAX_REQUESTS, start)
    }

    #[must_use]
    pub fn ask_volume_task(&self, start: StartVolumeTask) -> bool {
        self.request(|inbox| &mut inbox.volume_tasks, MAX_VOLUME_TASKS, start)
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
        self.0.lock().keys().copied().collect()
    }

    /// Registers the node's session. The previous session is notified that it was replaced.
    ///
    /// # Errors
    /// When a later incarnation of the agent has a session.
    pub fn enter(&self, mailbox: Arc<Mailbox>) -> Result<(), SessionError> {
        let mut sessions = self.0.lock();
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
        let mut sessions = self.0.lock();
        let is_current = sessions.get(&mailbox.node).is_some_and(|current| Arc::ptr_eq(current, mailbox));
        if is_current {
            sessions.remove(&mailbox.node);
        }
        is_current
    }

    /// The node's session.
    #[must_use]
    pub fn of(&self, node: NodeId) -> Option<Arc<Mailbox>> {
        self.0.lock().get(&node).cloned()
    }

    /// `None` = all nodes.
    pub fn notify(&self, node: Option<NodeId>, news: &SessionNews) {
        let notify = |mailbox: &Arc<Mailbox>| mailbox.put(|inbox| inbox.news.add(news));
        match node {
            Some(node) => self.of(node).iter().for_each(notify),
            None => self.0.lock().values().for_each(notify),
        }
    }

    /// Prompts a message from a node's agent.
    pub fn request_response(&self, node: NodeId) {
        if let Some(mailbox) = self.of(node) {
            mailbox.put(|inbox| inbox.wants_response = true);
        }
    }

    #[must_use]
    pub fn len(&self) -> usize {
        self.0.lock().len()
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
        Arc::new(Mailbox::new(SessionId::from_random(9), NodeId::from_random(node), incarnation))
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
}

//! Causes that exist only as text: in stored reports of agents before version 0.5, and in other records.
//!
//! Invariant: these strings are a stored format. Data directories contain them, so they never change.

use crate::{
    instance::{InstanceCause, InstanceTransition, OUT_OF_MEMORY, ObservedState},
    pool::{Pool, PoolNode},
    routed::LARGE_PACKETS_LOST,
    service::rollout::Rollout,
};

/// The `reason` of a rollout that a user has paused.
pub const PAUSED_BY_USER: &str = "a user asked for it";
/// Prefix of the `reason` of a pool's node whose drain was canceled.
pub const DRAIN_CANCELED: &str = "the drain was canceled: ";
/// Prefix of the reason that is given to a preempted instance.
pub const PREEMPTED: &str = "gives way to ";
/// Prefix of an agent's warning about a port on which its balancer cannot listen.
pub const PORT_IN_USE: &str = "another process on this node is using published port";

/// How the messages of agents begin. The rest can be the output of a container, which must not count.
const AGENT_MESSAGES: [(&str, InstanceCause); 6] = [
    (OUT_OF_MEMORY, InstanceCause::OutOfMemory),
    ("exit code 0, after a child process ran out of memory", InstanceCause::OutOfMemory),
    ("a process ran out of memory", InstanceCause::OutOfMemory),
    ("killed because the node ran out of memory", InstanceCause::NodeOutOfMemory),
    ("a process was killed because the node ran out of memory", InstanceCause::NodeOutOfMemory),
    ("unhealthy since it started", InstanceCause::NeverHealthy),
];

/// Parts of the engine's errors. Masters of all versions must derive the same events from them.
const ENGINE_MESSAGES: [(&str, InstanceCause); 5] = [
    ("bind source path does not exist", InstanceCause::MissingPath),
    ("manifest unknown", InstanceCause::UnknownImage),
    (": not found", InstanceCause::UnknownImage),
    ("pull access denied", InstanceCause::UnknownImage),
    ("access to the resource is denied", InstanceCause::UnknownImage),
];

/// Returns the reported cause, or else the one that the agent's message describes.
#[must_use]
pub fn instance_cause(reported: Option<InstanceCause>, message: &str) -> InstanceCause {
    reported.unwrap_or_else(|| {
        let message = message.strip_prefix("previous attempt: ").unwrap_or(message);
        let known = AGENT_MESSAGES.iter().find(|(start, _)| message.starts_with(start));
        let lower = message.to_lowercase();
        let known = known.or_else(|| ENGINE_MESSAGES.iter().find(|(part, _)| lower.contains(part)));
        known.map_or(InstanceCause::Other, |(_, cause)| *cause)
    })
}

/// Whether this is the reason for stopping an instance that is preempted.
#[must_use]
pub fn is_preemption(reason: &str) -> bool {
    reason.starts_with(PREEMPTED)
}

/// Whether an agent's probe of another node failed only for large packets.
#[must_use]
pub fn is_mtu_fault(error: &str) -> bool {
    error == LARGE_PACKETS_LOST
}

/// The call to a pool's provider that has failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FailedCall {
    List,
    Create,
    Delete,
}

named!(FailedCall { List: "list", Create: "create", Delete: "delete" });

impl FailedCall {
    /// Returns the text for [`Pool::trouble`].
    #[must_use]
    pub fn record(self, error: impl std::fmt::Display) -> String {
        format!("{}: {error}", self.name())
    }

    /// The reverse of [`Self::record`]. `None` = no call has failed.
    #[must_use]
    pub fn read(trouble: &str) -> Option<(Self, &str)> {
        let (name, error) = trouble.split_once(": ")?;
        let call = Self::ALL.into_iter().find(|call| call.name() == name)?;
        Some((call, error))
    }
}

impl ObservedState {
    /// The cause that the message describes.
    #[must_use]
    pub fn known_cause(&self) -> InstanceCause {
        instance_cause(self.reported_cause, &self.message)
    }

    /// Whether another process on the node holds this published port of the service, or this port of a route.
    #[must_use]
    pub fn has_port_conflict(&self, port: u16) -> bool {
        self.warns
            && self.message.starts_with(PORT_IN_USE)
            && self.message.contains(&format!("{PORT_IN_USE} {port};"))
    }
}

impl InstanceTransition {
    #[must_use]
    pub fn known_cause(&self) -> InstanceCause {
        instance_cause(self.reported_cause, &self.cause)
    }
}

impl Pool {
    #[must_use]
    pub fn failed_call(&self) -> Option<FailedCall> {
        FailedCall::read(&self.trouble).map(|(call, _)| call)
    }
}

impl PoolNode {
    /// Whether the node is in its phase because its drain was canceled.
    #[must_use]
    pub fn has_canceled_drain(&self) -> bool {
        self.reason.starts_with(DRAIN_CANCELED)
    }
}

impl Rollout {
    #[must_use]
    pub fn is_paused_by_user(&self) -> bool {
        self.reason == PAUSED_BY_USER
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_of_released_agents_are_classified() {
        use InstanceCause::{MissingPath, NodeOutOfMemory, Other, OutOfMemory, UnknownImage};
        for (message, expected) in [
            ("out of memory (exit code 137); gave up after 3 restarts", OutOfMemory),
            ("previous attempt: out of memory (exit code 137)", OutOfMemory),
            ("a process ran out of memory and was killed; the container's limit is 64 MiB", OutOfMemory),
            ("killed because the node ran out of memory: it used 70 MiB and reserves 0 MiB", NodeOutOfMemory),
            ("unhealthy: ERROR: the cache is out of memory", Other),
            ("invalid mount config for type \"bind\": bind source path does not exist: /x", MissingPath),
            ("failed to pull image \"web:9\": manifest unknown", UnknownImage),
            ("", Other),
        ] {
            assert_eq!(instance_cause(None, message), expected, "{message}");
            assert_eq!(instance_cause(Some(Other), message), Other, "{message}");
        }
    }

    #[test]
    fn failed_calls_keep_their_stored_form() {
        for (call, stored) in [
            (FailedCall::List, "list: a: b"),
            (FailedCall::Create, "create: a: b"),
            (FailedCall::Delete, "delete: a: b"),
        ] {
            assert_eq!(
                (call.record("a: b").as_str(), FailedCall::read(stored)),
                (stored, Some((call, "a: b")))
            );
        }
        assert_eq!(FailedCall::read("no agent registered within 30 s"), None);
    }
}

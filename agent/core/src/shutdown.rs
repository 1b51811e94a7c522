//! The order in which containers stop when their machine shuts down.
//!
//! Within a stack, an instance stops before the services that it depends on. Among equals, instances with volumes stop
//! last, because many projects do not declare that they depend on their database. When its turn comes, an instance
//! leaves the balancers, and stops once they no longer use it.
//!
//! Invariant: no instance waits longer than [`ORDER_LIMIT`] for its stop signal, with or without a leader.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use skein_common::{InstanceId, Timestamp, instance::assignment::Assignment};

/// After this time, all remaining containers are stopped together.
pub const ORDER_LIMIT: Duration = Duration::from_mins(2);
/// How long an instance waits for news about its requests. This covers the election of a leader.
const SILENCE_LIMIT: Duration = Duration::from_secs(5);

/// What is known about the requests to a Draining instance.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DrainNews {
    InUse,
    Drained,
}

/// What a shutdown means for one instance. In no case is a container started.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ShutdownTurn {
    /// Keep serving, at most until this time.
    Wait(Timestamp),
    /// Leave the balancers, and stop at this time.
    StopAt(Timestamp),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Shutdown {
    deadline: Timestamp,
    /// The instances whose turn has come.
    stop_at: BTreeMap<InstanceId, Timestamp>,
}

impl Shutdown {
    pub(crate) fn new(now: Timestamp) -> Self {
        Self { deadline: now + ORDER_LIMIT, stop_at: BTreeMap::new() }
    }

    /// Gives the turn to those `running` instances that no other one needs.
    pub(crate) fn advance(&mut self, running: &[&Assignment], now: Timestamp) {
        let needed: BTreeSet<_> = running.iter().flat_map(|one| &one.depends_on).collect();
        let rank = |one: &Assignment| {
            let has_volume = one.container.mounts.iter().any(|mount| mount.storage().is_volume());
            (needed.contains(&one.service_name), has_volume)
        };
        let mut first = BTreeMap::new();
        for one in running {
            let lowest = first.entry(&one.stack).or_insert((true, true));
            *lowest = rank(one).min(*lowest);
        }
        for one in running.iter().filter(|one| first.get(&one.stack) == Some(&rank(one))) {
            self.stop_at.entry(one.instance).or_insert(now + SILENCE_LIMIT);
        }
    }

    pub(crate) fn note(&mut self, instance: InstanceId, news: DrainNews, now: Timestamp) {
        if let Some(stop_at) = self.stop_at.get_mut(&instance).filter(|at| now < **at) {
            *stop_at = if news == DrainNews::Drained { now } else { now + SILENCE_LIMIT };
        }
    }

    pub(crate) fn turn(&self, instance: InstanceId, now: Timestamp) -> ShutdownTurn {
        match self.stop_at.get(&instance) {
            None if now < self.deadline => ShutdownTurn::Wait(self.deadline),
            at => ShutdownTurn::StopAt(at.map_or(self.deadline, |at| self.deadline.min(*at))),
        }
    }
}

//! Distinguishes a per-client ban, as by fail2ban, from an endpoint that refuses all connections.
//!
//! Invariant: a client's first refusal counts against the endpoint. Further ones never eject it, and are no failures
//! once it has accepted another client.

use std::{
    collections::VecDeque,
    net::IpAddr,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
};

use parking_lot::Mutex;

use super::AttemptResult;

/// The refusal of a client that is forgotten counts once more.
const CLIENTS_MAX: usize = 256;

/// The clients whose last connection to one endpoint has failed.
#[derive(Debug, Default)]
pub struct RefusedClients {
    accepted: AtomicU64,
    /// Oldest first, each with the value of `accepted` at its first refusal.
    refused: Mutex<VecDeque<(IpAddr, u64)>>,
}

impl RefusedClients {
    pub fn record_accepted(&self, client: IpAddr) {
        self.refused.lock().retain(|(known, _)| *known != client);
        self.accepted.fetch_add(1, Relaxed);
    }

    /// Returns the result of the attempt.
    pub fn record_refused(&self, client: IpAddr) -> AttemptResult {
        let (mut refused, accepted) = (self.refused.lock(), self.accepted.load(Relaxed));
        if let Some((_, earlier)) = refused.iter().find(|(known, _)| *known == client) {
            return if accepted > *earlier { AttemptResult::Banned } else { AttemptResult::RefusedAgain };
        }
        if refused.len() == CLIENTS_MAX {
            refused.pop_front();
        }
        refused.push_back((client, accepted));
        AttemptResult::Unreachable
    }
}

//! Bootstraps the cluster on first start.
//!
//! Invariant: a cluster is bootstrapped only after every initial master has responded and none of them has data.
//! Masters whose disks were replaced therefore never form a second cluster while the master with the data is offline.
//! Every initial master proposes the same initial membership, so it does not matter which or how many of them do so:
//! one is elected, and its log wins.
//!
//! See `membership.rs` for members that are added later.

use std::{collections::BTreeMap, time::Duration};

use futures_util::future::join_all;
use openraft::errors::{InitializeError, RaftError};
use tokio_util::sync::CancellationToken;

use crate::raft::{
    MemberNode, Raft, RaftTiming, member_id,
    network::peers::{LogStatus, Peers},
    voting_without_data::ConsensusAdmission,
};

/// The polling interval: initially, and after `QUIET_ROUNDS`.
const ASK_EVERY: Duration = Duration::from_millis(100);
const ASK_LATER: Duration = Duration::from_secs(1);
/// Rounds before a master logs which others it waits for. Masters that are started together need a moment.
const QUIET_ROUNDS: u32 = 20;

pub struct ClusterBootstrap {
    pub raft: Raft,
    pub peers: Peers,
    pub admission: ConsensusAdmission,
    pub timing: RaftTiming,
    pub masters: Vec<MemberNode>,
}

/// The combined responses of the other initial masters.
#[derive(Debug, PartialEq, Eq)]
enum BootstrapStatus {
    /// These masters are unreachable.
    Waiting(Vec<String>),
    /// The cluster already exists: the named master has data.
    Exists(String),
    /// No master has data, but some do not know yet that this is true for all others.
    New,
    /// All masters know that none of them has data.
    Ready,
}

fn bootstrap_status(answers: &[(String, Option<LogStatus>)]) -> BootstrapStatus {
    let with_data = answers.iter().find(|(_, standing)| matches!(standing, Some(LogStatus::HasData)));
    if let Some((name, _)) = with_data {
        return BootstrapStatus::Exists(name.clone());
    }
    let silent: Vec<_> =
        answers.iter().filter(|(_, standing)| standing.is_none()).map(|(name, _)| name.clone()).collect();
    if !silent.is_empty() {
        BootstrapStatus::Waiting(silent)
    } else if answers.iter().all(|(_, standing)| *standing == Some(LogStatus::New { ready: true })) {
        BootstrapStatus::Ready
    } else {
        BootstrapStatus::New
    }
}

fn explain(outlook: &BootstrapStatus) {
    match outlook {
        BootstrapStatus::Waiting(masters) => {
            let masters = masters.join(", ");
            tracing::warn!(
                masters,
                "waiting for all initial masters to respond before bootstrapping a new cluster"
            );
        }
        BootstrapStatus::Exists(master) => tracing::warn!(
            master,
            "this master has no data, but another initial master does; waiting for the leader instead of \
             bootstrapping a new cluster"
        ),
        BootstrapStatus::New | BootstrapStatus::Ready => {}
    }
}

impl ClusterBootstrap {
    /// The master with the lowest ID proposes first while the others wait, which avoids a split vote. If it does not,
    /// the others proceed after a delay.
    pub async fn run(self, stop: CancellationToken) {
        let members: BTreeMap<u64, MemberNode> =
            self.masters.iter().map(|master| (member_id(&master.name), master.clone())).collect();
        let Some(rank) = members.keys().position(|id| id == self.raft.node_id()) else { return };
        let max_wait = self.timing.election_max_ms * 2 * u64::try_from(rank).unwrap_or(u64::MAX);
        let ready = async {
            if !self.admission.is_open() {
                self.wait_until_all_empty(&members).await;
            }
            tokio::time::sleep(Duration::from_millis(max_wait)).await;
        };
        tokio::select! {
            () = stop.cancelled() => return,
            () = self.formed() => return,
            () = ready => {}
        }
        match self.raft.initialize(members).await {
            Ok(()) => tracing::info!(masters = self.masters.len(), "bootstrapped a new cluster"),
            // Another initial master was faster, or this is not the first start.
            Err(RaftError::APIError(InitializeError::NotAllowed(_))) => {}
            Err(error) => {
                tracing::error!(error = &error as &dyn std::error::Error, "cannot bootstrap the cluster");
            }
        }
    }

    /// Returns when all initial masters know that none of them has data. Never returns if one has data.
    async fn wait_until_all_empty(&self, members: &BTreeMap<u64, MemberNode>) {
        let others: Vec<_> = members.iter().filter(|(id, _)| *id != self.raft.node_id()).collect();
        if others.is_empty() {
            // A cluster that was bootstrapped with this master alone may still exist. Its members will contact this
            // master within this time.
            tokio::time::sleep(Duration::from_millis(self.timing.election_max_ms)).await;
        }
        let mut said = None;
        for round in 0_u32.. {
            let outlook =
                bootstrap_status(&join_all(others.iter().map(|(id, node)| self.ask(**id, node))).await);
            let is_claimed = self.admission.has_lost_data();
            match &outlook {
                BootstrapStatus::New | BootstrapStatus::Ready if !is_claimed => self.admission.open(),
                BootstrapStatus::New
                | BootstrapStatus::Ready
                | BootstrapStatus::Waiting(_)
                | BootstrapStatus::Exists(_) => {}
            }
            if outlook == BootstrapStatus::Ready && !is_claimed {
                return;
            }
            if round >= QUIET_ROUNDS && said.as_ref() != Some(&outlook) {
                explain(&outlook);
                said = Some(outlook);
            }
            tokio::time::sleep(if round < QUIET_ROUNDS { ASK_EVERY } else { ASK_LATER }).await;
        }
    }

    async fn ask(&self, id: u64, node: &MemberNode) -> (String, Option<LogStatus>) {
        let standing = match self.peers.get(id, node) {
            Ok(peer) => peer.query_log_status().await,
            Err(_) => None,
        };
        (node.name.clone(), standing)
    }

    async fn formed(&self) {
        // The membership is unknown on first start, and known immediately on later starts.
        let members = |metrics: &openraft::RaftMetrics<_>| metrics.membership_config.nodes().next().is_some();
        if self.raft.wait(None).metrics(members, "formed").await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bootstrap_requires_all_masters_reachable_and_empty() {
        let new = |ready| Some(LogStatus::New { ready });
        let cases = [
            // Two disks were replaced, and the third master, which has the data, is not up yet.
            ([new(true), None], BootstrapStatus::Waiting(vec!["m3".to_owned()])),
            ([new(true), Some(LogStatus::HasData)], BootstrapStatus::Exists("m3".to_owned())),
            ([None, Some(LogStatus::HasData)], BootstrapStatus::Exists("m3".to_owned())),
            ([new(true), new(false)], BootstrapStatus::New),
            ([new(true), new(true)], BootstrapStatus::Ready),
        ];
        for (standings, expected) in cases {
            let answers: Vec<_> = ["m2", "m3"].map(str::to_owned).into_iter().zip(standings).collect();
            assert_eq!(bootstrap_status(&answers), expected);
        }
        assert_eq!(bootstrap_status(&[]), BootstrapStatus::Ready);
    }
}

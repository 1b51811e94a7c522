//! Recent load reports from each node's balancer, held in the leader's memory.
//!
//! Invariant: reports are not replicated and are discarded when leadership is lost. A node without a session has no
//! reports, which means "unknown", never "zero". Reports are timed by the node's own clock, so clock skew has no
//! effect.

use std::{
    collections::{HashMap, VecDeque},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use skein_common::{
    NodeId, ServiceId,
    metric::load::{LoadReport, ServiceLoad},
    service::Protocol,
};
use tokio::sync::Notify;

/// The longest window that can be queried.
pub const KEEP: Duration = Duration::from_secs(60);
/// Maximum number of reports kept for a node.
const REPORTS_MAX: usize = 128;
/// No release is judged while a recovery is open.
const UNJUDGED_MAX: usize = 10_000;

/// The reports of the last minute, by node.
#[derive(Debug, Default)]
pub struct LoadStore {
    nodes: Mutex<HashMap<NodeId, NodeLoadReports>>,
    /// The reports with requests that no release has been judged by yet.
    unjudged: Mutex<Vec<Arc<LoadReport>>>,
    pub(crate) reported: Notify,
}

/// Oldest first.
type NodeLoadReports = VecDeque<Arc<LoadReport>>;

impl LoadStore {
    pub(crate) fn take_unjudged(&self) -> Vec<Arc<LoadReport>> {
        std::mem::take(&mut *self.unjudged.lock())
    }

    /// Stores the report of one heartbeat and returns it for sharing.
    pub fn record(&self, node: NodeId, report: LoadReport) -> Arc<LoadReport> {
        let report = Arc::new(report);
        let mut unjudged = self.unjudged.lock();
        if !report.ports.is_empty() && unjudged.len() < UNJUDGED_MAX {
            unjudged.push(report.clone());
            self.reported.notify_one();
        }
        drop(unjudged);
        let mut nodes = self.nodes.lock();
        let reports = nodes.entry(node).or_default();
        reports.push_back(report.clone());
        let kept = within(reports, KEEP).count().min(REPORTS_MAX);
        reports.drain(..reports.len() - kept);
        report
    }

    /// Drops the node's reports, because its session has closed.
    pub fn forget(&self, node: NodeId) {
        self.nodes.lock().remove(&node);
    }

    /// Sums the load of a service over the last `window` (at least one report, at most [`KEEP`]), for one port or for
    /// all.
    #[must_use]
    pub fn service(
        &self,
        service: ServiceId,
        port: Option<(u16, Protocol)>,
        window: Duration,
    ) -> ServiceLoad {
        let nodes = self.recent(window);
        let nodes = nodes.iter().map(|(node, reports)| (*node, reports.iter().map(AsRef::as_ref)));
        ServiceLoad::sum(service, port, nodes)
    }

    /// Like [`LoadStore::service`], but separately for each node.
    #[must_use]
    pub fn by_node(
        &self,
        service: ServiceId,
        port: Option<(u16, Protocol)>,
        window: Duration,
    ) -> Vec<(NodeId, ServiceLoad)> {
        let one = |(node, reports): (NodeId, Vec<Arc<LoadReport>>)| {
            let reports = reports.iter().map(AsRef::as_ref);
            (node, ServiceLoad::sum(service, port, [(node, reports)]))
        };
        self.recent(window).into_iter().map(one).collect()
    }

    /// Returns the reports of the last `window`, by node, oldest first.
    #[must_use]
    pub fn recent(&self, window: Duration) -> Vec<(NodeId, Vec<Arc<LoadReport>>)> {
        let nodes = self.nodes.lock();
        let mut recent: Vec<_> = nodes
            .iter()
            .map(|(node, reports)| {
                let mut recent: Vec<_> = within(reports, window).cloned().collect();
                recent.reverse();
                (*node, recent)
            })
            .collect();
        drop(nodes);
        recent.sort_unstable_by_key(|(node, _)| *node);
        recent
    }
}

/// The latest reports that cover the window, newest first.
fn within(reports: &NodeLoadReports, window: Duration) -> impl Iterator<Item = &Arc<LoadReport>> {
    let mut covered = Duration::ZERO;
    reports.iter().rev().take_while(move |report| {
        let is_wanted = covered.is_zero() || covered < window;
        covered = covered.saturating_add(report.interval.max(Duration::from_millis(1)));
        is_wanted
    })
}

#[cfg(test)]
mod tests {
    use skein_common::metric::load::{FrontLoad, PortLoad};

    use super::*;

    fn report(seconds: u64, refused: u64) -> LoadReport {
        let front = FrontLoad { refused, ..FrontLoad::default() };
        let port = PortLoad {
            service: ServiceId::from_random(1),
            container_port: 80,
            protocol: skein_common::service::Protocol::Tcp,
            published: None,
            front,
            instances: Vec::new(),
        };
        LoadReport { interval: Duration::from_secs(seconds), ports: vec![port], ..LoadReport::default() }
    }

    #[test]
    fn windows_sum_whole_reports_and_retention_is_one_minute() {
        let (store, node) = (LoadStore::default(), NodeId::from_random(1));
        let refused = |window| {
            store.service(ServiceId::from_random(1), None, Duration::from_secs(window)).front.refused
        };
        assert_eq!(refused(60), 0);
        for seconds in [30, 2, 2, 40] {
            store.record(node, report(seconds, seconds));
        }
        assert_eq!(
            [0, 40, 41, 43, 60].map(refused),
            [40, 40, 42, 44, 74],
            "whole reports until it is covered"
        );
        store.record(node, report(59, 59));
        assert_eq!(refused(60), 99, "what a minute does not need is gone");
        for _ in 0..1_000 {
            store.record(node, report(0, 1));
        }
        assert_eq!(store.nodes.lock()[&node].len(), REPORTS_MAX);
        store.forget(node);
        assert_eq!(store.service(ServiceId::from_random(1), None, KEEP).nodes, 0);
    }
}

//! Reports which endpoints this node uses, so that the leader can stop the instances that have drained.
//!
//! Invariant: a generation is reported only when both the balancer and the kernel path have applied it.

use std::{collections::VecDeque, future::pending};

use skein_agent_balancer::AppliedEndpoints;
use skein_agent_network::NetworkProgress;
use skein_proto::v1;
use tokio::sync::watch;

/// Belongs to one session.
#[derive(Default)]
pub(super) struct AppliedReports {
    balancer: Option<watch::Receiver<AppliedEndpoints>>,
    network: Option<watch::Receiver<NetworkProgress>>,
    /// The last generation that the leader sent.
    received: u64,
    /// The numbers of unprocessed network updates, each with the last generation that preceded it.
    unprocessed: VecDeque<(u64, u64)>,
    sent: v1::EndpointsApplied,
}

impl AppliedReports {
    pub(super) fn new(
        balancer: Option<watch::Receiver<AppliedEndpoints>>,
        network: Option<watch::Receiver<NetworkProgress>>,
    ) -> Self {
        Self { balancer, network, ..Self::default() }
    }

    pub(super) const fn note_endpoints(&mut self, generation: u64) {
        self.received = generation;
    }

    pub(super) fn note_network_update(&mut self, number: u64) {
        let processed = self.network.as_ref().map_or(0, |network| network.borrow().processed);
        self.unprocessed.retain(|(number, _)| *number > processed);
        self.unprocessed.push_back((number, self.received));
    }

    /// Returns the current report if it has not been sent.
    pub(super) fn unsent(&self) -> Option<v1::EndpointsApplied> {
        let AppliedEndpoints { mut generation, mut busy } = self.balancer.as_ref()?.borrow().clone();
        if let Some(network) = self.network.as_ref().map(watch::Receiver::borrow) {
            let first = self.unprocessed.iter().find(|(number, _)| *number > network.processed);
            generation = first.map_or(generation, |(_, preceding)| generation.min(*preceding));
            busy.extend(&network.draining);
            busy.sort_unstable();
            busy.dedup();
        }
        let report = v1::EndpointsApplied {
            generation,
            busy_instance_ids: busy.iter().map(ToString::to_string).collect(),
        };
        (report != self.sent).then_some(report)
    }

    pub(super) fn take(&mut self) -> Option<v1::EndpointsApplied> {
        self.sent = self.unsent()?;
        Some(self.sent.clone())
    }

    /// Waits until the report may have changed. Cancel safe.
    pub(super) async fn changed(&mut self) {
        tokio::select! {
            () = changed(&mut self.balancer) => {}
            () = changed(&mut self.network) => {}
        }
    }
}

async fn changed<T>(receiver: &mut Option<watch::Receiver<T>>) {
    let Some(receiver) = receiver else { return pending().await };
    if receiver.changed().await.is_err() {
        pending::<()>().await;
    }
}

#[cfg(test)]
mod tests {
    use skein_common::InstanceId;

    use super::*;

    #[test]
    fn a_generation_waits_for_the_network_update_before_it() {
        let balancer = watch::channel(AppliedEndpoints { generation: 2, busy: Vec::new() }).1;
        let (kernel, network) = watch::channel(NetworkProgress::default());
        let mut reports = AppliedReports::new(Some(balancer), Some(network));
        reports.note_endpoints(1);
        reports.note_network_update(7);
        reports.note_endpoints(2);
        assert_eq!(reports.take().unwrap().generation, 1);
        assert_eq!(reports.take(), None);
        let instance = InstanceId::from_random(1);
        kernel.send_replace(NetworkProgress { is_running: true, processed: 7, draining: [instance].into() });
        let report = reports.take().unwrap();
        assert_eq!((report.generation, report.busy_instance_ids), (2, vec![instance.to_string()]));
    }
}

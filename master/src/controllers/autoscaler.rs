//! The autoscaler's memory and its inputs. See `leadership/sources` for external metrics.

use std::{collections::BTreeMap, mem, sync::Arc};

use parking_lot::{Mutex, MutexGuard};
use skein_common::{NodeId, ServiceId, metric::load::LoadReport};
use skein_master_autoscaler::Autoscaler;
use skein_master_leader::inputs::Load;
use skein_master_state::ClusterState;
use skein_os::clock::ClockAnchor;
use tokio::sync::Notify;

/// Maximum number of reports that wait for a pass: more than all nodes send in a period.
const MAX_REPORTS: usize = 100_000;

/// Identifies an external metric: the service, and the name of the target.
pub type ExternalMetricKey = (ServiceId, String);

/// The state of the leader's autoscaler, shared with the API.
#[derive(Debug, Default)]
pub struct LeaderAutoscaling {
    keeper: Mutex<Autoscaler>,
    reports: Mutex<Vec<(NodeId, Arc<LoadReport>)>>,
    /// External metrics that could be read.
    external: Mutex<BTreeMap<ExternalMetricKey, u64>>,
    /// Why the other external metrics could not be read.
    failures: Mutex<BTreeMap<ExternalMetricKey, String>>,
    clock: Mutex<Option<ClockAnchor>>,
    pub(crate) poked: Notify,
}

impl LeaderAutoscaling {
    /// Locks the autoscaler's memory. Do not hold the lock across an await.
    pub fn keeper(&self) -> MutexGuard<'_, Autoscaler> {
        self.keeper.lock()
    }

    /// Stores the report of one heartbeat. Requests that are waiting for a service without replicas trigger an
    /// immediate pass.
    pub fn record_load_report(&self, node: NodeId, report: &Arc<LoadReport>, state: &ClusterState) {
        let sleeps = |service| state.service(service).is_some_and(|one| one.spec.replicas() == Some(0));
        let wakes = report
            .ports
            .iter()
            .any(|port| (port.front.waiting > 0 || port.front.refused > 0) && sleeps(port.service));
        let mut reports = self.reports.lock();
        if reports.len() < MAX_REPORTS {
            reports.push((node, report.clone()));
        }
        drop(reports);
        if wakes {
            self.poked.notify_one();
        }
    }

    pub(crate) fn take(&self) -> Load {
        let mut clock = self.clock.lock();
        let has_clock_jumped = clock.get_or_insert_with(ClockAnchor::now).clock_set().is_some();
        // The `ClockSet` alert reports this.
        if has_clock_jumped {
            tracing::warn!("the clock was changed; resetting the autoscaler's windows");
            *clock = Some(ClockAnchor::now());
        }
        let reports = mem::take(&mut *self.reports.lock());
        Load { reports, external: self.external.lock().clone(), has_clock_jumped }
    }

    /// Replaces the external metrics. One that has risen triggers an immediate pass.
    pub fn set_external_metrics(
        &self,
        external: BTreeMap<ExternalMetricKey, u64>,
        failures: BTreeMap<ExternalMetricKey, String>,
    ) {
        let mut known = self.external.lock();
        if external.iter().any(|(key, value)| known.get(key).is_some_and(|before| value > before)) {
            self.poked.notify_one();
        }
        *known = external;
        *self.failures.lock() = failures;
    }

    /// The service's unreadable external metrics, as pairs of target name and reason.
    #[must_use]
    pub fn failures(&self, service: ServiceId) -> Vec<(String, String)> {
        let failures = self.failures.lock();
        let own = failures.iter().filter(|((of, _), _)| *of == service);
        own.map(|((_, name), failure)| (name.clone(), failure.clone())).collect()
    }
}

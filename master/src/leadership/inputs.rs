//! Gives the controllers access to what the leader's sessions have collected.

use std::{collections::BTreeMap, ops::Deref, sync::Arc};

use skein_common::{
    NodeId, Timestamp,
    instance::Instance,
    metric::{
        load::LoadReport,
        usage::{HostUsage, InstanceUsage},
    },
};
use skein_master_autoscaler::Autoscaler;
use skein_master_leader::{
    inputs::{Contacts, Inputs, Load, Locked},
    report_queue::ReportQueue,
};
use skein_master_metrics::{alerting::RecordingSince, series::SeriesStore};
use skein_master_planner::{monitored::MonitoredInstance, node_conditions::NodeChecks};

use super::LeaderServices;

impl Inputs for LeaderServices {
    fn random(&self) -> u64 {
        rand::random()
    }

    fn usage(&self, instance: &Instance) -> Option<InstanceUsage> {
        self.measurements.usage.newest(instance.node?, instance.id)
    }

    fn hosts(&self) -> BTreeMap<NodeId, HostUsage> {
        self.measurements.usage.hosts()
    }

    fn measured(&self) -> BTreeMap<NodeId, u16> {
        self.measurements.usage.measured()
    }

    fn node_checks(&self) -> BTreeMap<NodeId, NodeChecks> {
        self.measurements.conditions.checks()
    }

    fn can_back_up(&self) -> bool {
        self.sessions.security.cluster_key().is_some()
            && self.measurements.conditions.any(|_, checks| checks.takes_backups)
    }

    fn take_contacts(&self) -> Contacts {
        self.sessions.receivers.heard.take()
    }

    fn take_load(&self) -> Load {
        self.autoscaler.take()
    }

    fn take_traffic(&self) -> Vec<Arc<LoadReport>> {
        self.measurements.load.take_unjudged()
    }

    fn confirm(&self, instances: &[MonitoredInstance]) -> bool {
        self.sessions.confirm(instances)
    }

    fn reports(&self) -> Locked<'_, ReportQueue> {
        Box::new(self.sessions.receivers.observer.queue.lock())
    }

    fn autoscaler(&self) -> Locked<'_, Autoscaler> {
        Box::new(self.autoscaler.keeper())
    }

    fn recording(&self) -> Option<(Timestamp, RecordingSince)> {
        let history = &self.measurements.history;
        let at = Some(*history.recorded().borrow()).filter(|at| *at != Timestamp::default())?;
        Some((at, RecordingSince { recording_since: at - history.recording_for() }))
    }

    fn series(&self) -> Box<dyn Deref<Target = SeriesStore> + '_> {
        Box::new(self.measurements.history.lock())
    }

    fn masters(&self) -> Vec<String> {
        self.sessions.store.api_addresses()
    }
}

//! WatchServices: selects the changes that a watcher receives, including status-only changes.
//!
//! Invariant: no state is kept between batches, so a watch can be resumed on any master.

use std::{
    collections::{BTreeSet, HashMap},
    sync::Arc,
};

use skein_common::{
    ServiceId,
    access::ReadScope,
    service::{ServiceMode, ServiceSpec},
};
use skein_master_consensus::store::ChangeBatch;
use skein_master_state::{
    ClusterState,
    state::{Service, StateChange},
};
use skein_proto::v1;

use crate::grpc::response::{
    view,
    watch::{SnapshotObjects, Topic, change_type},
};

/// A watch of services: all, or the one with this id or name, and only those with all of these labels.
pub struct ServiceTopic {
    pub service: String,
    pub labels: HashMap<String, String>,
    pub include_status: bool,
    pub scope: ReadScope,
}

/// An empty value matches every value of the label.
pub fn has_labels(spec: &ServiceSpec, wanted: &HashMap<String, String>) -> bool {
    wanted
        .iter()
        .all(|(name, value)| spec.labels.get(name).is_some_and(|has| value.is_empty() || has == value))
}

impl ServiceTopic {
    fn is_about(&self, service: &Service) -> bool {
        self.service.is_empty() || service.spec.name == self.service || service.id.to_string() == self.service
    }

    fn is_wanted(&self, service: &Service) -> bool {
        self.is_about(service) && has_labels(&service.spec, &self.labels)
    }

    /// Services whose record did not change, but whose status may have.
    fn with_new_status<'a>(&self, state: &'a ClusterState, batch: &ChangeBatch) -> Vec<&'a Arc<Service>> {
        if !self.include_status {
            return Vec::new();
        }
        let mut touched: BTreeSet<ServiceId> = BTreeSet::new();
        for change in &batch.changes {
            match change {
                StateChange::Instance { instance, .. } => {
                    touched.insert(instance.service);
                }
                StateChange::Node { node, .. } => {
                    touched.extend(state.instances_on(node.id).map(|instance| instance.service));
                    // The desired number of instances of a global service depends on the nodes.
                    let global = state.services().filter(|service| service.spec.mode == ServiceMode::Global);
                    touched.extend(global.map(|service| service.id));
                }
                // A service's readiness reports the outcome of its `pre_start` step, which is a run.
                StateChange::Service { service, .. } => touched.extend(service.owner),
                StateChange::Event(_) | StateChange::Settings(_) => {}
            }
        }
        for change in &batch.changes {
            if let StateChange::Service { service, .. } = change {
                touched.remove(&service.id);
            }
        }
        let known = touched.into_iter().filter_map(|id| state.service(id));
        known.filter(|service| self.is_wanted(service)).collect()
    }
}

impl Topic for ServiceTopic {
    type Message = v1::WatchServicesResponse;

    fn snapshot<'a>(&'a self, state: &'a ClusterState) -> SnapshotObjects<'a, Self::Message> {
        let matching = state.services().filter(|service| self.is_wanted(service));
        Box::new(matching.map(|service| view::service(state, &self.scope, service)))
    }

    fn changes(&self, state: &ClusterState, batch: &ChangeBatch) -> Vec<v1::ServiceChange> {
        let change = |service: &Service, is_gone| v1::ServiceChange {
            r#type: change_type(is_gone),
            service: Some(view::service(state, &self.scope, service)),
        };
        let changed = batch.changes.iter().filter_map(|one| match one {
            // Report it as deleted if its labels no longer match, because they may have matched before.
            StateChange::Service { service, deleted } if self.is_about(service) => {
                Some(change(service, *deleted || !has_labels(&service.spec, &self.labels)))
            }
            _ => None,
        });
        let mut changes: Vec<_> = changed.collect();
        changes.extend(self.with_new_status(state, batch).into_iter().map(|service| change(service, false)));
        changes
    }
}

#[cfg(test)]
mod tests {
    use skein_common::instance::InstancePhase;
    use skein_master_planner::testing::{Cluster, Planning, replicated};
    use skein_master_state::{CommandKind, state::AppliedCommand};
    use skein_proto::v1::{ChangeType, ReadinessState};

    use super::*;

    fn topic(include_status: bool, labels: &[(&str, &str)]) -> ServiceTopic {
        let labels = labels.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        ServiceTopic { service: String::new(), labels, include_status, scope: ReadScope::default() }
    }

    /// What the watch reports for a command: the type of each change, and whether the service is healthy.
    fn told(topic: &ServiceTopic, cluster: &Cluster, applied: AppliedCommand) -> Vec<(ChangeType, bool)> {
        let batch = ChangeBatch { revision: cluster.state.revision(), changes: applied.changes };
        let healthy = |change: &v1::ServiceChange| {
            let status = change.service.as_ref().and_then(|service| service.status.as_ref());
            status.and_then(|status| status.readiness.as_ref()).map(v1::Readiness::state)
                == Some(ReadinessState::Healthy)
        };
        let changes = topic.changes(&cluster.state, &batch);
        changes.iter().map(|change| (change.r#type(), healthy(change))).collect()
    }

    #[test]
    fn status_only_changes_are_sent_only_with_include_status() {
        let mut cluster = Cluster::new(1);
        let service = cluster.create(replicated("web", 1));
        cluster.plan_out();
        let instance = cluster.live(service)[0].clone();
        let mut observed = instance.observed.clone();
        observed.progress.phase = InstancePhase::Ready;
        let news = skein_common::instance::ReportedStatus::Observed(observed);
        let node = instance.node.expect("it is placed");
        let report = skein_master_state::command::AgentInstanceReport { node, instance: instance.id, news };
        let ready = cluster.accept(CommandKind::Observe { reports: vec![report] });
        assert_eq!(told(&topic(true, &[]), &cluster, ready.clone()), [(ChangeType::Upserted, true)]);
        assert_eq!(told(&topic(false, &[]), &cluster, ready.clone()), []);
        assert_eq!(told(&topic(true, &[("team", "")]), &cluster, ready), []);
    }

    #[test]
    fn a_service_that_stops_matching_the_labels_is_reported_as_deleted() {
        let mut cluster = Cluster::new(1);
        let mut spec = replicated("web", 0);
        spec.labels.insert("team".to_owned(), "a".to_owned());
        let id = cluster.create(spec.clone());
        spec.labels.insert("team".to_owned(), "b".to_owned());
        let changed = cluster.accept(CommandKind::UpdateService { id, expected: None, spec: Arc::new(spec) });
        assert_eq!(
            told(&topic(false, &[("team", "b")]), &cluster, changed.clone()),
            [(ChangeType::Upserted, true)]
        );
        assert_eq!(told(&topic(false, &[("team", "a")]), &cluster, changed), [(ChangeType::Deleted, true)]);
    }
}

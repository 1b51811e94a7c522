//! PlanServices: predicts the effect of a change, and checks whether the state has changed since a plan was made.
//!
//! Invariant: nothing is proposed.
//!
//! See `skein-master-planner` for the prediction.

use std::{collections::BTreeMap, sync::Arc};

use skein_common::{ServiceId, Violations, access::ReadScope, service::ServiceSpec};
use skein_master_consensus::raft::fnv1a;
use skein_master_planner::orchestrator::dry_run::changes::{self, SlotChange, SlotChangeKind};
use skein_master_state::{
    ClusterState, Rejection, authorization::authorize_read, command::Precondition, visibility::HIDDEN,
    workloads::deployments::add_under,
};
use skein_proto::v1;

use crate::{
    current_call,
    grpc::{Api, request::read, response::view, run_for_caller},
    status::CallResult,
};

impl Api {
    pub(super) async fn predict_plan(
        &self,
        request: v1::PlanServicesRequest,
    ) -> CallResult<v1::PlanServicesResponse> {
        let specs = specs(request.specs)?;
        let state = read::complete_state(&self.store, v1::Consistency::Linearizable.into()).await?;
        authorize_specs(&state, &specs)?;
        let (visible, mut remove) = (read::visible(state.clone()), Vec::new());
        for reference in &request.remove {
            remove.push(read::service(&visible, reference)?.id);
        }
        let plan_etag = checked_etag(&state, &specs, &remove, &request.plan_etag)?;
        let known = specs.iter().filter_map(|spec| state.service_by_name(&spec.name));
        let etags = known.map(|s| (s.spec.name.clone(), view::etag(s.modified_revision))).collect();
        let (before, wanted, now) = (state.clone(), specs.clone(), self.store.now());
        let fates =
            run_for_caller(move |waits| changes::predict_changes(&before, &wanted, &remove, now, waits))
                .await?;
        let instances = instances(&state, &current_call::scope(), &specs, &fates);
        Ok(v1::PlanServicesResponse { instances, plan_etag, etags })
    }
}

fn specs(wire: Vec<v1::ServiceSpec>) -> Result<Vec<Arc<ServiceSpec>>, Violations> {
    let (mut specs, mut found) = (Vec::new(), Violations::default());
    for (number, spec) in wire.into_iter().enumerate() {
        match ServiceSpec::try_from(spec) {
            Ok(spec) => specs.push(Arc::new(spec)),
            Err(violations) => add_under(&mut found, "specs", number, violations),
        }
    }
    found.into_result(specs)
}

/// A plan compares the specs with the existing services, so the caller must be able to read both.
pub(in crate::grpc) fn authorize_specs(state: &ClusterState, specs: &[Arc<ServiceSpec>]) -> CallResult<()> {
    let caller = current_call::caller();
    let existing = specs.iter().filter_map(|spec| state.service_by_name(&spec.name)).map(|one| &one.spec);
    for spec in specs.iter().chain(existing) {
        authorize_read(&caller, "change a service that belongs to", spec.stack())?;
    }
    Ok(())
}

/// Returns the etag of a plan. Fails if `expected` is set and differs from it.
pub(in crate::grpc) fn checked_etag(
    state: &ClusterState,
    specs: &[Arc<ServiceSpec>],
    remove: &[ServiceId],
    expected: &str,
) -> Result<String, Rejection> {
    let etag = plan_etag(state, specs, remove);
    if expected.is_empty() || expected == etag {
        return Ok(etag);
    }
    let message = format!(
        "services have changed since the plan with etag {expected} (it would be {etag} now): plan again"
    );
    Err(Rejection::FailedPrecondition { message, precondition: Precondition::StalePlan })
}

/// Identifies the state that a plan depends on: each service's current spec, or the absence of the service.
fn plan_etag(state: &ClusterState, specs: &[Arc<ServiceSpec>], remove: &[ServiceId]) -> String {
    let named = specs.iter().map(|spec| (spec.name.clone(), state.service_by_name(&spec.name)));
    let removed = remove.iter().filter_map(|id| state.service(*id));
    let removed = removed.map(|service| (service.spec.name.clone(), Some(service)));
    let all: BTreeMap<_, _> = named.chain(removed).collect();
    let matters = all.iter().map(|(name, known)| {
        let service = known.filter(|service| !service.deleting);
        (name, service.map(|service| (service.id, service.generation, &service.spec)))
    });
    let matters: Vec<_> = matters.collect();
    format!("{:016x}", skein_msgpack::to_vec(&matters).map_or(0, |bytes| fnv1a(&bytes)))
}

/// The changes that `specs` cause. Outside the scope, it shows only that an instance would be preempted.
pub(in crate::grpc) fn instances(
    state: &ClusterState,
    scope: &ReadScope,
    specs: &[Arc<ServiceSpec>],
    changes: &[SlotChange],
) -> Vec<v1::PlannedInstance> {
    let shown = changes.iter().filter_map(|change| {
        let is_visible = scope.includes(state.stack_of_service(change.service).unwrap_or_default())
            || specs.iter().any(|spec| spec.name == change.service_name);
        if is_visible {
            return Some(instance(state, change));
        }
        (change.what == SlotChangeKind::Preempted).then(|| v1::PlannedInstance {
            service_id: String::new(),
            service_name: HIDDEN.to_owned(),
            name: HIDDEN.to_owned(),
            reason: String::new(),
            ..instance(state, change)
        })
    });
    shown.collect()
}

fn instance(state: &ClusterState, fate: &SlotChange) -> v1::PlannedInstance {
    let change = match fate.what {
        SlotChangeKind::Created => v1::PlannedChange::Created,
        SlotChangeKind::Replaced => v1::PlannedChange::Replaced,
        SlotChangeKind::Preempted => v1::PlannedChange::Preempted,
        SlotChangeKind::Removed => v1::PlannedChange::Removed,
        SlotChangeKind::Pending => v1::PlannedChange::Pending,
    };
    let node =
        |node: Option<skein_common::NodeId>| node.map(|node| state.node_name(node)).unwrap_or_default();
    v1::PlannedInstance {
        service_id: state.service(fate.service).map(|service| service.id.to_string()).unwrap_or_default(),
        service_name: fate.service_name.clone(),
        name: fate.name.clone(),
        change: change.into(),
        from_node_name: node(fate.from),
        to_node_name: node(fate.to),
        reason: fate.reason.clone(),
    }
}

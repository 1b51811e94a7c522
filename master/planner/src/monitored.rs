//! Finds the instances whose nodes must confirm the end of a monitoring period.
//!
//! A node that is cut off reports no crash, and one that returns is Ready before its reports are committed. The state
//! alone therefore cannot show that an instance has stayed ready.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use skein_common::{ServiceId, Timestamp, instance::Instance};
use skein_master_state::{
    ClusterState,
    command::{Plan, RolloutVerdict},
    rollout_readiness,
    state::Service,
};

/// An instance, and the end of its monitoring period.
pub type MonitoredInstance = (Arc<Instance>, Timestamp);

pub(crate) fn instances(state: &ClusterState, service: &Service, period: Duration) -> Vec<MonitoredInstance> {
    if service.job.is_some() || period.is_zero() {
        return Vec::new();
    }
    let serving = state.instances_of(service.id).filter(|one| state.is_serving(one) && state.is_current(one));
    serving.filter_map(|one| Some((one.clone(), one.ready_since? + period))).collect()
}

/// Removes the successful rollouts, canaries and handovers that are not confirmed yet. Returns their services, which
/// must be planned again.
pub fn withhold_unconfirmed(
    state: &ClusterState,
    plan: &mut Plan,
    is_confirmed: &dyn Fn(&[MonitoredInstance]) -> bool,
) -> BTreeSet<ServiceId> {
    use RolloutVerdict::{CanariesReady, Complete, Promote};
    let successes =
        plan.rollouts.iter().filter(|step| matches!(step.verdict, Complete | CanariesReady | Promote));
    let services = successes.map(|step| step.service).chain(plan.handovers.iter().map(|step| step.service));
    let withheld: BTreeSet<_> = services
        .filter_map(|id| state.service(id))
        .filter(|service| !is_confirmed(&instances(state, service, period(service))))
        .map(|service| service.id)
        .collect();
    plan.rollouts.retain(|step| !withheld.contains(&step.service));
    plan.handovers.retain(|step| !withheld.contains(&step.service));
    withheld
}

fn period(service: &Service) -> Duration {
    rollout_readiness::policy(service).monitoring_period()
}

#[cfg(test)]
mod tests {
    use skein_common::InstanceId;

    use super::*;
    use crate::{PlanScope, testing::*};

    #[test]
    fn a_rollout_completes_only_if_its_node_has_responded_since_the_monitoring_period() {
        let (mut cluster, mut web) = (Cluster::new(1), spec("web"));
        web.update.monitor = Duration::from_hours(1);
        let id = cluster.create(web.clone());
        cluster.settle();
        cluster.update(id, with_image(web, "web:2"));
        cluster.settle();
        let (state, later) = (&cluster.state, cluster.now + Duration::from_hours(1));
        for (heard, completed) in [(cluster.now, 0), (later, 1)] {
            let mut plan =
                crate::plan(state, &PlanScope::All, later, &mut || InstanceId::from_random(1)).plan;
            let withheld =
                withhold_unconfirmed(state, &mut plan, &|all| all.iter().all(|(_, end)| heard >= *end));
            assert_eq!((plan.rollouts.len(), withheld.len()), (completed, 1 - completed));
        }
    }
}

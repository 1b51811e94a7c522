//! Gives up the instances that a withdrawn node does not start, if another node can take them.
//!
//! Invariant: a start that completes late creates no second writer. A request to an engine cannot be recalled, so only an
//! interchangeable instance is replaced immediately. Any other needs its agent's report that it has stopped.

use skein_common::{node::Liveness, service::UpdateOrder};
use skein_master_state::state::Service;

use super::draft::PlanDraft;
use crate::disruption::{self, Purpose, Ruling};

pub(super) fn give_up(draft: &mut PlanDraft<'_>, service: &Service) {
    let state = draft.state;
    for instance in state.instances_of(service.id).filter(|one| one.has_stalled_start()) {
        let node = draft
            .node_of(instance)
            .filter(|node| node.liveness == Liveness::Ready && node.withdrawn.is_some());
        let Some(node) = node.filter(|_| draft.node_after(instance, instance.generation).is_some()) else {
            continue;
        };
        let reason = format!("node {} does not start it", node.description.name);
        // The ruling knows only of data that has been written already.
        let is_stateless = state.spec_of(instance).is_some_and(|spec| spec.data_mounts().next().is_none());
        // Until a container has run, nothing shows whether its image declares a volume.
        let is_presumed = service.spec.update.order == UpdateOrder::Automatic
            && !disruption::is_declared_interchangeable(&service.spec);
        if is_stateless
            && !is_presumed
            && Purpose::Rebalance.assess(state, draft.now).ruling(instance) == Ruling::Allow
        {
            draft.write_off(instance, reason);
        } else if instance.observed.container_id.is_empty()
            && !disruption::is_spared_from_preemption(state, instance)
        {
            // Without a container, the agent does not need its engine to confirm the stop.
            draft.evict(instance, reason);
        }
    }
}

#[cfg(test)]
mod tests {
    use skein_common::{
        InstanceId,
        instance::{InstanceCause, InstancePhase},
        service::{RestartCondition, ServiceSpec},
    };
    use skein_master_state::{CommandKind, FeatureLevel};

    use crate::testing::*;

    /// The first replica stalls with this container, and its node is withdrawn.
    fn stalled(spec: ServiceSpec, container: &str) -> (Cluster, InstanceId) {
        let mut cluster = Cluster::new(2);
        cluster.accept(CommandKind::RaiseLevel { level: FeatureLevel::NEWEST });
        let service = cluster.create(spec);
        cluster.plan_out();
        let first = cluster.live(service).remove(0);
        cluster.report_change(first.id, |observed| {
            (observed.reported_cause, observed.container_id) =
                (Some(InstanceCause::Stalled), container.to_owned());
        });
        assert!(!cluster.step(), "a slow start on a healthy node continues");
        cluster
            .accept(CommandKind::WithdrawNode { id: first.node.unwrap(), cause: Some("hangs".to_owned()) });
        (cluster, first.id)
    }

    fn placed(cluster: &mut Cluster) -> usize {
        cluster.plan_out();
        cluster.state.instances().filter(|one| one.node.is_some()).count()
    }

    #[test]
    fn an_interchangeable_instance_is_replaced_unless_it_starts_first() {
        for (has_started, instances) in [(false, 3), (true, 2)] {
            let (mut cluster, first) = stalled(replicated("web", 2), "c1");
            let plan = cluster.plan().plan;
            if has_started {
                cluster.report(first, InstancePhase::Ready);
            }
            cluster.apply_plan(plan);
            assert_eq!(placed(&mut cluster), instances);
        }
    }

    #[test]
    fn a_singleton_is_replaced_only_after_its_agent_has_stopped_it() {
        let (mut cluster, first) = stalled(spec("db"), "");
        assert_eq!(placed(&mut cluster), 1);
        assert!(!cluster.state.instance(first).unwrap().is_live());
        cluster.report(first, InstancePhase::Stopped);
        assert_eq!(placed(&mut cluster), 2);
    }

    #[test]
    fn an_instance_stays_if_it_could_run_twice_or_fits_nowhere_else() {
        let mut once = spec("once");
        once.restart.condition = RestartCondition::None;
        let large = reserving(replicated("large", 2), 0, 5 * GIB);
        for (spec, container) in [(spec("db"), "c1"), (once, ""), (global("logs"), ""), (large, "")] {
            assert!(!stalled(spec.clone(), container).0.step(), "{}", spec.name);
        }
    }
}

//! Tests the holds and counts that are derived from a service.

use std::sync::Arc;

use skein_common::{
    Revision,
    service::{AutoscaleMode, AutoscalePolicy},
};

use super::*;
use crate::{
    state::AutoscaleState,
    testing::{Cluster, replicated},
    workloads::command_runs::PendingSteps,
};

const FIRST: Slot = Slot::Number(1);
const STOP: ServiceStop = ServiceStop { phase: StopPhase::Stopping, since: Revision(1) };

fn web(replicas: u32) -> (ClusterState, Service) {
    let mut cluster = Cluster::new(1);
    let id = cluster.create(replicated("web", replicas));
    let service = Service::clone(cluster.state.service(id).unwrap());
    (cluster.state, service)
}

#[test]
fn a_handover_keeps_replicas_until_the_service_is_stopped() {
    let (_, mut service) = web(2);
    assert_eq!(service.wanted_replicas(), Some(2));
    service.deleting = true;
    assert_eq!(service.wanted_replicas(), Some(0));
    service.held_as = Some(HeldVersion { generation: Generation(1), replicas: 3 });
    assert_eq!(service.wanted_replicas(), Some(3));
    service.lifecycle.stop = Some(STOP);
    assert_eq!(service.wanted_replicas(), Some(0));
}

#[test]
fn a_hold_of_the_service_precedes_a_hold_of_its_replica() {
    let (state, mut service) = web(2);
    service.lifecycle.completed.insert(FIRST);
    assert_eq!(state.creation_hold(&service, FIRST), Some(Hold::Finished));
    assert_eq!(state.creation_hold(&service, Slot::Number(2)), None);
    service.lifecycle.stop = Some(STOP);
    assert_eq!(state.creation_hold(&service, FIRST), Some(Hold::Stopped(STOP)));
    service.deleting = true;
    assert_eq!(state.creation_hold(&service, FIRST), Some(Hold::Retired));
}

#[test]
fn an_earlier_generation_is_placed_during_steps_only_if_there_is_a_fallback() {
    let (state, service) = web(1);
    let (old, new) = (Generation(1), Generation(2));
    let mut service = Service { generation: new, kept: vec![old], ..service };
    for fallback in [None, Some(old)] {
        let steps = PendingSteps { next: 0, fallback };
        service.await_steps(steps);
        let hold = |generation| state.placement_holds(&service, FIRST, generation).next();
        assert_eq!(hold(new), Some(Hold::Waiting(Wait::Steps(steps))));
        assert_eq!(hold(old).is_none(), fallback.is_some());
        assert_eq!(service.held_generation(), fallback);
    }
}

#[test]
fn clients_and_masters_agree_on_which_autoscaled_services_are_scaled_to_zero() {
    let policy = |min| AutoscalePolicy { min, ..AutoscalePolicy::new(3) };
    let disabled = AutoscalePolicy { mode: AutoscaleMode::Off, ..policy(0) };
    for (policy, asleep, expected) in
        [(policy(0), true, false), (policy(1), false, true), (disabled, false, true)]
    {
        let (_, mut service) = web(0);
        Arc::make_mut(&mut service.spec).autoscale = Some(Box::new(policy));
        service.autoscale =
            Some(Arc::new(AutoscaleState { asleep, stopped: !asleep, ..AutoscaleState::default() }));
        assert_eq!(service.is_scaled_to_zero(), expected);
        assert_eq!(
            service.spec.is_scaled_to_zero(ZeroCause::Unknown),
            expected,
            "{:?}",
            service.spec.autoscale
        );
    }
}

//! Which instances of a project share a container, which are retried, and which receive traffic while unhealthy.

use skein_common::{
    InstanceId, Timestamp,
    instance::{Instance, ObservedProcess},
    service::{ProjectMembership, RESTARTED_LABEL, RestartCondition, UpdateOrder},
};
use skein_master_state::workloads::lifecycle::{StackAction, StartOptions};

use super::{
    lifecycle::{start, unstarted},
    *,
};
use crate::{orchestrator::missing_containers, testing::node};

fn member(replicas: u32) -> ServiceSpec {
    let mut spec = publishing(service("web", "v1"), 80, PortPublishing::Ingress { port: None });
    spec.container.change_options(|options| options.project = Some(ProjectMembership::default()));
    (spec.restart.condition, spec.restart.only_servers) = (RestartCondition::OnFailure, true);
    ServiceSpec { mode: ServiceMode::Replicated { replicas }, ..spec }
}

fn live(test: &Test) -> Vec<Arc<Instance>> {
    test.cluster.state.instances().filter(|one| one.is_live()).cloned().collect()
}

fn restart() -> StackAction {
    StackAction::Restart(StartOptions::default())
}

#[test]
fn a_start_and_a_restart_return_to_the_container_and_its_ports() {
    for order in [UpdateOrder::StopFirst, UpdateOrder::StartFirst] {
        let mut spec = member(3);
        spec.update.order = order;
        let mut test = Test::deployed(stack([spec]));
        let containers = |test: &Test| {
            let all = live(test)
                .into_iter()
                .map(|one| (one.lineage.unwrap_or(one.id), one.node, one.ports.clone()));
            std::collections::BTreeSet::from_iter(all)
        };
        let before = containers(&test);
        // After two minutes, a replica would move there to restore the spread.
        test.cluster.add_node(node("empty"));
        for action in [StackAction::Stop, start(false), restart(), restart(), restart()] {
            test.control(action);
            test.run(22);
        }
        assert_eq!(containers(&test), before);
        assert!(live(&test).iter().all(|one| one.generation.0 == 4));
    }
}

#[test]
fn an_update_a_forced_recreation_and_an_instance_restart_get_a_new_container() {
    let mut forced = member(1);
    forced.container.labels.insert(RESTARTED_LABEL.to_owned(), "now".to_owned());
    for spec in [Some(with_image(member(1), "v2")), Some(forced), None] {
        let mut test = Test::deployed(stack([member(1)]));
        let old = live(&test).remove(0);
        if let Some(spec) = spec {
            test.deploy(stack([spec])).unwrap();
            test.control(restart());
        } else {
            let successor = InstanceId::from_random(test.cluster.bits());
            test.cluster.accept(CommandKind::RestartInstance {
                id: old.service,
                instance: old.id,
                successor,
            });
        }
        test.run(30);
        let new = live(&test).remove(0);
        assert_eq!(new.node, old.node);
        assert_ne!(new.lineage.unwrap_or(new.id), old.id);
    }
}

#[test]
fn a_start_uses_the_containers_that_were_created_for_the_current_definition() {
    let missing = |test: &mut Test| {
        let state = test.cluster.state.clone();
        let services = Vec::from_iter(state.services().cloned());
        missing_containers(&state, &services, &mut || InstanceId::from_random(test.cluster.bits()))
    };
    for mut test in [Test::new(), Test::deployed(stack([member(2)]))] {
        assert_eq!(missing(&mut test), []);
        test.deploy(unstarted(stack([with_image(member(2), "v2")]))).unwrap();
        test.run(5);
        let (created, late) = (missing(&mut test), missing(&mut test));
        test.control(StackAction::Create(created.clone()));
        for new in &created {
            test.cluster.report_change(new.id, |one| {
                (one.progress.phase, one.container_id) = (InstancePhase::Stopped, new.id.to_string());
            });
        }
        test.control(StackAction::Create(late));
        test.run(5);
        assert_eq!((live(&test), missing(&mut test)), (vec![], vec![]));
        test.control(start(false));
        test.run(5);
        let lineages = Vec::from_iter(live(&test).iter().filter_map(|one| one.lineage));
        assert_eq!(lineages.len(), 2);
        assert!(created.iter().all(|new| lineages.contains(&new.id)));
    }
}

#[test]
fn a_failed_script_stays_down_after_a_prune() {
    let mut test = Test::deployed(stack([member(1)]));
    test.cluster.report_change(live(&test)[0].id, |one| {
        (one.progress.phase, one.exit_code, one.container_id) =
            (InstancePhase::Failed, Some(1), String::new());
    });
    test.run(30);
    assert_eq!(live(&test), []);
}

#[test]
fn a_server_is_remembered_until_its_command_changes() {
    let mut test = Test::deployed(stack([member(1)]));
    test.cluster.report_change(live(&test)[0].id, |one| one.has_served = true);
    let mut script = member(1);
    script.container.command.push("import".to_owned());
    for (spec, needs_evidence) in [(with_image(member(1), "v2"), false), (script, true)] {
        test.finish(stack([spec]));
        assert_eq!(
            test.cluster.state.restart_policy_of(&live(&test)[0]).unwrap().only_servers,
            needs_evidence
        );
    }
}

#[test]
fn an_unhealthy_replica_loses_traffic_only_while_another_is_ready() {
    let mut spec = member(2);
    spec.ports[0].publish = PortPublishing::Ingress { port: Some(80) };
    let mut test = Test::deployed(stack([spec]));
    for (instance, count) in live(&test).into_iter().zip([1, 2]) {
        test.cluster.report_change(instance.id, |one| {
            one.readiness = one.readiness.with(false);
            one.process = Some(ObservedProcess {
                started_at: Timestamp::default(),
                is_checked: true,
                is_last_resort: true,
            });
        });
        assert_eq!(
            test.cluster.state.endpoints_of(instance.service).unwrap().ports[0].endpoints.len(),
            count
        );
    }
}

//! Deployments that create a service with data again, in another mode.

use skein_common::service::{RestartCondition, ServiceMode};
use skein_master_state::{invariant, workloads::lifecycle::StackCommand};

use super::*;

fn as_job(mut spec: ServiceSpec) -> ServiceSpec {
    spec.restart.condition = RestartCondition::OnFailure;
    ServiceSpec { mode: ServiceMode::Job { completions: 1, parallelism: 1 }, ..spec }
}

impl SurveyedCluster {
    fn change_mode(&mut self, spec: ServiceSpec) -> Result<(), String> {
        let deploy = DeployStack {
            stack: "shop".to_owned(),
            services: vec![Arc::new(as_job(spec))],
            changes_modes: true,
            id_seed: self.cluster.bits(),
            ..Default::default()
        };
        self.submit(CommandKind::DeployStack(Arc::new(deploy)))
    }

    /// The containers run until the cluster settles.
    fn begin_stop(&mut self) {
        self.cluster
            .accept(CommandKind::ControlStack(Arc::new(StackCommand::new("shop", StackAction::Stop))));
        self.cluster.plan_out();
    }
}

#[test]
fn a_mode_changes_only_after_the_last_container_has_stopped() {
    let (mut site, db) = (SurveyedCluster::with_data(&[("n2", "data")]), || project("db", &["data"]));
    let old = site.runs_on(db(), "n2");
    assert!(site.change_mode(db()).unwrap_err().contains("spec.mode cannot be changed"));
    site.begin_stop();
    assert!(site.change_mode(db()).unwrap_err().contains("db.1 has not stopped"));
    site.cluster.settle();
    site.rejects(as_job(db()), "spec.mode cannot be changed");

    let run = ServiceId::from_random(site.cluster.bits());
    site.cluster.accept(CommandKind::RunOneOff { id: old, run, one_off: OneOff::default().into() });
    assert!(site.change_mode(db()).unwrap_err().contains("which would end"));
    site.cluster.accept(CommandKind::DeleteService { id: run, expected: None });

    site.change_mode(db()).unwrap();
    assert!(site.cluster.state.service(old).is_none() && site.cluster.state.service(run).is_none());
    let new = site.cluster.state.service_by_name("db").unwrap().id;
    assert_eq!(node_of(&mut site.cluster, new), Some(site.cluster.node("n2")));
    assert_eq!(invariant::check(&site.cluster.state), []);
}

#[test]
fn a_mode_change_treats_data_like_a_removal_and_a_deployment() {
    for (spec, is_accepted) in [
        (project("db", &["data"]), true),
        (project("db", &[]), false),
        (on("n3", project("db", &["data"])), false),
    ] {
        let [in_one_step, in_two_steps] = [false, true].map(|removes_first| {
            let mut site = SurveyedCluster::with_data(&[("n2", "data")]);
            let old = site.runs_on(project("db", &["data"]), "n2");
            site.begin_stop();
            site.cluster.settle();
            if removes_first {
                remove(&mut site.cluster, old);
            }
            let result = site.change_mode(spec.clone());
            let state = &site.cluster.state;
            let nodes: BTreeSet<_> =
                state.volumes().nodes_with("data").map(|id| state.node_name(id)).collect();
            (result, nodes)
        });
        assert_eq!(in_one_step, in_two_steps);
        assert_eq!(in_one_step.0.is_ok(), is_accepted, "{in_one_step:?}");
    }
}

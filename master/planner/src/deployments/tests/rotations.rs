//! What a secret that a user sets does to jobs, rollouts and rollbacks.

use skein_common::{ConfigId, access::Digest, service::rollout::RolloutControl};
use skein_master_state::access::AccessCommand;

use super::{jobs::job, *};

fn version_id(number: u8) -> ConfigId {
    ConfigId::from_random(u64::from(number) << 32)
}

fn using_key(spec: ServiceSpec) -> DeployStack {
    let mut spec = mounting("key", spec);
    spec.container.configs[0].secret = true;
    stack([spec])
}

impl Test {
    fn with_key() -> Self {
        let mut test = Self::new();
        test.set_key(1);
        test
    }

    fn set_key(&mut self, number: u8) {
        self.rotate_key(number, true);
    }

    /// Version 0.7 has logged `keeps_results: false`.
    fn rotate_key(&mut self, number: u8, keeps_results: bool) {
        self.cluster.accept(CommandKind::Access(AccessCommand::SetSecret {
            id: version_id(number),
            name: "key".to_owned(),
            labels: BTreeMap::new(),
            sealed: vec![number].into(),
            fingerprint: Digest([number; 32]),
            create_only: false,
            defer_rollout: false,
            keeps_results,
            cluster_key: None,
        }));
    }

    fn control_web(&mut self, control: RolloutControl) {
        let id = self.service("web").id;
        self.cluster.accept(CommandKind::ControlRollout { id, expected: None, control });
    }
}

#[test]
fn a_rotation_neither_interrupts_nor_repeats_a_single_attempt() {
    let mut test = Test::with_key();
    test.deploy(using_key(job("v1"))).unwrap();
    test.cluster.settle();
    test.set_key(2);
    assert_eq!(test.service("job").generation.0, 1);
    test.run(5);
    assert_eq!((test.finish(using_key(job("v1"))), test.runs.len()), (Succeeded, 1));
    assert!(test.service("job").spec.uses_config(version_id(2)));
}

#[test]
fn a_rotation_does_not_run_a_job_that_has_completed_or_that_a_rollback_has_restored() {
    let version = |image| {
        let mut spec = job(image);
        spec.job.backoff_limit = 3;
        using_key(spec)
    };
    for (keeps_results, runs) in [(true, &["v1", "v2"][..]), (false, &["v1", "v2", "v2"])] {
        let mut test = Test::with_key();
        test.finish(version("v1"));
        test.finish(version("v2"));
        test.rotate_key(2, keeps_results);
        test.run(5);
        test.roll_back();
        test.rotate_key(3, keeps_results);
        test.run(5);
        assert_eq!(test.runs, runs);
    }
}

#[test]
fn a_rotation_does_not_resume_a_rollout() {
    let mut test = Test::with_key();
    test.finish(using_key(service("web", "v1")));
    test.deploy(using_key(service("web", "v2"))).unwrap();
    test.control_web(RolloutControl::Pause);
    test.set_key(2);
    test.run(30);
    assert_eq!(test.running(), ["web=v1"]);
}

#[test]
fn a_service_rollback_keeps_a_rotation_unless_it_undoes_only_that() {
    for (to, expected) in [(1, 2), (2, 1)] {
        let mut test = Test::with_key();
        test.finish(using_key(service("web", "v1")));
        test.finish(using_key(service("web", "v2")));
        test.set_key(2);
        test.run(30);
        test.control_web(RolloutControl::Undo { to: Some(skein_common::service::Generation(to)) });
        assert!(test.service("web").spec.uses_config(version_id(expected)), "generation {to}");
    }
}

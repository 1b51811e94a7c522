//! Examples of tasks that wait for a container which the engine does not stop.

use skein_common::InstanceId;

use super::*;

/// Longer than the default stop grace period and a retry, and shorter than the step's limit.
const WHILE: Duration = Duration::from_secs(30);

/// A task that has told `db` and `web` to stop.
struct Stopping {
    leader: Leader,
    task: VolumeTaskId,
    services: [ServiceId; 2],
    instances: [InstanceId; 2],
}

impl Stopping {
    fn new(is_restore: bool) -> Self {
        let mut leader = Leader::new();
        let services =
            [nightly("db", "data"), with_volumes("web", &["data"])].map(|spec| leader.deploy(spec));
        let instances = services.map(|service| leader.0.live(service)[0].id);
        if is_restore {
            leader.queue_restore(services[0], leader.runs_on(services[0]).unwrap()).unwrap();
        } else {
            leader.respond(TaskStep::Opening);
        }
        assert_eq!(leader.steps_without_agents(), [TaskStep::Stopping]);
        let task = leader.planner().tasks.active().next().unwrap().id;
        Self { leader, task, services, instances }
    }

    fn report_failed_stop(&mut self, instance: InstanceId, cause: InstanceCause) {
        self.leader.0.report_change(instance, |observed| {
            (observed.progress.phase, observed.reported_cause) = (InstancePhase::Stopping, Some(cause));
            observed.message = "no exit event".to_owned();
        });
    }

    fn steps_after(&mut self, time: Duration) -> Vec<TaskStep> {
        self.leader.0.pass(time);
        self.leader.steps_without_agents()
    }
}

#[test]
fn a_stalled_stop_ends_the_task_and_the_stopped_replica_resumes() {
    for is_restore in [false, true] {
        let mut test = Stopping::new(is_restore);
        let ([db, web], [stopped, stuck]) = (test.services, test.instances);
        test.leader.0.report(stopped, InstancePhase::Stopped);
        test.report_failed_stop(stuck, InstanceCause::Other);
        assert_eq!(test.steps_after(WHILE), [TaskStep::Stopping]);
        test.report_failed_stop(stuck, InstanceCause::Stalled);
        assert_eq!(test.steps_after(Duration::ZERO), []);
        let (state, node) = (&test.leader.0.state, test.leader.runs_on(db).unwrap());
        assert_eq!(
            state.volume_tasks().get(test.task).unwrap().problem,
            format!("web.1 cannot be stopped: no exit event; check Docker on {}", state.node_name(node))
        );
        assert_eq!(state.volumes().stopped_for(web, SLOT), None);
    }
}

#[test]
fn an_earlier_stall_does_not_end_the_task_before_the_agent_has_retried() {
    let mut test = Stopping::new(true);
    let [stopped, stuck] = test.instances;
    test.leader.0.report(stopped, InstancePhase::Stopped);
    test.report_failed_stop(stuck, InstanceCause::Stalled);
    assert_eq!(test.steps_after(Duration::from_secs(20)), [TaskStep::Stopping]);
    test.leader.0.report(stuck, InstancePhase::Stopped);
    assert_eq!(test.steps_after(Duration::ZERO), [TaskStep::Writing]);
}

#[test]
fn a_task_outlasts_an_engine_that_stops_nothing_until_a_new_replica_waits() {
    let mut test = Stopping::new(false);
    for instance in test.instances {
        test.report_failed_stop(instance, InstanceCause::Stalled);
    }
    let unrelated = test.leader.0.create(reserving(with_volumes("huge", &["other"]), 100, 1 << 50));
    assert_eq!(test.steps_after(WHILE), [TaskStep::Stopping]);
    assert_eq!(test.leader.runs_on(unrelated), None);
    let new = test.leader.0.create(with_volumes("worker", &["data"]));
    assert_eq!(test.steps_after(Duration::ZERO), []);
    assert!(test.leader.runs_on(new).is_some());
}

//! Runs seeds of the simulator, and replays the bugs that it found as named scenarios.
//!
//! A failing seed prints its story or its trace, and the command that repeats the run.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)] // the allowance for tests does not reach their helper functions

mod isolation;
mod visibility;

use skein_sim::{
    Action, CONTROL_PLANE, Defect, Promise, Release, SimCluster, SimOutcome, SimSettings, StackControl, Step,
    Story, Survey, Workload,
};

/// Number of short runs. They are split, so that two cores share them.
const SEEDS: u64 = 160;

/// Seeds that failed once, and the bug that each of them found. Each bug also has a table test or a unit test, because
/// a seed produces another run as soon as the simulator draws an additional random number.
const FOUND: &[(u64, &str)] = &[
    (1799, "an agent without its checkpoint ran an instance that had ended"),
    (3797, "the same, of an instance that had completed"),
    (1266, "attempt 3 was told and lost in a crash; the running attempt 2 was ended"),
    (1796, "the same, by a restart of the agent"),
    (3195, "the same, when everything crashed"),
    (2130, "a word arrived while the verdict on its node was being committed: no fault"),
    (2250, "the same, 4 ms before the commit"),
    (3327, "the same, of a Hello after a new leader's grace"),
    (3997, "the same, of a node that was back when all was healed"),
    (3998, "the same, with two nodes"),
    (2740, "a start took effect after its instance was told as Stopped"),
    (305, "a node that registered and lost its stream was given up at once"),
    (786, "the same, of a node that the brake had held"),
    (4518, "a successor was placed although its predecessor's node was back"),
    (7339, "the same, in an update"),
    (16436, "a start failed because an earlier life's start was first"),
    (20631, "a stopped container was started once more by an earlier life's start"),
    (22968, "the same, of one that was killed: its next attempt ran beside it"),
    (27685, "a stopped container was started once more, while its successor ran"),
    (8660, "only words to a pending instance were out of date: no fault"),
    (9595, "an update waited for a back-off that names a port, and peace was declared too early: no fault"),
    (711, "a late start of a container that had been removed: no fault"),
    (287, "nobody was asked again to give way when the disruption limit allowed it"),
    (8259, "the same"),
    (4644, "peace was declared during a back-off beside a crowded service: no fault"),
    (2, "an agent that lost its data began to count restarts anew"),
    (6, "who served was scaled down, and who did not serve stayed"),
    (131, "a plan replaced what failed and went back to an earlier generation: no fault"),
];

/// The same for runs with jobs.
const FOUND_WITH_JOBS: &[(u64, &str)] = &[
    (8161, "a slot that was done gave way to somebody more important, and was done again"),
    (4046, "peace was declared while a job waited for the end of another: no fault"),
    (5, "a plan that lost instances with their node let another one of their service give way"),
];

/// The same for runs with all features.
const FOUND_IN_THE_MIXTURE: &[(u64, &str)] = &[
    (2, "a plan that lost instances with their node let another one of their service give way"),
    (82, "who served was scaled down, and who did not serve stayed"),
    (190, "an agent that lost its data began to count restarts anew"),
];

/// `make test` runs every tenth seed or step. CI and `make test-all` run all of them.
fn stride() -> usize {
    if std::env::var_os("SKEIN_TEST_ALL").is_some() { 1 } else { 10 }
}

/// Checks that the seeds cover these events, if all of them have run.
#[track_caller]
fn assert_covers(survey: &Survey, events: &[&str]) {
    for event in events.iter().filter(|_| stride() == 1) {
        assert!(survey.happened.contains_key(*event), "no story has {event}: {:?}", survey.happened);
    }
}

/// Runs the seeds. Reports the first failure in full, and each of the others in one line.
#[track_caller]
fn run_all(workload: Workload, seeds: impl Iterator<Item = u64>) -> Survey {
    let survey = workload.survey(seeds.step_by(stride()));
    println!("{}", survey.coverage);
    if let Some((promise, seeds)) = survey.violations.first_key_value() {
        panic!("{}\n{promise:?} is broken by: {seeds:#?}", workload.explain(seeds[0].0, *promise, false));
    }
    survey
}

#[track_caller]
fn passed(outcome: SimOutcome) {
    assert!(outcome.violations.is_empty(), "{:#?}", outcome.violations);
}

#[test]
fn stories_keep_the_promises() {
    let survey = run_all(Workload::Story, 0..SEEDS / 4);
    let events = [
        "MachineOmitted",
        "MasterAdded",
        "StateRestored",
        "NodeAdmitted",
        "NodeDown",
        "NodeDrained",
        "NodeRebooted",
        "NodeRemoved",
        "RunStarted",
        "VolumesRestored",
        "TrafficMoved",
    ];
    assert_covers(&survey, &events);
}

#[test]
fn further_stories_keep_the_promises() {
    run_all(Workload::Story, SEEDS / 4..SEEDS / 2);
}

#[test]
fn alerts_fire_during_outages_and_only_then() {
    let survey = run_all(Workload::Unattended, 0..3);
    for promise in [Promise::OutagesRaiseAlerts, Promise::HealthyClustersAreQuiet] {
        assert!(stride() > 1 || survey.coverage.checked(promise) > 0, "no story checks {promise:?}");
    }
}

#[test]
fn rolling_reboots_survive_the_loss_of_the_leader_at_any_step() {
    for proposals in (1..).step_by(3 * stride()) {
        let steps = [
            (Action::DeployStack(Release::default()), 60),
            (Action::RebootAll { allow_interruption: true }, 2),
            (Action::CrashLeaderAfter(proposals), 700),
        ];
        let steps = steps.map(|(action, pause)| Step { action, pause }).to_vec();
        let outcome = SimCluster::play(&Story { seed: proposals, nodes: 3, steps });
        let happened = outcome.happened.clone();
        passed(outcome);
        assert_eq!(happened.get("NodeRebooted"), Some(&3), "{proposals}: {happened:?}");
        if !happened.contains_key("LeaderCrashed") {
            return assert!(proposals > 30, "the story has only {proposals} steps");
        }
    }
}

#[test]
fn stops_and_removals_survive_the_loss_of_the_leader_at_every_step() {
    for proposals in (1..).step_by(stride()) {
        let mut steps =
            vec![(Action::DeployStack(Release::default()), 60), (Action::CrashLeaderAfter(proposals), 0)];
        steps.extend(
            [StackControl::Stop, StackControl::Start, StackControl::Remove]
                .map(|one| (Action::ControlStack(one), 60)),
        );
        let steps = steps.into_iter().map(|(action, pause)| Step { action, pause }).collect();
        let outcome = SimCluster::play(&Story { seed: proposals, nodes: 2, steps });
        let happened = outcome.happened.clone();
        passed(outcome);
        if !happened.contains_key("LeaderCrashed") {
            return assert!(
                happened.contains_key("ServiceStarted") && happened.contains_key("ServiceDeleted"),
                "{happened:?}"
            );
        }
    }
}

/// Two clients deploy at once, and the masters roll a third version back.
#[test]
fn deployments_survive_the_loss_of_the_leader_at_every_step() {
    let renamed = Release { is_green: true, changes_port: true, ..Release::default() };
    let faulty = Release { defect: Some(Defect::Crashes), rolls_back: true, ..Release::default() };
    for proposals in (1..).step_by(stride()) {
        let steps = [
            (Action::DeployStack(Release::default()), 60),
            (Action::CrashLeaderAfter(proposals), 0),
            (Action::DeployStack(Release { standby: Some(1), ..renamed }), 0),
            (Action::DeployStack(renamed), 90),
            (Action::DeployStack(faulty), 90),
        ];
        let steps = steps.map(|(action, pause)| Step { action, pause }).to_vec();
        let outcome = SimCluster::play(&Story { seed: proposals, nodes: 2, steps });
        let happened = outcome.happened.clone();
        passed(outcome);
        assert_eq!(happened.get("StackRolledBack"), Some(&1), "{proposals}: {happened:?}");
        if !happened.contains_key("LeaderCrashed") {
            return assert!(proposals > 30, "the story has only {proposals} steps");
        }
    }
}

#[test]
fn even_seeds_converge() {
    run_all(Workload::Storm, (0..SEEDS).step_by(2));
}

#[test]
fn odd_seeds_converge() {
    run_all(Workload::Storm, (1..SEEDS).step_by(2));
}

/// Runs with jobs with and without a schedule, gangs, and manual runs.
#[test]
fn jobs_converge() {
    run_all(Workload::StormWithJobs, 0..SEEDS / 4);
}

#[test]
fn mixed_storms_converge() {
    run_all(Workload::MixedStorm, 0..SEEDS / 2);
}

#[test]
fn regression_seeds_converge() {
    for (found, workload) in [
        (FOUND, Workload::Storm),
        (FOUND_WITH_JOBS, Workload::StormWithJobs),
        (FOUND_IN_THE_MIXTURE, Workload::MixedStorm),
    ] {
        // One at a time, so that the stride skips none.
        for (seed, _) in found {
            run_all(workload, std::iter::once(*seed));
        }
    }
}

/// When masters and agents die and streams break, the same containers must keep running.
#[test]
fn control_plane_faults_do_not_affect_containers() {
    for seed in (0..20).step_by(stride()) {
        let settings =
            SimSettings { hostile: false, illness: false, faults: CONTROL_PLANE, ..SimSettings::drawn(seed) };
        let mut world = SimCluster::new(seed, settings);
        world.settle();
        let before = world.running();
        world.run_fault_phase(60_000);
        let (after, trace) = (world.running(), world.trace());
        passed(world.heal_and_converge());
        assert_eq!(before, after, "{trace}seed {seed}: containers were touched");
    }
}

#[test]
fn simulation_runs_are_deterministic() {
    for seed in [3, 4] {
        for workload in [Workload::Story, Workload::Storm] {
            assert_eq!(workload.run(seed), workload.run(seed));
        }
    }
}

/// A session reads a state that may be newer than the change that woke it, so one revision can lead to two messages.
/// They once had the same generation, and the agent dropped the second as a duplicate.
#[test]
fn all_updates_from_one_revision_reach_the_agent() {
    for seed in (0..20).step_by(stride()) {
        let settings = SimSettings { hostile: false, faults: &[], ..SimSettings::drawn(seed) };
        let mut world = SimCluster::new(seed, settings);
        world.run_fault_phase(60_000);
        passed(world.heal_and_converge());
    }
}

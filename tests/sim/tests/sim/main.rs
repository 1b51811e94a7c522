//! Runs seeds of the simulator, and replays the bugs that it found as named scenarios.
//!
//! A failing seed prints its story or its trace, and the command that repeats the run.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)] // the allowance for tests does not reach their helper functions

mod copies;
mod isolation;
mod lost_nodes;
mod mirrors;
mod moves;
mod stored;
mod updates;
mod visibility;

use skein_master_state::FeatureLevel;
use skein_sim::{
    Action, CONTROL_PLANE, Conditions, Defect, Promise, Release, SimCluster, SimOutcome, SimSettings,
    StackControl, Step, Story, Survey, Workload,
};

/// Number of short runs. They are split, so that two cores share them.
const SEEDS: u64 = 160;

/// `make test` runs every tenth seed or step, and `make test-all` all of them. `.ci/run` sets its own share.
fn stride() -> usize {
    let default = if std::env::var_os("SKEIN_TEST_ALL").is_some() { 1 } else { 10 };
    std::env::var("SKEIN_SIM_STRIDE")
        .map_or(default, |text| text.parse().expect("SKEIN_SIM_STRIDE is a number"))
}

/// `make test-repeat` sets this to try other seeds.
fn first_seed() -> u64 {
    std::env::var("SKEIN_TEST_SEED").map_or(0, |seed| seed.parse().expect("SKEIN_TEST_SEED is a number"))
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
    let survey = workload.survey(seeds.step_by(stride()).map(|seed| first_seed() + seed));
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
        "ComposeRefused",
        "ContainerReused",
        "DaysPassed",
        "LeaderCrashed",
        "LeaderResumed",
        "MachineRemoved",
        "MachineReverted",
        "MachineOmitted",
        "MasterAdded",
        "MoveSucceeded",
        "StateRestored",
        "NodeAdmitted",
        "NodeDown",
        "NodeDrained",
        "NodeRebooted",
        "NodeRemoved",
        "RunStarted",
        "VolumesRestored",
        "TrafficMoved",
        "UpgradeCompleted",
    ];
    assert_covers(&survey, &events);
}

#[test]
fn further_stories_keep_the_promises() {
    run_all(Workload::Story, SEEDS / 4..SEEDS * 3 / 8);
}

#[test]
fn stories_that_end_with_a_loss_keep_the_promises_and_the_forecast() {
    let survey = run_all(Workload::Forecast, SEEDS * 3 / 8..SEEDS / 2);
    assert_covers(&survey, &["ForecastStays", "ForecastRestarts", "ForecastWaits", "ForecastCannotStart"]);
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
        let conditions = Conditions { shares_machines: proposals % 2 == 1, ..Conditions::default() };
        let steps = steps.map(|(action, pause)| Step { action, pause }).to_vec();
        let outcome = SimCluster::play(&Story { seed: proposals, nodes: 3, conditions, steps });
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
        let outcome =
            SimCluster::play(&Story { seed: proposals, nodes: 2, conditions: Conditions::default(), steps });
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

#[test]
fn a_deployment_survives_an_upgrade_at_any_time() {
    let renamed = Release { is_green: true, changes_port: true, ..Release::default() };
    for seconds in (1..20).step_by(stride()) {
        let steps = [
            (Action::DeployStack(Release::default()), 60),
            (Action::DeployStack(renamed), seconds),
            (Action::Upgrade, 90),
            (Action::RollBackStack, 90),
        ];
        let steps = steps.map(|(action, pause)| Step { action, pause }).to_vec();
        let conditions = Conditions { first_level: Some(FeatureLevel::FLOOR), ..Conditions::default() };
        let outcome = SimCluster::play(&Story { seed: seconds, nodes: 2, conditions, steps });
        let happened = outcome.happened.clone();
        passed(outcome);
        for event in ["UpgradeCompleted", "TrafficMoved"] {
            assert!(happened.contains_key(event), "{seconds}: {happened:?}");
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
        let outcome =
            SimCluster::play(&Story { seed: proposals, nodes: 2, conditions: Conditions::default(), steps });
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
    assert_covers(&run_all(Workload::MixedStorm, 0..SEEDS / 2), &["LeaderResumed"]);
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

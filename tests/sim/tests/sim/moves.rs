//! Drains or retires a node with its data while the leader, the source or the destination fails.

use std::collections::BTreeSet;

use skein_sim::{Action, NodeAction, SimCluster, Step, StoredStory};

use super::passed;

/// Two services have their volumes on the first machine, and only the second one can take them.
const SITE: &str = r#"{"seed":1,"nodes":3,"reaches":[]}
[{"Node":[1,"Drain"]},5]
[{"Node":[2,"Drain"]},5]
[{"Deploy":{"name":"db","replicas":1,"storage":"OwnVolume","route":false,"reservation":false,"probe":false,"stops_for_backups":false}},5]
[{"Deploy":{"name":"wiki","replicas":1,"storage":"OwnVolume","route":false,"reservation":false,"probe":false,"stops_for_backups":false}},60]
[{"Node":[1,"Activate"]},5]"#;

/// Returns how often each of the events has happened.
fn play<const N: usize>(action: Action, seconds: u64, then: Option<Action>, events: [String; N]) -> [u64; N] {
    let mut story = SITE.parse::<StoredStory>().unwrap().story;
    story.steps.push(Step { action, pause: seconds });
    story.steps.extend(then.map(|action| Step { action, pause: 60 }));
    let outcome = SimCluster::play(&story);
    let counts = events.map(|event| outcome.happened.get(event.as_str()).copied().unwrap_or(0));
    passed(outcome);
    counts
}

/// Returns how often the moves have entered each of these steps.
fn drain<const N: usize>(seconds: u64, then: Option<Action>, steps: [&str; N]) -> [u64; N] {
    play(Action::DrainWithData(0), seconds, then, steps.map(|step| format!("Move{step}")))
}

/// Returns how many moves have succeeded, and how many nodes were removed.
fn retire(seconds: u64, then: Action) -> [u64; 2] {
    play(Action::RetireNode(0), seconds, Some(then), ["MoveSucceeded", "NodeRetired"].map(str::to_owned))
}

#[test]
fn a_drain_moves_the_data_of_each_service() {
    assert_eq!(drain(60, None, ["Stopping", "Succeeded", "Failed"]), [2, 2, 0]);
}

#[test]
fn a_move_survives_the_loss_of_the_leader_in_any_step() {
    let stops: BTreeSet<_> = (1..12)
        .step_by(2)
        .map(|proposals| {
            let [stops, moves] =
                drain(2, Some(Action::CrashLeaderAfter(proposals)), ["Stopping", "Succeeded"]);
            assert_eq!(moves, 2, "{proposals}");
            stops
        })
        .collect();
    assert!(stops.contains(&3), "no last pass was interrupted: {stops:?}");
}

#[test]
fn the_data_stays_on_the_source_if_either_machine_fails() {
    for machine in [0, 1] {
        let outage = Action::Node(machine, NodeAction::PowerOff { seconds: 50 });
        let outcomes = (2..11).step_by(2).map(|seconds| drain(seconds, Some(outage), ["Failed"]));
        assert!(outcomes.flatten().sum::<u64>() > 0, "no move was interrupted on machine {machine}");
    }
}

#[test]
fn a_rolling_reboot_moves_data_once_and_survives_the_loss_of_the_leader_in_any_step() {
    for proposals in (1..80).step_by(8) {
        let mut story = SITE.parse::<StoredStory>().unwrap().story;
        let steps = [(Action::RebootAllWithData, 2), (Action::CrashLeaderAfter(proposals), 900)];
        story.steps.extend(steps.map(|(action, pause)| Step { action, pause }));
        let outcome = SimCluster::play(&story);
        let happened = outcome.happened.clone();
        passed(outcome);
        let counts = ["MoveSucceeded", "NodeRebooted"].map(|event| happened.get(event).copied());
        assert_eq!(counts, [Some(2), Some(3)], "{proposals}: {happened:?}");
    }
}

#[test]
fn a_retirement_survives_the_loss_of_the_leader_in_any_step() {
    for proposals in (1..40).step_by(4) {
        assert_eq!(retire(2, Action::CrashLeaderAfter(proposals)), [2, 1], "{proposals}");
    }
}

#[test]
fn a_node_is_retired_only_if_all_of_its_data_has_moved() {
    let outage = Action::Node(1, NodeAction::PowerOff { seconds: 50 });
    let outcomes: Vec<_> = (2..60).step_by(8).map(|seconds| retire(seconds, outage)).collect();
    assert!(outcomes.iter().all(|[moves, removals]| *moves == 2 || *removals == 0), "{outcomes:?}");
    assert!(outcomes.iter().any(|[moves, _]| *moves < 2), "no move was interrupted: {outcomes:?}");
}

//! Restores a lost node while the leader crashes or the node returns.

use skein_sim::{Action, SimCluster, SimOutcome, Step, StoredStory};

use super::{passed, stride};

/// Two services with backups are on a machine that then loses power for three minutes.
const LOSS: &str = r#"{"seed":1,"nodes":3,"reaches":[]}
[{"Node":[1,"Drain"]},5]
[{"Node":[2,"Drain"]},5]
[{"Deploy":{"name":"db","replicas":1,"storage":"OwnVolume","route":false,"reservation":false,"probe":false,"stops_for_backups":false}},5]
[{"Deploy":{"name":"wiki","replicas":1,"storage":"OwnVolume","route":false,"reservation":false,"probe":false,"stops_for_backups":false}},60]
[{"Node":[1,"Activate"]},5]
["BackUpAll",60]
[{"Node":[0,{"PowerOff":{"seconds":180}}]},0]"#;

fn restore_after(seconds: u64, then: Option<Action>) -> SimOutcome {
    let mut story = LOSS.parse::<StoredStory>().unwrap().story;
    story.steps.last_mut().unwrap().pause = seconds;
    story.steps.push(Step { action: Action::RestoreLostNode, pause: 2 });
    story.steps.extend(then.map(|action| Step { action, pause: 0 }));
    SimCluster::play(&story)
}

#[test]
fn the_restore_of_a_node_survives_the_loss_of_the_leader() {
    let mut was_interrupted = false;
    for proposals in (1..10).step_by(stride()) {
        let outcome = restore_after(60, Some(Action::CrashLeaderAfter(proposals)));
        let happened = outcome.happened.clone();
        passed(outcome);
        let counts = ["OperationSucceeded", "VolumesRestored"].map(|event| happened.get(event).copied());
        assert_eq!(counts, [Some(1), Some(2)], "{proposals}: {happened:?}");
        // The last crashes of the range may follow the operation's final command.
        was_interrupted |= happened.contains_key("LeaderCrashedDuringOperation");
    }
    assert!(was_interrupted, "the leader never crashed during the restore");
}

#[test]
fn the_return_of_a_node_cancels_its_restore() {
    let was_canceled = (176..200).step_by(2).any(|seconds| {
        let outcome = restore_after(seconds, None);
        let is_canceled = outcome.happened.contains_key("OperationCanceled");
        passed(outcome);
        is_canceled
    });
    assert!(was_canceled, "the node never returned during its restore");
}

//! Interrupts each step of clones, drills and rehearsals. A run converges only once nothing of the copy remains.

use skein_master_state::seal::CopyPurpose;
use skein_sim::{Action, CopyAction, Interruption, SimCluster, Step, StoredStory};

use super::{passed, stride};

/// With this seed, the simulated services leave enough memory for a copy.
pub const SITE: &str = r#"{"seed":2,"nodes":3,"reaches":[]}
[{"Compose":[{"database":"SavedVolume","media":"Volume","workers":1},{"Up":{"with_tools":false,"accepts_change":false}}]},40]
["EnableBackups",90]"#;
const PURPOSES: [CopyPurpose; 3] = [CopyPurpose::Clone, CopyPurpose::Drill, CopyPurpose::Rehearsal];

/// Returns whether the operation has succeeded, and whether it was interrupted.
fn play(purpose: CopyPurpose, interruption: Option<(usize, Interruption)>) -> (bool, bool) {
    let mut story = SITE.parse::<StoredStory>().unwrap().story;
    story.steps.push(Step { action: Action::Copy(CopyAction { purpose, interruption }), pause: 120 });
    let outcome = SimCluster::play(&story);
    let [succeeded, failed, canceled, interrupted] =
        ["CopySucceeded", "CopyFailed", "CopyCanceled", "CopyInterrupted"]
            .map(|event| outcome.happened.contains_key(event));
    passed(outcome);
    assert!(succeeded || failed || canceled, "{purpose:?} has not ended after {interruption:?}");
    (succeeded, interrupted)
}

/// The outcome for each step that was interrupted. A rehearsal has every kind of step.
fn interrupt_each_step(kind: Interruption) -> Vec<bool> {
    let purposes = if stride() == 1 { &PURPOSES[..] } else { &PURPOSES[2..] };
    let each_step = |&purpose: &CopyPurpose| {
        let runs = (0..).map(move |position| play(purpose, Some((position, kind))));
        runs.map_while(|(succeeded, interrupted)| interrupted.then_some(succeeded))
    };
    let outcomes: Vec<_> = purposes.iter().flat_map(each_step).collect();
    assert!(outcomes.len() >= 6, "two backups, two restores, the start and the removal: {outcomes:?}");
    outcomes
}

#[test]
fn each_kind_of_copy_succeeds_and_is_removed() {
    assert_eq!(PURPOSES.map(|purpose| play(purpose, None).0), [true; 3]);
}

#[test]
fn a_copy_survives_the_loss_of_the_leader_in_any_step() {
    let outcomes = interrupt_each_step(Interruption::CrashLeader);
    assert!(!outcomes.contains(&false), "{outcomes:?}");
}

#[test]
fn a_copy_that_is_canceled_in_any_step_is_removed() {
    assert!(interrupt_each_step(Interruption::Cancel).contains(&false));
}

#[test]
fn a_node_that_fails_in_any_step_loses_the_copy_when_it_returns() {
    assert!(interrupt_each_step(Interruption::PowerOff).contains(&false));
}

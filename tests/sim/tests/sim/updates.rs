//! Interrupts each step of an automatic image update. No interruption may reject a good image, or admit a bad one.

use skein_sim::{Action, Interruption, SimCluster, Step, StoredStory, UpdateAction};

use super::{copies::SITE, passed, stride};

/// Returns the state in which the update has ended, and whether it was interrupted.
fn play(crashes: bool, interruption: Option<(usize, Interruption)>) -> (&'static str, bool) {
    let mut story = SITE.parse::<StoredStory>().unwrap().story;
    story
        .steps
        .push(Step { action: Action::UpdateImage(UpdateAction { crashes, interruption }), pause: 120 });
    let outcome = SimCluster::play(&story);
    let mut states = ["Applied", "Postponed", "Rejected", "Paused"].into_iter();
    let state = states.find(|state| outcome.happened.contains_key(format!("Update{state}").as_str()));
    let interrupted = outcome.happened.contains_key("CopyInterrupted");
    passed(outcome);
    (state.unwrap_or_else(|| panic!("the update has not ended after {interruption:?}")), interrupted)
}

fn interrupt_each_step(kind: Interruption) -> Vec<&'static str> {
    let runs = (0..).step_by(stride().min(4)).map(|position| play(false, Some((position, kind))));
    runs.map_while(|(state, interrupted)| interrupted.then_some(state)).collect()
}

#[test]
fn a_good_image_arrives_and_one_that_crashes_stays_out_of_production() {
    assert_eq!([false, true].map(|crashes| play(crashes, None).0), ["Applied", "Rejected"]);
}

#[test]
fn an_update_survives_the_loss_of_the_leader_in_any_step() {
    let states = interrupt_each_step(Interruption::CrashLeader);
    assert!(states.len() >= 3 && states.iter().all(|state| *state == "Applied"), "{states:?}");
}

#[test]
fn a_cancellation_or_a_lost_node_postpones_an_update() {
    for kind in [Interruption::Cancel, Interruption::PowerOff] {
        let states = interrupt_each_step(kind);
        assert!(states.contains(&"Postponed"), "{kind:?}: {states:?}");
    }
}

//! Adds to some stories high availability, and moves of data and retirements with the faults that interrupt them.
//!
//! Invariant: these are drawn separately, so the stories of all other seeds do not depend on them.

use super::{Action, NodeAction, Step, Story};
use crate::rng::SimRng;

pub(super) fn add_to(story: &mut Story) {
    let rng = &mut SimRng::new(story.seed ^ 0x006d_07e5);
    let (is_available, moves_data) = (rng.percent(20), rng.percent(25));
    if is_available {
        story.steps.iter_mut().for_each(|step| request_high_availability(&mut step.action));
    }
    if moves_data {
        // Data needs a second machine to move to.
        story.nodes = story.nodes.max(2);
        for _ in 0..rng.range(1..5) {
            insert(story, rng, drawn_move);
        }
    }
    if story.nodes > 2 && rng.percent(15) {
        insert(story, rng, |rng| Action::RetireNode(rng.index(60)));
    }
    if moves_data && rng.percent(30) {
        insert(story, rng, |_| Action::RebootAllWithData);
    }
}

fn insert(story: &mut Story, rng: &mut SimRng, draw: fn(&mut SimRng) -> Action) {
    // By then, there is usually something to move.
    let first = story.steps.len() / 4;
    let position = first + rng.index(story.steps.len() - first + 1);
    story.steps.splice(position..position, with_fault(rng, draw));
}

fn drawn_move(rng: &mut SimRng) -> Action {
    match rng.percent(40) {
        true => Action::DrainWithData(rng.index(60)),
        false => Action::MoveData { target: rng.index(60), to: rng.index(60) },
    }
}

const fn request_high_availability(action: &mut Action) {
    match action {
        Action::Deploy(app) => app.is_highly_available = true,
        Action::DeployStack(release) => release.is_highly_available = true,
        Action::Compose(files, _) => files.is_highly_available = true,
        _ => {}
    }
}

/// A move takes about ten seconds, so a fault or the story's next step often falls into it.
fn with_fault(rng: &mut SimRng, draw: fn(&mut SimRng) -> Action) -> Vec<Step> {
    let (machine, seconds) = (rng.index(60), rng.range(1..90));
    let action = draw(rng);
    let faults = [
        (8, None),
        (2, Some(Action::CrashLeaderAfter(rng.range(1..12)))),
        (1, Some(Action::StallLeader)),
        (2, Some(Action::Node(machine, NodeAction::PowerOff { seconds }))),
        (2, Some(Action::Node(machine, NodeAction::Unplug { seconds }))),
        (1, Some(Action::Node(machine, NodeAction::RestartAgent))),
    ];
    let mut steps = vec![Step { action, pause: rng.range(1..12) }];
    steps.extend(rng.weighted(&faults).flatten().map(|action| Step { action, pause: rng.range(0..40) }));
    steps
}

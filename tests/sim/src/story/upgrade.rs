//! Starts some stories at the feature level of the last release, and upgrades the cluster while they run.

use skein_master_state::FeatureLevel;

use super::{Action, Step, Story};
use crate::rng::SimRng;

pub(super) fn add_to(story: &mut Story) {
    let mut rng = SimRng::new(story.seed ^ 0x0075_9a4d);
    if rng.percent(25) {
        let position = 1 + rng.index(story.steps.len());
        story.steps.insert(position, Step { action: Action::Upgrade, pause: 0 });
        story.conditions.first_level = Some(FeatureLevel::FLOOR);
    }
}

//! Adds to a story what happens in the life of a cluster: a Compose project, weeks without a user, and machines that
//! are removed or restored from snapshots.

use super::{Action, Step, project};
use crate::rng::SimRng;

/// Just above the retentions of a day, a week and a month.
const IDLE_DAYS: [(u64, u64); 3] = [(2, 2), (5, 8), (2, 32)];

pub(super) fn add_to(steps: &mut Vec<Step>, seed: u64) {
    let rng = &mut SimRng::new(seed ^ 0x0011_fe71);
    if rng.percent(45) {
        let commands = project::drawn(rng);
        interleave(steps, commands, 0, rng);
    }
    let mut groups: Vec<Vec<_>> = Vec::new();
    if rng.percent(30) {
        let backup = rng.percent(60).then_some(Action::BackUpAll);
        groups.push(backup.into_iter().chain([Action::RemoveMachine(rng.index(60))]).collect());
    }
    if rng.percent(25) {
        let mut group = vec![Action::Snapshot { machine: rng.index(60), restarts_agent: rng.percent(40) }];
        group.extend(rng.percent(60).then_some(Action::Idle { days: 1 }));
        group.extend([Action::BackUpAll, Action::RevertMachine, Action::BackUpAll]);
        groups.push(group);
    }
    for _ in 0..2 {
        let days = rng.weighted(&IDLE_DAYS).filter(|_| rng.percent(30));
        groups.extend(days.map(|days| vec![Action::Idle { days }]));
    }
    for group in groups {
        let added = group.into_iter().map(|action| Step { action, pause: rng.range(0..40) }).collect();
        // By then, there is usually something to lose.
        let first = steps.len() / 4;
        interleave(steps, added, first, rng);
    }
    if rng.percent(25) {
        interleave(steps, vec![Step { action: Action::EnableBackups, pause: 0 }], 0, rng);
    }
}

/// Inserts the steps at random positions from `first` on, in their order.
fn interleave(steps: &mut Vec<Step>, added: Vec<Step>, first: usize, rng: &mut SimRng) {
    let mut positions: Vec<_> = added.iter().map(|_| first + rng.index(steps.len() - first + 1)).collect();
    positions.sort_unstable();
    for (position, step) in positions.into_iter().zip(added).rev() {
        steps.insert(position, step);
    }
}

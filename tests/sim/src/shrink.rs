//! Reduces a failing story to one that a person can read.

use std::mem::discriminant;

use crate::story::{Action, Checkout, Story};

/// Removes steps, settings and machines for as long as the story still `fails`.
pub fn shrink(mut story: Story, fails: impl Fn(&Story) -> bool) -> Story {
    // Most faults involve only a few kinds of steps.
    let mut kinds = Vec::new();
    for kind in story.steps.clone().iter().map(|step| discriminant(&step.action)) {
        if !kinds.contains(&kind) {
            kinds.push(kind);
            let found =
                (0..story.steps.len()).rev().filter(|at| discriminant(&story.steps[*at].action) == kind);
            let shorter = found.fold(story.clone(), |shorter, at| without(&shorter, at, 1));
            if fails(&shorter) {
                story = shorter;
            }
        }
    }
    let mut length = story.steps.len();
    loop {
        length = length.div_ceil(2).max(1);
        let before = story.clone();
        for start in (0..story.steps.len()).step_by(length).rev() {
            let shorter = without(&story, start, length);
            if fails(&shorter) {
                story = shorter;
            }
        }
        if length == 1 {
            while let Some(simpler) = simplified(&story).into_iter().find(&fails) {
                story = simpler;
            }
            if story == before {
                return story;
            }
        }
    }
}

/// The later steps keep their times, because a fault often needs the cluster to have reacted.
fn without(story: &Story, start: usize, length: usize) -> Story {
    let (mut story, end) = (story.clone(), story.steps.len().min(start + length));
    let pause: u64 = story.steps.drain(start..end).map(|step| step.pause).sum();
    if (1..story.steps.len()).contains(&start) {
        story.steps[start - 1].pause += pause;
    }
    story
}

fn simplified(story: &Story) -> Vec<Story> {
    let mut variants: Vec<_> = (1..story.nodes).map(|nodes| Story { nodes, ..story.clone() }).collect();
    variants.extend(story.conditions.simplified().map(|conditions| Story { conditions, ..story.clone() }));
    for (index, step) in story.steps.iter().enumerate() {
        let Action::Deploy(app) = step.action else { continue };
        variants.extend(app.simplified().map(|app| {
            let mut variant = story.clone();
            variant.steps[index].action = Action::Deploy(app);
            variant
        }));
    }
    for simplify in Checkout::simplifications() {
        let mut variant = story.clone();
        for step in &mut variant.steps {
            if let Action::Compose(files, _) = &mut step.action {
                simplify(files);
            }
        }
        variants.extend((variant != *story).then_some(variant));
    }
    variants
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_steps_that_cause_the_failure_remain() {
        let causes = [Action::Rebalance, Action::CrashLeader];
        let fails =
            |story: &Story| causes.iter().all(|cause| story.steps.iter().any(|step| step.action == *cause));
        for story in (0..).map(Story::drawn).filter(fails).take(10) {
            let short = shrink(story, fails);
            assert!(fails(&short));
            assert_eq!((short.steps.len(), short.nodes), (2, 1));
        }
    }
}

//! Adds the cause and the log of a restore drill or an image update to its alert.
//!
//! They are annotations, because a label would put the log on the metrics page, and make each failure another alert.

use skein_common::alert::{ALERT_NAME, AlertPhase, LabelSet};
use skein_master_state::{
    ClusterState,
    alerts::{AlertChange, AlertStep},
};

fn cause_of<'a>(state: &'a ClusterState, labels: &LabelSet) -> Option<(&'a String, &'a Vec<String>)> {
    let (name, stack, tasks) = (labels.get(ALERT_NAME)?, labels.get("stack")?, state.volume_tasks());
    if name.starts_with("ImageUpdate") {
        let tag = tasks.tags().find(|tag| tag.stack == *stack && Some(&tag.tag) == labels.get("image"))?;
        return tag.current().map(|update| (&update.reason, &update.log));
    }
    let drill = tasks.drills_of(stack).filter(|_| name == "RestoreDrillFailed")?.last.as_ref()?;
    Some((&drill.problem, &drill.log))
}

/// Also drops the updates that then change nothing.
pub fn add_causes(state: &ClusterState, steps: &mut Vec<AlertStep>) {
    steps.retain_mut(|AlertStep { labels, change }| {
        let (
            Some((cause, log)),
            AlertChange::Begin { annotations, .. } | AlertChange::Fire { annotations, .. },
        ) = (cause_of(state, labels), change)
        else {
            return true;
        };
        let details = [("cause", cause.clone()), ("log", log.join("\n"))];
        annotations.extend(
            details.into_iter().filter(|one| !one.1.is_empty()).map(|(name, text)| (name.to_owned(), text)),
        );
        state
            .alerts()
            .alert(labels)
            .is_none_or(|old| old.phase != AlertPhase::Firing || old.annotations != *annotations)
    });
}

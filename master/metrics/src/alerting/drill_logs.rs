//! Adds the cause and the log of a failed restore drill to its alert.
//!
//! They are annotations, because a label would put the log on the metrics page, and make each failure another alert.

use skein_common::alert::{ALERT_NAME, AlertPhase};
use skein_master_state::{
    ClusterState,
    alerts::{AlertChange, AlertStep},
};

/// Also drops the updates that then change nothing.
pub fn add_drill_logs(state: &ClusterState, steps: &mut Vec<AlertStep>) {
    steps.retain_mut(|AlertStep { labels, change }| {
        let stack = labels
            .get("stack")
            .filter(|_| labels.get(ALERT_NAME).is_some_and(|name| name == "RestoreDrillFailed"));
        let drill = stack.and_then(|stack| state.volume_tasks().drills_of(stack)?.last.as_ref());
        let (Some(drill), AlertChange::Begin { annotations, .. } | AlertChange::Fire { annotations, .. }) =
            (drill, change)
        else {
            return true;
        };
        let details = [("cause", drill.problem.clone()), ("log", drill.log.join("\n"))];
        annotations.extend(
            details.into_iter().filter(|one| !one.1.is_empty()).map(|(name, text)| (name.to_owned(), text)),
        );
        state
            .alerts()
            .alert(labels)
            .is_none_or(|old| old.phase != AlertPhase::Firing || old.annotations != *annotations)
    });
}

//! Holds back an interrupted container that gets only one try, until its dependencies on the node are ready again.
//!
//! A boot starts all containers together. Any other container that starts too early is simply restarted.

use std::{collections::BTreeMap, time::Duration};

use skein_common::{
    InstanceId, Timestamp,
    instance::{DesiredState, assignment::Assignment},
};

use crate::{Assignments, engine_view::EngineView, record::InstanceRecord};

const LIMIT: Duration = Duration::from_mins(5);
/// The time for a ready instance to become an endpoint of its service.
const SETTLED_AFTER: Duration = Duration::from_secs(3);
const CHECK_EVERY: Duration = Duration::from_secs(1);

pub(crate) fn are_starting(
    own: &Assignment,
    assignments: &Assignments,
    records: &BTreeMap<InstanceId, InstanceRecord>,
    seen: &EngineView,
) -> bool {
    let is_starting = |id: InstanceId| {
        // A record may not show the exit of its container yet.
        let runs = seen.containers(id).iter().any(|one| one.status.is_running());
        records.get(&id).is_some_and(|record| !(record.phase().is_terminal() || runs && record.is_ready()))
    };
    let mut needed = assignments
        .iter()
        .filter(|one| one.desired == DesiredState::Run && own.depends_on.contains(&one.service_name));
    own.restart.only_servers && !own.depends_on.is_empty() && needed.any(|one| is_starting(one.instance))
}

/// Returns when to check again, or `None` if the attempt may start. The masters have ordered the first one.
pub(super) fn wait(record: &mut InstanceRecord, are_starting: bool, now: Timestamp) -> Option<Timestamp> {
    if are_starting && record.attempt() > 1 {
        let period = record.dependency_wait.get_or_insert(now..now);
        period.end = (now + SETTLED_AFTER).min(period.start + LIMIT);
    }
    record.dependency_wait.as_ref().filter(|period| period.contains(&now))?;
    record.set_obstacle("waiting for its dependencies on this node", now);
    Some(now + CHECK_EVERY)
}

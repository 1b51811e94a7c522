//! Describes what the restore drills of a stack have shown, for `doctor`, `volume ls` and `explain availability`.

use std::time::Duration;

use skein_common::Timestamp;
use skein_proto::v1::{DrillOutcome, StackDrills};
use skein_text as text;

use crate::check::{CheckResult, CheckStatus};

/// A stack without a drill is `Skipped`, because nothing is known to be wrong with its backups.
#[must_use]
pub fn describe(drills: &StackDrills, now: Timestamp) -> CheckResult {
    let (stack, mut status) = (&drills.stack, CheckStatus::Skipped);
    let mut parts = vec![format!("{stack} has never had a restore drill")];
    if let Some(last) = &drills.last {
        let age = text::age(last.finished_at.as_ref(), now);
        let took = last.restore_time.and_then(|time| Duration::try_from(time).ok()).unwrap_or_default();
        let passed = |word| {
            format!("{stack}: restored and {word} {age} ago; time to restore: {}", text::duration(took))
        };
        (status, parts[0]) = match last.outcome() {
            DrillOutcome::Checked => (CheckStatus::Ok, passed("checked")),
            DrillOutcome::Started => (CheckStatus::Ok, passed("started")),
            _ => (CheckStatus::Warning, format!("{stack}: failed {age} ago: {}", last.problem)),
        };
        parts.extend(last.not_tested.iter().map(|service| format!("not tested: {service}")));
    }
    if drills.postponed_at.is_some() {
        status = CheckStatus::Warning;
        let age = text::age(drills.postponed_at.as_ref(), now);
        parts.push(format!("a drill was postponed {age} ago: {}", drills.postponed_reason));
    }
    status.of("drills", text::printable(&parts.join("; ")), format!("skein backup drill {stack}"))
}

#[cfg(test)]
mod tests {
    use skein_proto::{
        convert::{duration_to_wire, timestamp_to_wire},
        v1::Drill,
    };

    use super::*;

    #[test]
    fn a_result_claims_only_what_the_drill_saw() {
        let describe = |outcome: Option<DrillOutcome>| {
            let last = outcome.map(|outcome| Drill {
                outcome: outcome.into(),
                finished_at: Some(timestamp_to_wire(Timestamp::from_unix_ms(1_000))),
                restore_time: Some(duration_to_wire(Duration::from_secs(42))),
                problem: "no rows".to_owned(),
                ..Drill::default()
            });
            let drills = StackDrills { stack: "shop".to_owned(), last, ..StackDrills::default() };
            let result = describe(&drills, Timestamp::from_unix_ms(6_000));
            format!("{} {}", result.status.word(), result.message)
        };
        assert_eq!(describe(None), "skipped shop has never had a restore drill");
        let started = "ok shop: restored and started 5s ago; time to restore: 42s";
        assert_eq!(describe(Some(DrillOutcome::Started)), started);
        assert_eq!(describe(Some(DrillOutcome::Failed)), "warning shop: failed 5s ago: no rows");
        let at = Timestamp::from_unix_ms(1_000);
        let postponed = StackDrills { postponed_at: Some(timestamp_to_wire(at)), ..StackDrills::default() };
        assert_eq!(super::describe(&postponed, at).status.word(), "warning");
    }
}

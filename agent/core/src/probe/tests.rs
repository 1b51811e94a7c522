//! Table tests of a single probe. See `tests/probes.rs` for the combined effect of all three probes on an instance.

use std::time::Duration;

use super::*;

const BEGAN: Timestamp = Timestamp::from_unix_ms(1_000_000);

fn probe(retries: u32, successes: u32, start_period: u64) -> Probe {
    let start_period = Duration::from_secs(start_period);
    Probe { retries, successes, start_period, ..Probe::new(ProbeTest::Tcp { port: 80 }) }
}

/// Returns the verdict after each of these results, at one result per second.
fn verdicts(kind: ProbeKind, probe: &Probe, results: &str) -> String {
    let (mut track, mut now, mut said) = (ProbeTracker::default(), BEGAN, String::new());
    for result in results.chars() {
        now = now + Duration::from_secs(1);
        let outcome = match result {
            '+' => ProbeOutcome::Passed,
            '-' => ProbeOutcome::Failed("no".to_owned()),
            _ => ProbeOutcome::Unknown,
        };
        track.take(kind, probe, BEGAN, outcome, now);
        said.push(match track.verdict {
            None => '?',
            Some(true) => '+',
            Some(false) => '-',
        });
    }
    said
}

#[test]
fn verdict_follows_consecutive_successes_and_failures() {
    use ProbeKind::{Liveness, Readiness, Startup};
    for (kind, probe, results, expected) in [
        (Readiness, probe(3, 1, 0), "+--+---+", "++++++-+"),
        (Readiness, probe(1, 3, 0), "++-+++", "??---+"),
        (Readiness, probe(2, 1, 60), "--", "?-"),
        (Liveness, probe(2, 1, 0), "+-+--", "++++-"),
        (Liveness, probe(2, 1, 4), "-----", "????-"),
        // If the probe has passed once, the container has started.
        (Liveness, probe(2, 1, 60), "-+--", "?++-"),
        (Startup, probe(3, 1, 3), "--+", "??+"),
        (Startup, probe(1, 1, 0), "-", "-"),
        // An unresponsive engine implies nothing about the container.
        (Liveness, probe(2, 1, 0), "+-   -", "+++++-"),
    ] {
        assert_eq!(verdicts(kind, &probe, results), expected, "{kind:?} {results}");
    }
}

#[test]
fn probe_is_due_after_its_interval_or_start_interval() {
    use ProbeKind::{Liveness, Readiness};
    let given = probe(3, 1, 30);
    let at = |seconds: u64| BEGAN + Duration::from_secs(seconds);
    for (kind, passed, begun, next) in [
        (Liveness, false, None, 0),
        (Liveness, false, Some(5), 6),
        (Liveness, true, Some(5), 15),
        (Liveness, false, Some(30), 40),
        (Readiness, false, Some(500), 501),
        (Readiness, true, Some(500), 510),
    ] {
        let track = ProbeTracker { passed, begun_at: begun.map(at), ..ProbeTracker::default() };
        assert_eq!(track.next_at(kind, &given, BEGAN), at(next), "{kind:?} {passed} {begun:?}");
    }
}

#[test]
fn result_for_another_container_is_ignored() {
    let probes = Probes { readiness: Some(Box::new(probe(1, 1, 0))), ..Probes::default() };
    let mut probing = ContainerProbeState::default();
    let result = |container: &str, outcome| ProbeResult {
        attempt: 1,
        instance: InstanceId::from_random(1),
        container: container.to_owned(),
        kind: ProbeKind::Readiness,
        outcome,
    };
    probing.take(&probes, result("a", ProbeOutcome::Passed), BEGAN);
    probing.watch("a", BEGAN, false, BEGAN);
    assert_eq!(probing.due(&probes, BEGAN).0, [ProbeKind::Readiness]);
    assert_eq!(probing.due(&probes, BEGAN).0, [], "it is under way");
    probing.take(&probes, result("b", ProbeOutcome::Passed), BEGAN);
    assert_eq!(probing.serves(&probes), None);
    probing.take(&probes, result("a", ProbeOutcome::Passed), BEGAN);
    assert_eq!(probing.serves(&probes), Some(true));
    probing.watch("a", BEGAN + Duration::from_secs(9), false, BEGAN + Duration::from_secs(9));
    assert_eq!(probing.serves(&probes), None, "it was started anew");
}

/// Otherwise a clock that is ahead would delay the start of probes.
#[test]
fn an_engine_whose_clock_is_ahead_delays_nothing() {
    let probes = Probes { liveness: Some(Box::new(probe(1, 1, 0))), ..Probes::default() };
    let mut probing = ContainerProbeState::default();
    probing.watch("a", BEGAN + Duration::from_secs(3600), false, BEGAN);
    assert_eq!(probing.due(&probes, BEGAN).0, [ProbeKind::Liveness]);
}

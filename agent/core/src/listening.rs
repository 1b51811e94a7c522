//! Decides when an instance without probes has finished starting, from the ports on which it listens.
//!
//! Invariant: the wait never fails the instance, because a process may have no reason to listen. It is bounded, except
//! with `Assignment::must_listen`, where the rollout's progress deadline ends it.
//!
//! The masters request the wait with `Assignment::awaited_ports`. It runs as an implicit startup probe.

use std::{borrow::Cow, time::Duration};

use skein_common::{
    instance::assignment::Assignment,
    service::{Probe, ProbeTest, Probes},
};

use crate::ProbeOutcome;
pub use crate::container::ContainerPorts;

const INTERVAL: Duration = Duration::from_millis(250);
/// A request may be waiting for the instance, and many servers listen within moments, so the first checks are frequent.
const START_INTERVAL: Duration = Duration::from_millis(25);
const START_PERIOD: Duration = Duration::from_millis(500);
/// The timeout if the service declares a port.
const DECLARED_TIMEOUT: Duration = Duration::from_secs(120);
/// The timeout if only the image exposes a port. Workers often share the image of a server.
const EXPOSED_TIMEOUT: Duration = Duration::from_secs(60);
/// The timeout if nothing suggests that the process is a server.
const UNDECLARED_TIMEOUT: Duration = Duration::from_secs(10);

/// The instance's probes, including the implicit one. Only its timing is used; [`outcome`] is its check.
pub(crate) fn probes(assignment: &Assignment) -> Cow<'_, Probes> {
    let declared = &assignment.container.probes;
    if assignment.awaited_ports.is_none() || declared.startup.is_some() {
        return Cow::Borrowed(declared);
    }
    let check = Probe::new(ProbeTest::Exec(Vec::new()));
    let probe = Probe {
        interval: INTERVAL,
        start_interval: START_INTERVAL,
        start_period: START_PERIOD,
        retries: u32::MAX,
        ..check
    };
    Cow::Owned(Probes { startup: Some(Box::new(probe)), ..declared.clone() })
}

/// One of the `awaited` ports is enough, because services often declare ports that they do not use.
#[must_use]
pub fn outcome(awaited: &[u16], must_listen: bool, ports: &ContainerPorts, uptime: Duration) -> ProbeOutcome {
    let (timeout, expected) = match (awaited.first(), ports.exposed.first()) {
        (Some(port), _) => (DECLARED_TIMEOUT, format!("port {port}")),
        (None, Some(port)) => (EXPOSED_TIMEOUT, format!("port {port}")),
        (None, None) => (UNDECLARED_TIMEOUT, "a port".to_owned()),
    };
    let is_listening = ports.listening.iter().any(|port| awaited.is_empty() || awaited.contains(port));
    if is_listening || (uptime >= timeout && !must_listen) {
        return ProbeOutcome::Passed;
    }
    if must_listen {
        return ProbeOutcome::Failed(format!(
            "waiting for the process to listen on {expected}; if it is not meant to, add a healthcheck"
        ));
    }
    ProbeOutcome::Failed(format!(
        "waiting up to {} s for the process to listen on {expected}",
        timeout.as_secs()
    ))
}

/// Describes the first of the routes' ports on which the container does not listen.
#[must_use]
pub fn closed_route(route_ports: &[u16], ports: &ContainerPorts) -> Option<String> {
    let closed = route_ports.iter().find(|port| !ports.listening.contains(port))?;
    let hint = match ports.listening.iter().find(|port| !route_ports.contains(port)) {
        Some(open) => format!("the container listens on port {open}"),
        None => "a server must listen on 0.0.0.0, not on 127.0.0.1".to_owned(),
    };
    Some(format!("a route leads to port {closed}, on which nothing listens; {hint}"))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn a_successor_that_must_listen_never_passes_by_waiting() {
        let passes = |port| {
            let ports = ContainerPorts { exposed: BTreeSet::new(), listening: [port].into() };
            outcome(&[80], true, &ports, Duration::from_hours(1)) == ProbeOutcome::Passed
        };
        assert_eq!([9090, 80].map(passes), [false, true]);
    }

    #[test]
    fn the_wait_is_longer_the_more_likely_the_process_is_a_server() {
        for (awaited, exposed, listening, seconds) in [
            (vec![80, 443], None, Some(443), 0),
            (vec![80], None, Some(9090), 120),
            (vec![], Some(80), Some(3000), 0),
            (vec![], Some(80), None, 60),
            (vec![], None, None, 10),
        ] {
            let ports = ContainerPorts {
                exposed: BTreeSet::from_iter(exposed),
                listening: BTreeSet::from_iter(listening),
            };
            let passes = |uptime: &u64| {
                outcome(&awaited, false, &ports, Duration::from_secs(*uptime)) == ProbeOutcome::Passed
            };
            assert_eq!((0..600).find(passes), Some(seconds), "{awaited:?} {ports:?}");
        }
    }
}

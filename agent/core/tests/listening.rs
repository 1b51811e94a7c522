//! Tests when a server without a check is ready, with a virtual clock and engine.

use std::{collections::BTreeSet, time::Duration};

use crate::model::{TestNode, assignment, instance};
use skein_agent_core::{
    ProbeOutcome, ProbeRun,
    listening::{ContainerPorts, outcome},
};
use skein_common::{
    instance::{DesiredState, assignment::Assignment},
    service::{ProbeKind, RestartPolicy},
};

fn declaring(ports: &[&str]) -> Assignment {
    let declared_ports = ports.iter().map(|port| (*port).to_owned()).collect();
    Assignment { declared_ports, ..assignment(1, DesiredState::Run, RestartPolicy::default()) }
}

fn awaiting(ports: &[u16]) -> Assignment {
    Assignment { awaited_ports: Some(ports.to_vec()), ..declaring(&[]) }
}

/// A node on which no probe gets a result.
fn started(assignment: Assignment) -> TestNode {
    let mut world = TestNode { hangs: true, ..TestNode::default() };
    world.set(vec![assignment]);
    world.settle();
    world
}

/// After how many seconds the check passes, if the ports stay the same.
fn passes_after(run: &ProbeRun, ports: Option<&ContainerPorts>) -> Option<u64> {
    (0..600).find(|seconds| {
        let run = ProbeRun { uptime: Duration::from_secs(*seconds), ..run.clone() };
        outcome(&run, ports) == ProbeOutcome::Passed
    })
}

fn ports(exposed: &[u16], listening: &[u16]) -> ContainerPorts {
    let set = |ports: &[u16]| ports.iter().copied().collect::<BTreeSet<_>>();
    ContainerPorts { exposed: set(exposed), listening: set(listening) }
}

#[test]
fn the_wait_is_longer_the_more_likely_the_process_is_a_server() {
    let successor = || Assignment { must_listen: true, ..awaiting(&[80]) };
    let unproven = || Assignment { must_listen: true, ..declaring(&["80/tcp"]) };
    for (case, own, found, seconds) in [
        ("one declared port", declaring(&["80/tcp", "443/tcp"]), Some(ports(&[], &[443])), Some(0)),
        ("an unused port", declaring(&["80/tcp"]), Some(ports(&[], &[9090])), Some(10)),
        ("an expected port", awaiting(&[80]), Some(ports(&[], &[9090])), Some(120)),
        ("any port", awaiting(&[]), Some(ports(&[80], &[3000])), Some(0)),
        ("the image's port", awaiting(&[]), Some(ports(&[80], &[])), Some(60)),
        ("no port", awaiting(&[]), Some(ports(&[], &[])), Some(10)),
        ("a successor that listens", successor(), Some(ports(&[], &[80])), Some(0)),
        ("a successor that does not", successor(), Some(ports(&[], &[9090])), None),
        ("cannot tell at a first start", declaring(&["80/tcp"]), None, Some(10)),
        ("cannot tell in a move", awaiting(&[80]), None, None),
        ("cannot tell in a release", successor(), None, None),
        ("a release with an unused port", unproven(), Some(ports(&[], &[])), Some(10)),
        ("cannot tell whether the port is unused", unproven(), None, None),
    ] {
        assert_eq!(passes_after(&started(own).probes[0], found.as_ref()), seconds, "{case}");
    }
}

#[test]
fn only_a_declared_tcp_port_delays_readiness() {
    let is_ready = |ports: &[&str]| started(declaring(ports)).observed(1).is_ready();
    assert_eq!([is_ready(&[]), is_ready(&["53/udp"]), is_ready(&["53/tcp"])], [true, true, false]);
}

#[test]
fn a_restarted_server_must_listen_again_and_gets_more_time() {
    let mut world = TestNode::default();
    world.set(vec![declaring(&["80/tcp"])]);
    world.settle();
    assert!(world.observed(1).is_ready());
    world.state.mark_server(instance(1), world.now);
    world.hangs = true;
    world.exit(1, 1);
    world.settle();
    world.pass_time(Duration::from_secs(5));
    let run = world.probes.pop().unwrap();
    assert_eq!((run.attempt, run.kind, world.observed(1).is_ready()), (2, ProbeKind::Startup, false));
    assert_eq!(passes_after(&run, Some(&ports(&[], &[]))), Some(120));
}

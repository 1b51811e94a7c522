//! Converts the engine's description of a container to the agent's.
//!
//! Invariant: pure. A container with a different owner or with invalid labels yields `None`, so that nothing acts on
//! it.

use std::{
    collections::BTreeSet,
    net::{IpAddr, Ipv4Addr},
};

use bollard::models::{
    ContainerInspectResponse, ContainerState, ContainerStateStatusEnum as Status, Health as EngineHealth,
    HealthStatusEnum, NetworkSettings, PortMap,
};
use skein_common::{Timestamp, cause::EngineCause, instance::PortBinding, signal::Signal};

use super::{
    super::{ContainerHealth, ContainerStatus, ContainerView, Owner},
    call_error::shortened,
    exposed, labels,
    network::{HOST, stack_networks},
};

/// The exit code to report if the engine has not recorded one.
const UNKNOWN_EXIT_CODE: i64 = -1;
/// Docker's default for the consecutive failures that make a container unhealthy.
const DEFAULT_RETRIES: i64 = 3;

/// `node` is the address at which balancers reach this node, if known.
pub(super) fn view(
    owner: Owner,
    node: Option<Ipv4Addr>,
    container: ContainerInspectResponse,
) -> Option<ContainerView> {
    let config = container.config?;
    let labels = config.labels?;
    if !labels::belongs_to(&labels, owner) {
        return None;
    }
    let created_at = container.created.as_deref().and_then(Timestamp::parse_rfc3339).unwrap_or_default();
    let network = container.network_settings.unwrap_or_default();
    let mut state = container.state.unwrap_or_default();
    if let Some(health) = &mut state.health {
        discount_pause(health, config.healthcheck.and_then(|check| check.retries));
    }
    let mut status = status(state, created_at);
    if let (ContainerStatus::Running { health, .. }, Some(node)) = (&mut status, node)
        && let Some(address) = unreachable_bind_address(network.ports.as_ref(), node)
    {
        *health = ContainerHealth::Unreachable { address };
    }
    let is_routed = network.networks.iter().flatten().any(|(name, _)| stack_networks::is_routed(name));
    let ports = match is_routed && status.is_running() {
        true => exposed::unmapped(&config.exposed_ports.unwrap_or_default()),
        false => ports(network.ports.as_ref()),
    };
    Some(ContainerView {
        runs: Vec::new(),
        id: container.id?,
        image: container.image.unwrap_or_default(),
        ports,
        volumes: Vec::new(),
        address: address(network),
        identity: labels::read(&labels)?,
        stack: labels.get(labels::STACK).cloned(),
        status,
    })
}

pub(super) fn started_at(container: &ContainerInspectResponse) -> Option<Timestamp> {
    time(container.state.as_ref()?.started_at.as_deref())
}

pub(super) fn is_running(container: &ContainerInspectResponse) -> bool {
    container.state.as_ref().is_some_and(|state| state.running == Some(true))
}

/// The signal from the container's spec or its image.
pub(super) fn stop_signal(container: &ContainerInspectResponse) -> Signal {
    declared_signal(container).and_then(Signal::parse).unwrap_or(Signal::TERM)
}

pub(super) fn declared_signal(container: &ContainerInspectResponse) -> Option<&str> {
    container.config.as_ref()?.stop_signal.as_deref()
}

/// Returns the address at which the node reaches the container. A stopped container has none of its own.
pub(super) fn address(settings: NetworkSettings) -> Option<IpAddr> {
    if settings.networks.as_ref().is_some_and(|networks| networks.contains_key(HOST)) {
        return Some(Ipv4Addr::LOCALHOST.into());
    }
    let mut networks = settings.networks.unwrap_or_default().into_values();
    networks.find_map(|network| network.ip_address?.parse().ok())
}

/// Returns every host address that a port of the container is bound to.
pub(super) fn bound_addresses(container: &ContainerInspectResponse) -> impl Iterator<Item = Ipv4Addr> {
    let map = container.network_settings.as_ref().and_then(|settings| settings.ports.as_ref());
    let bound = map.into_iter().flatten().flat_map(|(_, bound)| bound.iter().flatten());
    bound.filter_map(|port| port.host_ip.as_ref()?.parse().ok())
}

/// Finds a port that is not bound to the address that balancers connect to, and returns the address it is bound to.
fn unreachable_bind_address(map: Option<&PortMap>, node: Ipv4Addr) -> Option<IpAddr> {
    map.into_iter().flatten().find_map(|(_, bound)| {
        let at = bound.iter().flatten().filter_map(|port| port.host_ip.as_ref()?.parse().ok());
        let at: Vec<IpAddr> = at.collect();
        let leads_here = at.iter().any(|address| address.is_unspecified() || *address == node);
        at.first().copied().filter(|_| !leads_here)
    })
}

/// Returns the ports, sorted and deduplicated across the host addresses that they are bound to.
fn ports(map: Option<&PortMap>) -> Vec<PortBinding> {
    let mut ports = BTreeSet::new();
    for (key, bound) in map.into_iter().flatten() {
        let Some((container_port, protocol)) = exposed::read(key) else { continue };
        let numbers = bound.iter().flatten().filter_map(|port| port.host_port.as_ref()?.parse().ok());
        ports.extend(numbers.map(|host_port| PortBinding {
            container_port,
            host_port,
            protocol,
            public: false,
        }));
    }
    ports.into_iter().collect()
}

fn status(state: ContainerState, created_at: Timestamp) -> ContainerStatus {
    let error = state.error.as_deref().unwrap_or_default();
    match state.status {
        Some(Status::RUNNING | Status::PAUSED | Status::RESTARTING | Status::STOPPING) => {
            ContainerStatus::Running {
                health: health(state.health),
                started_at: time(state.started_at.as_deref()).unwrap_or(created_at),
            }
        }
        // A failed start leaves the container in the "created" state, with an error message.
        Some(Status::CREATED) if error.is_empty() => ContainerStatus::Created,
        _ => ContainerStatus::Exited {
            exit_code: state.exit_code.unwrap_or(UNKNOWN_EXIT_CODE),
            oom_killed: state.oom_killed.unwrap_or_default(),
            finished_at: time(state.finished_at.as_deref()).unwrap_or(created_at),
            message: shortened(error.to_owned()),
            // The state does not include the cause; see `end_cause`.
            interruption: None,
        },
    }
}

/// Docker reports a container as unhealthy from a pause until its next successful check, and cannot start checks in a
/// frozen one. Only checks that ran count here, or a backup would restart the container.
fn discount_pause(health: &mut EngineHealth, retries: Option<i64>) {
    let retries = retries.filter(|retries| *retries > 0).unwrap_or(DEFAULT_RETRIES);
    let failed = health.log.iter().flatten().rev().take_while(|check| check.exit_code != Some(0));
    let ran: Vec<_> = failed
        .map(|check| !EngineCause::Frozen.matches(check.output.as_deref().unwrap_or_default()))
        .collect();
    let failures = if ran.first() == Some(&false) {
        Some(ran.into_iter().map(i64::from).sum())
    } else {
        health.failing_streak
    };
    if health.status == Some(HealthStatusEnum::UNHEALTHY)
        && failures.is_some_and(|failures| failures < retries)
    {
        health.status = Some(HealthStatusEnum::STARTING);
    }
}

fn health(health: Option<EngineHealth>) -> ContainerHealth {
    let Some(health) = health else { return ContainerHealth::Unchecked };
    match health.status {
        Some(HealthStatusEnum::HEALTHY) => ContainerHealth::Healthy,
        Some(HealthStatusEnum::STARTING) => ContainerHealth::Starting,
        Some(HealthStatusEnum::UNHEALTHY) => ContainerHealth::Unhealthy {
            output: health
                .log
                .and_then(|mut results| results.pop())
                .and_then(|last| last.output)
                .map(|output| shortened(output.trim().to_owned()))
                .unwrap_or_default(),
        },
        Some(HealthStatusEnum::EMPTY | HealthStatusEnum::NONE) | None => ContainerHealth::Unchecked,
    }
}

fn time(text: Option<&str>) -> Option<Timestamp> {
    text.and_then(Timestamp::parse_rfc3339)
}

#[cfg(test)]
mod tests {
    use bollard::models::HealthcheckResult;
    use skein_common::service::Protocol;

    use super::*;

    const AT: &str = "1970-01-01T00:00:05Z";
    const NEVER: &str = "0001-01-01T00:00:00Z";
    const MADE: Timestamp = Timestamp::from_unix_ms(1);

    fn state(status: Status) -> ContainerState {
        ContainerState {
            status: Some(status),
            started_at: Some(AT.to_owned()),
            finished_at: Some(NEVER.to_owned()),
            exit_code: Some(0),
            ..ContainerState::default()
        }
    }

    fn exited(exit_code: i64, finished_at: Timestamp, message: &str) -> ContainerStatus {
        let message = message.to_owned();
        ContainerStatus::Exited { exit_code, oom_killed: false, finished_at, message, interruption: None }
    }

    #[test]
    fn engine_states_map_to_container_statuses() {
        let at = Timestamp::from_unix_ms(5000);
        let running =
            |started_at| ContainerStatus::Running { health: ContainerHealth::Unchecked, started_at };
        let failed = ContainerState {
            error: Some("no such file".to_owned()),
            exit_code: Some(127),
            ..state(Status::CREATED)
        };
        let ended =
            ContainerState { finished_at: Some(AT.to_owned()), exit_code: Some(3), ..state(Status::EXITED) };
        let late = ContainerState { started_at: None, ..state(Status::RUNNING) };
        for (given, expected) in [
            (state(Status::CREATED), ContainerStatus::Created),
            (failed, exited(127, MADE, "no such file")),
            (state(Status::RUNNING), running(at)),
            (late, running(MADE)),
            (state(Status::PAUSED), running(at)),
            (ended, exited(3, at, "")),
            (state(Status::DEAD), exited(0, MADE, "")),
            (ContainerState::default(), exited(UNKNOWN_EXIT_CODE, MADE, "")),
        ] {
            assert_eq!(status(given, MADE), expected);
        }
    }

    #[test]
    fn port_bound_to_two_addresses_is_deduplicated() {
        let bound = |address: &str| bollard::models::PortBinding {
            host_ip: Some(address.to_owned()),
            host_port: Some("40000".to_owned()),
        };
        let map = PortMap::from([
            ("80/tcp".to_owned(), Some(vec![bound("0.0.0.0"), bound("::")])),
            ("81/tcp".to_owned(), None),
        ]);
        let port =
            PortBinding { container_port: 80, host_port: 40_000, protocol: Protocol::Tcp, public: false };
        assert_eq!((ports(Some(&map)), ports(None)), (vec![port], vec![]));
    }

    #[test]
    fn port_not_bound_to_the_node_address_is_detected() {
        let node = Ipv4Addr::new(10, 0, 0, 7);
        for (at, stranded_at) in [
            (&["0.0.0.0"][..], None),
            (&["::"], None),
            (&["10.0.0.7"], None),
            (&["127.0.0.1", "10.0.0.7"], None),
            (&["10.0.0.5"], Some("10.0.0.5")),
            (&["10.0.0.5", "127.0.0.1"], Some("10.0.0.5")),
            (&[], None),
        ] {
            let bound = |address: &&str| bollard::models::PortBinding {
                host_ip: Some((*address).to_owned()),
                host_port: Some("40000".to_owned()),
            };
            let map = PortMap::from([("80/tcp".to_owned(), Some(at.iter().map(bound).collect()))]);
            let expected = stranded_at.map(|address| address.parse().expect("an address"));
            assert_eq!(unreachable_bind_address(Some(&map), node), expected, "{at:?}");
        }
        assert_eq!(unreachable_bind_address(None, node), None);
    }

    #[test]
    fn unhealthy_status_includes_the_last_check_output() {
        let result = |output: &str| HealthcheckResult {
            output: Some(output.to_owned()),
            ..HealthcheckResult::default()
        };
        let engine = |status| EngineHealth {
            status: Some(status),
            failing_streak: Some(1),
            log: Some(vec![result("fine"), result(" refused\n")]),
        };
        for (given, expected) in [
            (None, ContainerHealth::Unchecked),
            (Some(engine(HealthStatusEnum::NONE)), ContainerHealth::Unchecked),
            (Some(engine(HealthStatusEnum::STARTING)), ContainerHealth::Starting),
            (Some(engine(HealthStatusEnum::HEALTHY)), ContainerHealth::Healthy),
            (
                Some(engine(HealthStatusEnum::UNHEALTHY)),
                ContainerHealth::Unhealthy { output: "refused".to_owned() },
            ),
        ] {
            assert_eq!(health(given), expected);
        }
    }
}

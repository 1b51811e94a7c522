//! Table rows for instances.

use skein_proto::v1::{Desired, Instance, Phase, Protocol, RunState};

use super::{TableRow, text};

impl TableRow for Instance {
    columns!(|instance, now| {
        let observed = instance.observed.clone().unwrap_or_default();
        [
            column("NAME", instance.name.clone()),
            column("ID", instance.id.clone()),
            column("NODE", instance.node_name.clone()),
            column("DESIRED", text::enum_word(instance.desired().as_str_name(), "DESIRED_")),
            column("PHASE", phase_text(instance)),
            column("AGE", text::age(instance.created_at.as_ref(), now)),
            column(
                "ENDPOINTS",
                if instance.endpoints.is_empty() { instance.address.clone() } else { endpoints(instance) },
            ),
            wide("IMAGE", crate::image::short(&instance.image)),
            wide("GENERATION", instance.generation.to_string()),
            wide("EXIT", observed.exit_code.map(|code| code.to_string()).unwrap_or_default()),
            wide("CONTAINER", observed.container_id.chars().take(12).collect()),
            column("MESSAGE", message(instance)),
        ]
    });

    name_and_json!(|row| row.name.clone(), "Instance");
}

pub fn phase(instance: &Instance) -> Phase {
    instance.observed.as_ref().map_or(Phase::Pending, v1_phase)
}

fn v1_phase(observed: &skein_proto::v1::Observed) -> Phase {
    match observed.phase() {
        Phase::Unspecified => Phase::Pending,
        phase => phase,
    }
}

/// Returns whether the instance may receive traffic.
pub fn is_ready(instance: &Instance) -> bool {
    instance.observed.as_ref().is_some_and(skein_proto::v1::Observed::is_ready)
}

/// Returns whether the instance has reached a final phase.
pub fn has_terminated(instance: &Instance) -> bool {
    matches!(phase(instance), Phase::Stopped | Phase::Failed | Phase::Rejected)
}

pub fn is_wanted(instance: &Instance) -> bool {
    instance.desired() == Desired::Run
}

pub fn state(instance: &Instance) -> RunState {
    instance.state()
}

pub fn state_word(state: RunState) -> String {
    text::enum_word(state.as_str_name(), "RUN_STATE_")
}

/// Shown for a running instance that was ready and now fails its readiness probe.
pub const NOT_READY: &str = "not ready";

/// `ready`, `not ready`, `lost`, or `starting (attempt 3)`.
fn phase_text(instance: &Instance) -> String {
    let phase = match phase(instance) {
        // The last report of a node that is down is outdated.
        _ if instance.lost && !has_terminated(instance) => "lost".to_owned(),
        _ if matches!(instance.state(), RunState::Unknown | RunState::Exited | RunState::Completed) => {
            state_word(instance.state())
        }
        Phase::Ready if !is_ready(instance) => NOT_READY.to_owned(),
        phase
            if instance.state() == RunState::Failing
                && !has_terminated(instance)
                && phase != Phase::Pending =>
        {
            state_word(RunState::Failing)
        }
        phase => text::enum_word(phase.as_str_name(), "PHASE_"),
    };
    match instance.observed.as_ref().map_or(0, |observed| observed.attempt) {
        0 | 1 => phase,
        attempt => format!("{phase} (attempt {attempt})"),
    }
}

fn endpoints(instance: &Instance) -> String {
    let endpoints = instance.endpoints.iter().map(|endpoint| {
        let protocol = if endpoint.protocol() == Protocol::Udp { "/udp" } else { "" };
        format!("{}:{}->{}{protocol}", endpoint.address, endpoint.port, endpoint.container_port)
    });
    endpoints.collect::<Vec<_>>().join(",")
}

/// Returns all messages about the instance, starting with the masters' messages.
pub fn message(instance: &Instance) -> String {
    let observed = instance.observed.as_ref().map(|observed| observed.message.as_str()).unwrap_or_default();
    let is_explained = instance.explanation.contains(&format!("node {} is down", instance.node_name));
    let lost = match instance.lost {
        true if !is_explained => "its node is down",
        false if instance.state() == RunState::Unknown => "its node is not responding",
        _ => "",
    };
    let mut parts = vec![lost, instance.explanation.as_str(), observed];
    parts.retain(|part| !part.is_empty());
    parts.dedup();
    parts.join("; ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lost_instance_is_not_shown_as_ready() {
        for (phase, text) in [(Phase::Ready, "lost"), (Phase::Stopped, "stopped")] {
            let observed = Some(skein_proto::v1::Observed { phase: phase.into(), ..Default::default() });
            assert_eq!(phase_text(&Instance { lost: true, observed, ..Instance::default() }), text);
        }
    }

    #[test]
    fn a_lost_node_is_mentioned_once() {
        let mut instance = Instance { lost: true, node_name: "n3".to_owned(), ..Instance::default() };
        assert_eq!(message(&instance), "its node is down");
        instance.explanation = "node n3 is down: no heartbeat".to_owned();
        assert_eq!(message(&instance), instance.explanation);
    }
}

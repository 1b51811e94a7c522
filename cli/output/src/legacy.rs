//! Approximates the fields that masters of older releases do not send.

use skein_common::pool::HourlyCost;
use skein_proto::v1::{Desired, Instance, Node, Phase, RunState, Service};

/// Masters before version 0.5 derive no state.
pub fn instance_state(instance: &Instance, phase: Phase, is_ready: bool) -> RunState {
    match phase {
        _ if instance.desired() != Desired::Run => RunState::Stopped,
        Phase::Stopped => RunState::Completed,
        Phase::Failed | Phase::Rejected => RunState::Failing,
        _ if instance.lost => RunState::Unknown,
        _ if is_ready => RunState::Ready,
        Phase::Pending => RunState::Pending,
        _ => RunState::Starting,
    }
}

/// Masters before version 0.5 send only the counts.
pub fn service_state(service: &Service) -> RunState {
    match &service.status {
        _ if service.schedule.is_some() => RunState::Scheduled,
        Some(status) if status.desired == 0 => RunState::Idle,
        Some(status) if status.completed >= status.desired => RunState::Completed,
        Some(status) if status.ready >= status.desired => RunState::Ready,
        _ => RunState::Unknown,
    }
}

/// Masters before version 0.4 know only named volumes.
pub fn needed_volumes(node: &Node) -> Vec<String> {
    node.local_volumes.iter().map(|one| format!("{} (volume {})", one.instance_name, one.name)).collect()
}

/// Masters before version 0.4 report only the configured price.
pub fn node_price(cost_milli: u64) -> Option<HourlyCost> {
    (cost_milli > 0).then_some(HourlyCost(cost_milli).times(1_000))
}

//! Applies the liveness controller's verdicts on nodes.

use skein_common::{
    event::{
        EventReason,
        EventSeverity::{Info, Warning},
    },
    node::{Liveness, Node},
};

use crate::{
    apply::{ApplyCommandResult, ApplyContext},
    command::{CommandOutcome, LivenessChange},
    replay_rules::ReplayRule,
};

/// Duplicate verdicts have no effect, nor do verdicts on nodes that have since been deleted or changed.
pub(crate) fn judge(step: &mut ApplyContext<'_>, verdicts: &[LivenessChange]) -> ApplyCommandResult {
    for verdict in verdicts {
        let Some(before) = step.state.nodes.get(&verdict.node).cloned() else { continue };
        if verdict.drawn_from != before.modified_revision {
            continue;
        }
        if before.liveness == verdict.liveness && before.liveness_reason == verdict.reason {
            continue;
        }
        let mut node = Node { liveness_reason: verdict.reason.clone(), ..Node::clone(&before) };
        if before.liveness != verdict.liveness {
            node.liveness = verdict.liveness;
            node.liveness_at = step.state.time;
        }
        step.put_node(node.clone());
        if !(step.state.follows(ReplayRule::PoolUpkeep) && step.state.released_nodes().contains(&node.id)) {
            emit_liveness_event(step, &node);
        }
        if before.liveness == Liveness::Down && node.liveness != Liveness::Down {
            crate::apply::instances::lost_instances::on_node_return(step, node.id);
        }
    }
    Ok(CommandOutcome::Done)
}

fn emit_liveness_event(step: &mut ApplyContext<'_>, node: &Node) {
    let name = &node.description.name;
    let (severity, reason, message) = match node.liveness {
        Liveness::Ready => (Info, EventReason::NodeReady, format!("node {name} is ready again")),
        Liveness::Down if node.maintenance.machine.shutting_down => {
            (Info, EventReason::NodeDown, format!("node {name} is down: its machine has shut down"))
        }
        Liveness::Unknown => (
            Warning,
            EventReason::NodeUnknown,
            format!("node {name} is not responding: {}", node.liveness_reason),
        ),
        Liveness::Down => {
            (Warning, EventReason::NodeDown, format!("node {name} is down: {}", node.liveness_reason))
        }
    };
    step.node_event(severity, reason, node, message);
}

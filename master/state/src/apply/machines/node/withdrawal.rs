//! Withdraws a node on which containers do not work, and restores it.

use skein_common::{
    NodeId,
    event::{EventReason, EventSeverity},
    node::Node,
};

use crate::{
    apply::{ApplyCommandResult, ApplyContext, node_available},
    command::CommandOutcome,
};

/// Idempotent. The leader corrects the effect of a late command, because it compares its verdicts with the state.
pub(crate) fn apply(step: &mut ApplyContext<'_>, id: NodeId, cause: Option<&str>) -> ApplyCommandResult {
    let Some(before) = step.state.node(id).filter(|node| node.withdrawn.as_deref() != cause) else {
        return Ok(CommandOutcome::Done);
    };
    let node = Node { withdrawn: cause.map(str::to_owned), ..Node::clone(before) };
    step.put_node(node.clone());
    let name = &node.description.name;
    if let Some(cause) = cause {
        let message = format!("node {name} receives no new instances or traffic: {cause}");
        step.node_event(EventSeverity::Warning, EventReason::NodeWithdrawn, &node, message);
    } else {
        let message = format!("node {name} receives instances and traffic again");
        step.node_event(EventSeverity::Info, EventReason::NodeRestored, &node, message);
        node_available::apply(step, id, "was restored");
    }
    Ok(CommandOutcome::Done)
}

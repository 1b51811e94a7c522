//! The network part of a session: records the agent's status, and tracks which entries it has received.

use skein_common::{cluster::NetworkMode, routed::NetworkStatus};
use skein_master_state::{
    CommandKind,
    networks::{NetworkCommand, NetworkSnapshot},
};
use skein_proto::v1;

use super::{SessionContext, registry::Mailbox};
use crate::status::CallError;

#[derive(Debug)]
pub(super) struct SessionNetwork {
    /// The agent's latest report; `None` = it has no network, and receives no updates.
    status: Option<NetworkStatus>,
    sent: Option<NetworkSnapshot>,
}

impl SessionNetwork {
    pub(super) const fn new(status: Option<NetworkStatus>) -> Self {
        Self { status, sent: None }
    }

    /// Proposes the agent's status unless the state has it. During a recovery it waits, because a block that looks free
    /// may be in use.
    pub(super) async fn record(
        &mut self,
        context: &SessionContext,
        agent: &Mailbox,
        reported: Option<NetworkStatus>,
    ) -> Result<(), CallError> {
        self.status = reported.or_else(|| self.status.take());
        let (state, node) = (context.store.snapshot(), agent.node);
        let status = self.status.clone();
        if state.network_mode() == NetworkMode::HostPorts
            || state.recovery().is_some()
            || state.node(node).is_none_or(|node| node.network.status == status)
        {
            return Ok(());
        }
        let report = NetworkCommand::Report { node, incarnation: agent.incarnation, status };
        context.propose(node, CommandKind::Network(report)).await
    }

    /// The update that brings the agent to the current state, and so covers every message that was computed earlier.
    pub(super) fn next_update(&mut self, context: &SessionContext) -> Option<v1::NetworkUpdate> {
        self.status.as_ref()?;
        let current = context.dispatch.books.network.lock().follow(&context.store.snapshot());
        let update = current.update_since(self.sent.as_ref())?;
        self.sent = Some(current);
        Some((&update).into())
    }
}

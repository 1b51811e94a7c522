//! The routing part of a session: sends the updates of the [routing log](super::routing_log) as fast as the agent reads.
//!
//! Invariant: the session never waits for the agent to read them, so it keeps responding to heartbeats during a large
//! transfer. Assignments can then overtake their addresses, for which the agent waits.

use std::{collections::VecDeque, future::pending, mem, time::Duration};

use skein_common::NodeId;
use skein_master_state::endpoints::SentEndpoints;
use skein_proto::v1::{self, session_response::Message};
use tokio::task::JoinHandle;

use super::{
    SessionCloseReason, SessionContext, routing_log::RoutingPosition, transfer_turns::TransferTurns,
};
use crate::outbox::Outbox;

/// Parts of this size need a turn.
const LARGE_PART_BYTES: usize = 8 << 10;
const PARTS_PER_TURN: usize = 4;

#[derive(Debug)]
pub(super) struct SessionRouting {
    node: NodeId,
    /// Where the agent will be after `unsent`; `None` = it needs separate network and endpoint updates.
    position: Option<RoutingPosition>,
    unsent: VecDeque<v1::RoutingUpdate>,
    requested_turn: Option<JoinHandle<()>>,
    /// The large parts that the last turn still allows.
    allowed_parts: usize,
    /// An update is due even if nothing has changed, because the agent confirms each one.
    pub(super) wants_response: bool,
}

impl SessionRouting {
    pub(super) fn new(node: NodeId, digest: Option<Vec<u8>>) -> Self {
        Self {
            node,
            position: digest.map(RoutingPosition::Digest),
            unsent: VecDeque::new(),
            requested_turn: None,
            allowed_parts: 0,
            wants_response: false,
        }
    }

    pub(super) const fn is_supported(&self) -> bool {
        self.position.is_some()
    }

    /// Makes the next update a full one.
    pub(super) fn restart(&mut self) {
        if let Some(position) = &mut self.position {
            *position = RoutingPosition::Digest(Vec::new());
        }
    }

    /// Waits until [`Self::advance`] can continue a transfer. Cancel-safe.
    pub(super) async fn ready(&mut self, turns: &TransferTurns, outbox: &Outbox<v1::SessionResponse>) {
        if self.unsent.is_empty() {
            return pending().await;
        }
        outbox.half_empty().await;
        if self.needs_turn() {
            let _ = self.requested_turn.get_or_insert_with(|| turns.request()).await;
            (self.requested_turn, self.allowed_parts) = (None, PARTS_PER_TURN);
        }
    }

    fn needs_turn(&self) -> bool {
        self.allowed_parts == 0 && self.unsent.front().is_some_and(is_large)
    }

    /// Sends updates until the outbox is half full, or the next part needs a turn.
    pub(super) async fn advance(
        &mut self,
        context: &SessionContext,
        outbox: &Outbox<v1::SessionResponse>,
        sent: &mut SentEndpoints,
    ) -> Result<(), SessionCloseReason> {
        loop {
            if self.unsent.is_empty() {
                self.unsent = self.read_log(context, sent).await.unwrap_or_default();
            }
            let may_send = outbox.is_half_empty() && !self.needs_turn();
            let Some(part) = self.unsent.pop_front_if(|_| may_send) else {
                self.allowed_parts = 0;
                return Ok(());
            };
            self.allowed_parts -= usize::from(is_large(&part));
            let message = v1::SessionResponse { message: Some(Message::Routing(part)) };
            outbox.send(message, Duration::ZERO).await.map_err(|_| SessionCloseReason::Gone)?;
        }
    }

    async fn read_log(
        &mut self,
        context: &SessionContext,
        sent: &mut SentEndpoints,
    ) -> Option<VecDeque<v1::RoutingUpdate>> {
        let (revision, version) = context.dispatch.routing.latest()?;
        let (position, node) = (self.position.as_mut()?, context.store.snapshot().node(self.node)?.clone());
        // An earlier version may describe this node as down. The dispatcher wakes the session when it has caught up.
        if matches!(position, RoutingPosition::Digest(_)) && revision < node.modified_revision {
            return None;
        }
        let (mut steps, labels) = (version.steps_from(position).await, node.all_labels());
        if (mem::take(&mut self.wants_response) || *sent.labels() != labels) && steps.is_empty() {
            steps.push(version.empty_step());
        }
        let parts = steps.into_iter().flat_map(|step| {
            let header = sent.header(step.book_number, step.is_full, &labels);
            step.changes.into_parts((&header).into(), step.digest.to_be_bytes().to_vec().into())
        });
        Some(parts.collect())
    }
}

fn is_large(update: &v1::RoutingUpdate) -> bool {
    update.part.len() >= LARGE_PART_BYTES
}

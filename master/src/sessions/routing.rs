//! The routing part of a session: sends the updates of the routing log as fast as the agent reads.
//!
//! Invariant: the session never waits for the agent to read them, so it keeps responding to heartbeats during a large
//! transfer. Assignments can then overtake their addresses, for which the agent waits.

use std::{collections::VecDeque, future::pending, time::Duration};

use skein_master_leader::session::SessionSync;
use skein_proto::v1::{self, session_response::Message};
use tokio::task::JoinHandle;

use super::{SessionCloseReason, SessionContext, routing_codec::parts, transfer_turns::TransferTurns};
use crate::outbox::Outbox;

/// Parts of this size need a turn.
const LARGE_PART_BYTES: usize = 8 << 10;
const PARTS_PER_TURN: usize = 4;

#[derive(Debug, Default)]
pub(super) struct SessionRouting {
    unsent: VecDeque<v1::RoutingUpdate>,
    requested_turn: Option<JoinHandle<()>>,
    /// The large parts that the last turn still allows.
    allowed_parts: usize,
}

impl SessionRouting {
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
        sync: &mut SessionSync,
    ) -> Result<(), SessionCloseReason> {
        loop {
            if self.unsent.is_empty() {
                self.unsent = read_log(context, sync).await.unwrap_or_default();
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
}

async fn read_log(context: &SessionContext, sync: &mut SessionSync) -> Option<VecDeque<v1::RoutingUpdate>> {
    let (header, step) = sync.routing_update(&context.store.snapshot(), &context.dispatch.books)?;
    Some(parts((&header).into(), step).await.into())
}

fn is_large(update: &v1::RoutingUpdate) -> bool {
    update.part.len() >= LARGE_PART_BYTES
}

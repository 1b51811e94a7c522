//! The routing part of a session: sends the updates of the routing log as fast as the agent reads.
//!
//! Invariant: the session never waits until they are packed or read, so it keeps responding to heartbeats. Assignments
//! can therefore overtake their addresses, for which the agent waits.

use std::{collections::VecDeque, future::pending, time::Duration};

use futures_util::FutureExt as _;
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
    /// Becomes `unsent`.
    packing: Option<JoinHandle<Vec<v1::RoutingUpdate>>>,
    unsent: VecDeque<v1::RoutingUpdate>,
    requested_turn: Option<JoinHandle<()>>,
    /// The large parts that the last turn still allows.
    allowed_parts: usize,
}

impl SessionRouting {
    /// Waits until [`Self::advance`] can continue a transfer. Cancel-safe.
    pub(super) async fn ready(&mut self, turns: &TransferTurns, outbox: &Outbox<v1::SessionResponse>) {
        if let Some(packing) = &mut self.packing {
            // After a panic, the agent notices the gap and requests a full update.
            self.unsent = packing.await.unwrap_or_default().into();
            self.packing = None;
        }
        if self.unsent.is_empty() {
            return pending().await;
        }
        outbox.half_empty().await;
        if self.needs_turn() {
            let _ = self.requested_turn.get_or_insert_with(|| turns.request()).await;
            (self.requested_turn, self.allowed_parts) = (None, PARTS_PER_TURN);
        }
    }

    fn read_log(&mut self, context: &SessionContext, sync: &mut SessionSync) {
        let Some((header, step)) = sync.routing_update(&context.store.snapshot(), &context.dispatch.books)
        else {
            return;
        };
        let mut packing = Box::pin(parts((&header).into(), step));
        match packing.as_mut().now_or_never() {
            Some(packed) => self.unsent = packed.into(),
            None => self.packing = Some(tokio::spawn(packing)),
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
            if self.unsent.is_empty() && self.packing.is_none() {
                self.read_log(context, sync);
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

fn is_large(update: &v1::RoutingUpdate) -> bool {
    update.part.len() >= LARGE_PART_BYTES
}

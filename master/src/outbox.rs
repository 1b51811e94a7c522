//! A bounded queue of messages to one client, terminated by a final status.
//!
//! Invariant: messages queued before [`Outbox::finish`] are delivered before the final status, so a client that
//! receives a resume position has received everything up to it. A client's memory use is limited to its queue, and a
//! client that stops reading delays only its own sender.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use futures_util::Stream;
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tonic::Status;

use crate::status::CallError;

type FinalStatus = Arc<Mutex<Option<Status>>>;

/// The sending side.
#[derive(Debug)]
pub struct Outbox<T> {
    /// Boxed, so that an empty slot does not take the size of the largest message.
    queue: mpsc::Sender<Box<T>>,
    last_word: FinalStatus,
}

/// The stream from which tonic sends.
#[derive(Debug)]
pub struct OutboxStream<T> {
    queue: mpsc::Receiver<Box<T>>,
    last_word: FinalStatus,
}

/// Why something could not be queued.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NotQueued {
    /// The client is gone.
    Gone,
    /// The client did not read in time.
    Slow,
}

/// A queue of at most `length` messages.
#[must_use]
pub fn outbox<T>(length: usize) -> (Outbox<T>, OutboxStream<T>) {
    let (sender, receiver) = mpsc::channel(length);
    let last_word = FinalStatus::default();
    (Outbox { queue: sender, last_word: last_word.clone() }, OutboxStream { queue: receiver, last_word })
}

impl<T: Send> Outbox<T> {
    /// Queues a message, waiting at most `send_timeout` for capacity.
    pub async fn send(&self, message: T, send_timeout: Duration) -> Result<(), NotQueued> {
        match self.queue.try_send(Box::new(message)) {
            Ok(()) => Ok(()),
            Err(mpsc::error::TrySendError::Closed(_)) => Err(NotQueued::Gone),
            Err(mpsc::error::TrySendError::Full(message)) => {
                self.queue.send_timeout(message, send_timeout).await.map_err(|error| match error {
                    mpsc::error::SendTimeoutError::Timeout(_) => NotQueued::Slow,
                    mpsc::error::SendTimeoutError::Closed(_) => NotQueued::Gone,
                })
            }
        }
    }

    /// Whether half of the queue is free. Bulk data waits for that, so that other messages do not have to wait.
    #[must_use]
    pub fn is_half_empty(&self) -> bool {
        self.queue.is_closed() || self.queue.capacity() >= self.queue.max_capacity() / 2
    }

    /// Waits until [`Self::is_half_empty`]. Cancel-safe.
    pub async fn half_empty(&self) {
        drop(self.queue.reserve_many(self.queue.max_capacity() / 2).await);
    }

    /// Resolves when the client disconnects.
    pub async fn gone(&self) {
        self.queue.closed().await;
    }

    /// Closes the stream with this error, after the queued messages.
    pub fn finish(self, error: CallError) {
        *self.last_word.lock() = Some(error.into());
    }
}

impl<T> Stream for OutboxStream<T> {
    type Item = Result<T, Status>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.queue.poll_recv(context).map(|message| match message {
            Some(message) => Some(Ok(*message)),
            None => self.last_word.lock().take().map(Err),
        })
    }
}

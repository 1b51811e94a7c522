//! Tracks open connections, so that no request is lost when the server stops.
//!
//! Invariant: after [`ConnectionTracker::stop`], every request whose bytes have arrived is still answered, and
//! [`ConnectionTracker::wait_until_closed`] returns after the last response. An idle connection is shut down only for
//! reading, so bytes that have arrived are still read before the end of the stream.

use std::collections::HashMap;
use std::io;
use std::net::{Shutdown, TcpStream};
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// How long a connection that is accepted while stopping may take to send its request.
const LAST_REQUEST_WAIT: Duration = Duration::from_millis(500);

#[derive(Debug, Default)]
pub struct ConnectionTracker {
    state: Mutex<TrackerState>,
    closed: Condvar,
}

#[derive(Debug, Default)]
struct TrackerState {
    stopping: bool,
    last_id: u64,
    open: HashMap<u64, TcpStream>,
}

impl ConnectionTracker {
    /// Registers a new connection.
    pub fn open(&self, stream: &TcpStream) -> io::Result<u64> {
        let reader = stream.try_clone()?;
        let mut state = self.lock();
        if state.stopping {
            reader.set_read_timeout(Some(LAST_REQUEST_WAIT))?;
        }
        state.last_id += 1;
        let id = state.last_id;
        state.open.insert(id, reader);
        Ok(id)
    }

    pub fn close(&self, id: u64) {
        self.lock().open.remove(&id);
        self.closed.notify_all();
    }

    /// Makes every connection close after its current request.
    pub fn stop(&self) {
        let mut state = self.lock();
        state.stopping = true;
        for stream in state.open.values() {
            // Fails if the peer is already gone, and then there is nothing to shut down.
            let _ = stream.shutdown(Shutdown::Read);
        }
    }

    pub fn is_stopping(&self) -> bool {
        self.lock().stopping
    }

    pub fn wait_until_closed(&self) {
        let state = self.lock();
        drop(
            self.closed
                .wait_while(state, |state| !state.open.is_empty())
                .unwrap_or_else(PoisonError::into_inner),
        );
    }

    fn lock(&self) -> MutexGuard<'_, TrackerState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

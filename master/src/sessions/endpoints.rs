//! The shared endpoint book: the dispatcher writes endpoints, and sessions read them.
//!
//! Invariant: `skein_master_state::endpoints` decides what is written and what is sent.

use parking_lot::{Mutex, MutexGuard};
use skein_master_state::endpoints::EndpointBook;

#[derive(Debug, Default)]
pub struct EndpointVersions(Mutex<EndpointBook>);

impl EndpointVersions {
    /// Locks the book; hold it only briefly.
    pub fn lock(&self) -> MutexGuard<'_, EndpointBook> {
        self.0.lock()
    }
}

//! The context of the call being handled: who made it and what it changes.
//!
//! Invariant: the context is set for every call that passed the access check (`server/access_check.rs`), and only while
//! its handler runs. Code outside a call, such as the leader's controllers, has no context.

use std::sync::Arc;

use parking_lot::Mutex;
use skein_common::{NodeId, access::Caller};

tokio::task_local! {
    static CALL: Arc<CallContext>;
}

/// The context of one call.
#[derive(Debug)]
pub struct CallContext {
    pub caller: Caller,
    /// The object that it changes, for the audit log.
    object: Mutex<String>,
}

impl CallContext {
    #[must_use]
    pub fn new(caller: Caller) -> Arc<Self> {
        Arc::new(Self { caller, object: Mutex::default() })
    }

    /// Takes the changed object. Call this once, after the handler has returned.
    #[must_use]
    pub fn take_object(&self) -> String {
        std::mem::take(&mut self.object.lock())
    }
}

/// Runs the handler of a call.
pub fn run_in_call_context<F: Future>(call: Arc<CallContext>, handler: F) -> impl Future<Output = F::Output> {
    CALL.scope(call, handler)
}

/// The caller of the current call. Outside a call, this is the master itself.
#[must_use]
pub fn caller() -> Caller {
    CALL.try_with(|call| call.caller.clone()).unwrap_or(Caller::Anybody)
}

/// The calling node; `None` if the caller is not a node with a known key.
#[must_use]
pub fn node() -> Option<NodeId> {
    match caller() {
        Caller::Node(node) => Some(node),
        _ => None,
    }
}

/// Records what the current call changes.
pub fn record_changed_object(object: impl FnOnce() -> String) {
    let _outside = CALL.try_with(|call| {
        *call.object.lock() = object();
    });
}

//! Stores the objects that write requests produced, for callers that retry a request.
//!
//! Invariant: the content is derived only from applied commands, and no command depends on it. A master of an earlier
//! version stores none of it and still makes the same decisions. The most recent objects are kept, up to
//! [`MAX_WRITTEN_BYTES`].

use std::{
    fmt::{self, Write as _},
    sync::Arc,
};

use imbl::{OrdMap, Vector};
use serde::{Deserialize, Serialize};
use skein_common::{
    Revision,
    alert::{AlertConfig, Silence},
    config::Config,
    event::Event,
    node::Node,
    pool::Pool,
};

use super::{ClusterSettings, ClusterState, Service};
use crate::alerts::AlertingState;

/// Maximum size of all stored objects, measured as text.
pub const MAX_WRITTEN_BYTES: usize = 16 << 20;

/// An object as written by one request.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum WrittenObject {
    Service(Arc<Service>),
    Node(Arc<Node>),
    Config(Arc<Config>),
    Pool(Arc<Pool>),
    Silence(Arc<Silence>),
    Settings(Arc<ClusterSettings>),
    Alerts { config: Arc<AlertConfig>, modified_revision: Revision },
}

impl WrittenObject {
    fn bytes(&self) -> usize {
        // The text form of the bytes would be many times as long.
        if let Self::Config(config) = self {
            return config.spec.content.len();
        }
        let mut length = ByteCounter(0);
        // Writing to the counter cannot fail.
        let _ = write!(length, "{self:?}");
        length.0
    }
}

/// Counts the bytes that are written to it.
struct ByteCounter(usize);

impl fmt::Write for ByteCounter {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        self.0 += text.len();
        Ok(())
    }
}

/// The stored objects by the id of their request.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct WrittenObjects {
    objects: OrdMap<String, (usize, WrittenObject)>,
    /// Ids of requests, oldest first. The objects of some may have been removed since.
    order: Vector<String>,
    bytes: usize,
}

impl WrittenObjects {
    pub fn put(&mut self, request: String, object: WrittenObject) {
        let bytes = object.bytes();
        if bytes > MAX_WRITTEN_BYTES {
            return;
        }
        self.remove(&request);
        self.bytes += bytes;
        self.objects.insert(request.clone(), (bytes, object));
        self.order.push_back(request);
        while self.bytes > MAX_WRITTEN_BYTES {
            let Some(oldest) = self.order.pop_front() else { return };
            self.remove(&oldest);
        }
    }

    pub fn remove(&mut self, request: &str) {
        if let Some((bytes, _)) = self.objects.remove(request) {
            self.bytes -= bytes;
        }
        // The responses to the oldest requests are removed first, so their ids are at the front.
        while self.order.front().is_some_and(|oldest| !self.objects.contains_key(oldest)) {
            self.order.pop_front();
        }
    }
}

impl ClusterState {
    /// The part of the state that is identical on all masters, whichever versions applied its commands. An upgraded
    /// master lacks the objects of earlier requests, and the wording of events and rejections may change between versions.
    #[must_use]
    pub fn comparable(&self) -> Self {
        let without_message = |event: &Event| Arc::new(Event { message: String::new(), ..event.clone() });
        let events =
            self.events.iter().map(|(sequence, event)| (*sequence, without_message(event))).collect();
        let accepted = self.requests.iter().filter(|(_, request)| request.outcome.is_ok());
        let requests = accepted.map(|(id, request)| (id.clone(), request.clone())).collect();
        Self { written: WrittenObjects::default(), events, requests, ..self.clone() }
    }

    /// This state with the object of a recorded request as that request wrote it. The result is for display only,
    /// because its indexes are not updated. `None` when the object is no longer stored.
    #[must_use]
    pub fn as_written(&self, request: &str) -> Option<Self> {
        let (_, object) = self.written.objects.get(request)?;
        let mut state = self.clone();
        match object.clone() {
            WrittenObject::Service(service) => drop(state.services.insert(service.id, service)),
            WrittenObject::Node(node) => drop(state.nodes.insert(node.id, node)),
            WrittenObject::Config(config) => drop(state.configs.insert(config.id, config)),
            WrittenObject::Pool(pool) => drop(state.pools.insert(pool.id, pool)),
            WrittenObject::Silence(silence) => {
                let mut alerts = AlertingState::clone(&state.alerts);
                alerts.silences.insert(silence.id, silence);
                state.alerts = Arc::new(alerts);
            }
            WrittenObject::Settings(settings) => state.settings = settings,
            WrittenObject::Alerts { config, modified_revision } => {
                state.alerts = Arc::new(AlertingState {
                    config,
                    modified_revision,
                    ..AlertingState::clone(&state.alerts)
                });
            }
        }
        Some(state)
    }
}

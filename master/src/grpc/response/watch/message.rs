//! Watch messages. All watches send the same kinds of messages, but each has its own wire type.

use std::convert::Infallible;

use skein_common::Revision;
use skein_proto::v1;

/// The wire type of one watch.
pub trait WatchMessage: Send + 'static {
    type Object: Send;
    type Change: Send;

    /// An object that exists when the watch starts.
    fn snapshot(object: Self::Object) -> Self;
    /// All existing objects have been sent.
    fn synced(revision: Revision) -> Self;
    /// What one revision changed.
    fn changes(revision: Revision, changes: Vec<Self::Change>) -> Self;
    /// No relevant changes occurred up to this revision.
    fn bookmark(revision: Revision) -> Self;
}

macro_rules! watch_message {
    ($response:ident in $module:ident, $object:ty: $snapshot:expr, $kind:ident($changes:ident { $list:ident: $change:ident })) => {
        impl WatchMessage for v1::$response {
            type Object = $object;
            type Change = v1::$change;

            fn snapshot(object: Self::Object) -> Self {
                Self { message: Some($snapshot(object)) }
            }

            fn synced(revision: Revision) -> Self {
                Self { message: Some(v1::$module::Message::Synced(v1::Synced { revision: revision.0 })) }
            }

            fn changes(revision: Revision, changes: Vec<Self::Change>) -> Self {
                let changes = v1::$changes { revision: revision.0, $list: changes };
                Self { message: Some(v1::$module::Message::$kind(changes)) }
            }

            fn bookmark(revision: Revision) -> Self {
                Self { message: Some(v1::$module::Message::Bookmark(v1::Bookmark { revision: revision.0 })) }
            }
        }
    };
}

watch_message!(
    WatchServicesResponse in watch_services_response,
    v1::Service: v1::watch_services_response::Message::Snapshot,
    Changes(ServiceChanges { changes: ServiceChange })
);
watch_message!(
    WatchInstancesResponse in watch_instances_response,
    v1::Instance: v1::watch_instances_response::Message::Snapshot,
    Changes(InstanceChanges { changes: InstanceChange })
);
watch_message!(
    WatchNodesResponse in watch_nodes_response,
    v1::Node: v1::watch_nodes_response::Message::Snapshot,
    Changes(NodeChanges { changes: NodeChange })
);
// A watch sends no past events; ListEvents returns those.
watch_message!(
    WatchEventsResponse in watch_events_response,
    Infallible: |never: Infallible| match never {},
    Events(EventBatch { events: Event })
);

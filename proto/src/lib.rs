//! The wire format: generated protobuf types and their conversions to and from the domain types.
//!
//! Invariant: data from a peer becomes a domain value only through `TryFrom`, which never panics. Outgoing data is
//! converted with `From`. The specification is `proto/skein/v1/*.proto`.
//! Deliberately not here: transport, retries, servers.

mod codec;
pub mod convert;
mod protocols;

/// Generated from `proto/skein/v1`.
#[allow(clippy::all, clippy::pedantic, clippy::large_futures)]
pub mod v1 {
    include!("../generated/skein.v1.rs");
}

/// Generated from `proto/external`: protocols of other projects.
#[allow(clippy::all, clippy::pedantic, clippy::large_futures)]
pub mod externalgrpc {
    include!("../generated/clusterautoscaler.cloudprovider.v1.externalgrpc.rs");
}

pub use convert::InvalidMessage;
pub use protocols::{AGENT_PROTOCOL, ProtocolRange};

/// All messages and services of `skein.v1` and their imports, for gRPC reflection.
pub const FILE_DESCRIPTOR_SET: &[u8] = include_bytes!("../generated/skein.bin");
/// The path of each call, such as `/skein.v1.NodeService/GetNode`, with the number of the [`v1::Access`] that it declares, and
/// whether it answers with a stream. Sorted.
const CALLS: &[(&str, i32, bool)] = include!("../generated/access.rs");

/// Returns the access that a call needs; `None` if the API has no such call.
#[must_use]
pub fn access_of(path: &str) -> Option<v1::Access> {
    v1::Access::try_from(call(path)?.1).ok()
}

/// Whether a call answers with a stream.
#[must_use]
pub fn is_stream(path: &str) -> bool {
    call(path).is_some_and(|(.., is_stream)| *is_stream)
}

fn call(path: &str) -> Option<&'static (&'static str, i32, bool)> {
    CALLS.binary_search_by_key(&path, |(known, ..)| known).ok().and_then(|found| CALLS.get(found))
}

/// All calls of the API, with the access that they need.
pub fn calls() -> impl Iterator<Item = (&'static str, v1::Access)> {
    CALLS.iter().filter_map(|(path, access, _)| Some((*path, v1::Access::try_from(*access).ok()?)))
}

/// A sender waits when this many bytes of stdin are on their way to a command. The limit is below every window of the
/// transport, because a cancellation could not get through a full window.
pub const STDIN_WINDOW: usize = 128 * 1024;
/// Size of the chunks in which stdin is sent.
pub const STDIN_PIECE: usize = 32 * 1024;

/// Maximum size of a message on any stream, in bytes.
pub const MAX_MESSAGE_BYTES: usize = 16 * 1024 * 1024;

//! The protocol of replicated volumes: the record that the masters store, its commands, and a node's decisions.
//!
//! Invariant: no decision depends on a clock or on a correct failure verdict for its safety. The numbered rules in the
//! comments are those of `docs/design/replication.md`, and `tests/model` checks each of them.

mod decision;
mod device;
mod exchange;
pub mod paths;
mod record;

pub use decision::{Action, Observation, PeerStatus, View, decide};
pub use device::{Device, Disk, Link};
pub use exchange::{CopyStatus, Layout, Progress, Request, Response, Spec, Stored, Support};
pub use record::{Attachment, Command, Pair, Record, Rejection};

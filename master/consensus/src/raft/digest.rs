//! Digests of the replicated state, which the masters use to detect divergence.
//!
//! Invariant: on masters of the same version, equal states have equal digests, whether they were built from the log or
//! from a snapshot. Digests from different versions are not comparable, because the versions may store different
//! fields.
//!
//! See `store/state_comparison.rs` for the comparison.

use std::{
    io::{self, Write},
    sync::Arc,
};

use parking_lot::Mutex;
use skein_common::Revision;
use skein_master_state::ClusterState;

/// The encoder writes a few bytes at a time, but checksumming is fast only on larger chunks.
const BUFFER: usize = 1 << 16;

/// The state right after the last command at which the masters compare their states. Keeping it costs nothing, because
/// it shares its contents with the current state.
#[derive(Debug, Clone, Default)]
pub struct ComparedState(Arc<Mutex<Option<ClusterState>>>);

impl ComparedState {
    pub fn keep(&self, state: &ClusterState) {
        *self.0.lock() = Some(state.clone());
    }

    /// Removes and returns the state if it is at this revision.
    #[must_use]
    pub fn take(&self, revision: Revision) -> Option<ClusterState> {
        let mut kept = self.0.lock();
        kept.take_if(|state| state.revision() == revision)
    }
}

/// Computes the CRC32C of a state's stored form. This encodes the whole state, so call it on a blocking thread.
pub fn digest(state: &ClusterState) -> io::Result<u32> {
    let mut sum = ChecksumWriter { crc: 0, buffer: Vec::with_capacity(BUFFER) };
    state.comparable().write_to(&mut sum)?;
    Ok(sum.finish())
}

struct ChecksumWriter {
    crc: u32,
    buffer: Vec<u8>,
}

impl ChecksumWriter {
    fn finish(mut self) -> u32 {
        self.add();
        self.crc
    }

    fn add(&mut self) {
        self.crc = crc32c::crc32c_append(self.crc, &self.buffer);
        self.buffer.clear();
    }
}

impl Write for ChecksumWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.buffer.len() + bytes.len() > BUFFER {
            self.add();
        }
        self.buffer.extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use skein_master_planner::testing::{Cluster, Planning as _, replicated};
    use skein_master_state::{CommandKind, command::RequestKey};

    use super::*;

    #[test]
    fn digest_survives_reload_and_changes_with_the_state() {
        let mut cluster = Cluster::new(2);
        let web = cluster.create(replicated("web", 3));
        cluster.settle();
        let state = cluster.state.clone();
        let loaded = state.reloaded();
        assert_eq!(digest(&loaded).unwrap(), digest(&state).unwrap());
        cluster.accept(CommandKind::ScaleService { id: web, expected: None, replicas: 4, stops: false });
        assert_ne!(digest(&cluster.state).unwrap(), digest(&state).unwrap());
    }

    #[test]
    fn digest_excludes_cached_objects_and_event_messages() {
        let mut cluster = Cluster::new(1);
        let key = RequestKey { id: "r".to_owned(), fingerprint: 1 };
        let id = skein_common::ServiceId::from_random(1);
        let kind = CommandKind::CreateService { id, spec: Arc::new(replicated("web", 1)) };
        cluster.apply_as(Some(key), kind).outcome.unwrap();
        let upgraded = cluster.state.comparable();
        assert_ne!(upgraded, cluster.state, "something is remembered");
        let reworded = upgraded.events().zip(cluster.state.events()).filter(|(a, b)| a.message != b.message);
        assert_eq!(reworded.count(), cluster.state.events().count());
        assert_eq!(digest(&upgraded).unwrap(), digest(&cluster.state).unwrap());
    }

    #[test]
    fn compared_state_is_returned_once_for_its_revision() {
        let (kept, state) = (ComparedState::default(), Cluster::new(1).state);
        kept.keep(&state);
        assert_eq!(kept.take(Revision(state.revision().0 + 1)), None);
        assert_eq!(kept.take(state.revision()), Some(state.clone()));
        assert_eq!(kept.take(state.revision()), None);
    }
}

//! The checkpoint: the state that an agent persists so that it can keep working without masters.
//!
//! Invariant: the file is written atomically (`durable_file`). An invalid file is moved aside and the agent starts from
//! the engine's state, so a corrupt checkpoint never stops a container.
//!
//! See `worker/checkpoint_writes` for when it is written.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use skein_agent_core::AgentCheckpoint;
use skein_os::durable_file::{self, FileFormat, InvalidFile};

use crate::host::if_present;

const FILE: &str = "checkpoint";
const FORMAT: FileFormat = FileFormat { mark: *b"SKEINAGT", version: 1 };

/// The bytes are not a checkpoint that this agent can use.
#[derive(Debug, thiserror::Error)]
pub enum InvalidCheckpoint {
    #[error(transparent)]
    File(#[from] InvalidFile),
    #[error("the checkpoint is malformed")]
    Content(#[from] skein_msgpack::DecodeError),
}

/// The result of loading the checkpoint at startup.
#[derive(Debug)]
pub enum LoadedCheckpoint {
    /// There is no checkpoint: the node is new, or has lost its data directory.
    Absent,
    Found(Box<AgentCheckpoint>),
    SetAside {
        to: PathBuf,
        reason: InvalidCheckpoint,
    },
}

/// # Errors
/// MessagePack serialization fails, which cannot happen for these types.
pub fn encode(checkpoint: &AgentCheckpoint) -> Result<Vec<u8>, skein_msgpack::EncodeError> {
    Ok(FORMAT.encode(&checkpoint.to_bytes()?))
}

/// # Errors
/// [`InvalidCheckpoint`] describes what is wrong with the bytes.
pub fn decode(bytes: &[u8]) -> Result<AgentCheckpoint, InvalidCheckpoint> {
    Ok(AgentCheckpoint::from_bytes(FORMAT.decode(bytes)?)?)
}

/// # Errors
/// A file system operation fails. An invalid file is not an error.
pub fn load(folder: &Path) -> io::Result<LoadedCheckpoint> {
    let path = folder.join(FILE);
    let Some(bytes) = if_present(fs::read(&path))? else { return Ok(LoadedCheckpoint::Absent) };
    match decode(&bytes) {
        Ok(checkpoint) => Ok(LoadedCheckpoint::Found(Box::new(checkpoint))),
        Err(reason) => {
            let to = folder.join(format!("{FILE}.invalid"));
            fs::rename(&path, &to)?;
            Ok(LoadedCheckpoint::SetAside { to, reason })
        }
    }
}

/// # Errors
/// A file system operation fails. The previous file is left intact.
pub fn save(folder: &Path, checkpoint: &AgentCheckpoint) -> io::Result<()> {
    let bytes = encode(checkpoint).map_err(io::Error::other)?;
    durable_file::replace(folder, FILE, &bytes)
}

/// Call it before stopping running containers while there is no worker, so that the next one treats them as after a boot.
///
/// # Errors
/// The checkpoint cannot be read or written.
pub fn note_disconnection(directory: &Path, containers: &[&str]) -> io::Result<()> {
    let mut checkpoint = decode(&fs::read(directory.join(FILE))?).map_err(io::Error::other)?;
    checkpoint.records.values_mut().for_each(|record| record.note_disconnection(containers));
    save(directory, &checkpoint)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use skein_agent_core::{Assignments, NodeState};
    use skein_common::Timestamp;

    use super::*;

    fn checkpoint() -> AgentCheckpoint {
        let mut assignments = Assignments::default();
        assert!(assignments.begin_session(7).is_ok());
        AgentCheckpoint { assignments: assignments.remembered(), records: BTreeMap::new() }
    }

    #[test]
    fn checkpoint_round_trips() {
        let folder = tempfile::tempdir().unwrap();
        assert!(matches!(load(folder.path()).unwrap(), LoadedCheckpoint::Absent));
        save(folder.path(), &checkpoint()).unwrap();
        let LoadedCheckpoint::Found(found) = load(folder.path()).unwrap() else { panic!("not found") };
        assert_eq!(*found, checkpoint());
        assert_eq!(NodeState::restore(*found, Timestamp::default()).assignments().term(), 7);
    }

    #[test]
    fn bit_flips_and_truncation_are_detected() {
        let whole = encode(&checkpoint()).unwrap();
        for at in 0..whole.len() {
            let mut flipped = whole.clone();
            flipped[at] ^= 4;
            assert!(decode(&flipped).is_err(), "byte {at}");
            assert!(decode(&whole[..at]).is_err(), "cut at {at}");
        }
    }

    #[test]
    fn corrupt_checkpoint_is_moved_aside() {
        let folder = tempfile::tempdir().unwrap();
        fs::write(folder.path().join(FILE), b"nonsense").unwrap();
        assert!(matches!(load(folder.path()).unwrap(), LoadedCheckpoint::SetAside { .. }));
        assert!(matches!(load(folder.path()).unwrap(), LoadedCheckpoint::Absent));
        assert!(folder.path().join("checkpoint.invalid").exists());
    }
}

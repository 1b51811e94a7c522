//! The storage encoding of the state and of commands: MessagePack with named fields.
//!
//! The serialization code of the whole state takes seconds to compile, so it is instantiated once, here, and all other
//! crates call it. The callers add file formats, checksums and encryption.

use std::io::{self, Read, Write};

use skein_msgpack::{DecodeError, EncodeError};

use crate::{ClusterState, Command};

impl ClusterState {
    /// # Errors
    /// Errors from `out` are returned unchanged, so that a full disk can be detected.
    pub fn write_to(&self, out: &mut dyn Write) -> io::Result<()> {
        skein_msgpack::write(out, self)
    }

    /// Reads `input` to its end. Decoding from memory is faster than from a stream, and shares its code with commands.
    ///
    /// # Errors
    /// When this version cannot read it, or `input` fails.
    pub fn read_from(input: &mut dyn Read) -> Result<Self, DecodeError> {
        let mut bytes = Vec::new();
        input.read_to_end(&mut bytes).map_err(DecodeError::InvalidDataRead)?;
        match skein_msgpack::split_first(&bytes)? {
            (state, []) => Ok(state),
            _ => Err(DecodeError::Syntax("there is unexpected data after the state".to_owned())),
        }
    }

    /// The state as a master would load it from disk.
    #[cfg(any(test, feature = "testing"))]
    #[must_use]
    #[expect(clippy::expect_used, reason = "only tests call it")]
    pub fn reloaded(&self) -> Self {
        let mut bytes = Vec::new();
        self.write_to(&mut bytes).expect("a state is written");
        Self::read_from(&mut bytes.as_slice()).expect("a written state is read")
    }
}

impl Command {
    /// # Errors
    /// Never for the commands of this version.
    pub fn to_bytes(&self) -> Result<Vec<u8>, EncodeError> {
        // Most commands fit into the buffer. The log retains the bytes for a while, so excess capacity is released.
        let mut bytes = Vec::with_capacity(1024);
        skein_msgpack::append(&mut bytes, self)?;
        bytes.shrink_to_fit();
        Ok(bytes)
    }

    /// # Errors
    /// When this version does not know the command.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, DecodeError> {
        skein_msgpack::from_slice(bytes)
    }
}

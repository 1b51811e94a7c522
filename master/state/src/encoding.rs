//! The storage encoding of the state and of commands: MessagePack with named fields.
//!
//! The compiler monomorphizes the serialization code for the whole state once per reader and writer type, which takes
//! seconds each time. The code is therefore instantiated once, here, and all other crates call it. The callers add file
//! formats, checksums and encryption.

mod decoder;

use std::io::{self, BufWriter, Read, Write};

use rmp_serde::{decode, encode};
use serde::{Serialize, de::DeserializeOwned, ser::Error as _};

use crate::{ClusterState, Command};

/// The state and commands share one writer type. Its buffer saves a virtual call for every value.
fn write(value: &impl Serialize, out: &mut dyn Write, buffer_bytes: usize) -> io::Result<()> {
    let mut out = BufWriter::with_capacity(buffer_bytes, out);
    encode::write_named(&mut out, value).map_err(|error| match error {
        encode::Error::InvalidValueWrite(error) => error.into(),
        error => io::Error::other(error),
    })?;
    out.into_inner().map(drop).map_err(io::IntoInnerError::into_error)
}

pub(crate) fn from_slice<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, decode::Error> {
    decoder::split_first(bytes).map(|(value, _)| value)
}

impl ClusterState {
    /// # Errors
    /// Errors from `out` are returned unchanged, so that a full disk can be detected.
    pub fn write_to(&self, out: &mut dyn Write) -> io::Result<()> {
        write(self, out, 64 << 10)
    }

    /// Reads `input` to its end. Decoding from memory is faster than from a stream, and shares its code with commands.
    ///
    /// # Errors
    /// When this version cannot read it, or `input` fails.
    pub fn read_from(input: &mut dyn Read) -> Result<Self, decode::Error> {
        let mut bytes = Vec::new();
        input.read_to_end(&mut bytes).map_err(decode::Error::InvalidDataRead)?;
        match decoder::split_first(&bytes)? {
            (state, []) => Ok(state),
            _ => Err(decode::Error::Syntax("there is unexpected data after the state".to_owned())),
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
    pub fn to_bytes(&self) -> Result<Vec<u8>, encode::Error> {
        // Most commands fit into the buffer. The log retains the bytes for a while, so excess capacity is released.
        let mut bytes = Vec::new();
        write(self, &mut bytes, 1024).map_err(encode::Error::custom)?;
        bytes.shrink_to_fit();
        Ok(bytes)
    }

    /// # Errors
    /// When this version does not know the command.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, decode::Error> {
        from_slice(bytes)
    }
}

//! The stored form of the state and of commands: MessagePack with named fields.
//!
//! The compiler makes the code for a whole state anew for every type of input and output, which takes it seconds each
//! time. So that code is made once, here, and every other crate calls it.
//! Deliberately not here: files, checksums and encryption, which surround this form.

use std::io::{self, Read, Write};

use rmp_serde::{decode, encode};

use crate::{ClusterState, Command};

impl ClusterState {
    /// # Errors
    /// Those of `out`, unchanged, so that a full disk can be recognised.
    pub fn write_to(&self, mut out: &mut dyn Write) -> io::Result<()> {
        encode::write_named(&mut out, self).map_err(|error| match error {
            encode::Error::InvalidValueWrite(error) => error.into(),
            error => io::Error::other(error),
        })
    }

    /// Reads a state, and nothing that follows it.
    ///
    /// # Errors
    /// When this version cannot read it, or `input` fails.
    pub fn read_from(input: &mut dyn Read) -> Result<Self, decode::Error> {
        rmp_serde::from_read(input)
    }

    /// The state as a master has it that loads it from its disk.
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
        // Enough for most commands. The log keeps the bytes for a while, so what is not needed is given back.
        let mut bytes = Vec::with_capacity(1024);
        encode::write_named(&mut bytes, self)?;
        bytes.shrink_to_fit();
        Ok(bytes)
    }

    /// # Errors
    /// When this version does not know the command.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, decode::Error> {
        rmp_serde::from_slice(bytes)
    }
}

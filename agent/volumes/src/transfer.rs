//! The stream with which one node's volumes are copied to another while they are in use.
//!
//! The sender remembers a hash of each block, so every pass after the first sends only what has changed. Both ends come
//! from the same release or from neighboring ones, so a record may gain fields, but never change its meaning.
//!
//! Invariant: the copy is complete only after [`Record::Complete`], which follows a pass without any writer.
//!
//! See `docs/design/moves.md` for the rationale.

pub(crate) mod receiver;
pub(crate) mod sender;

use std::{
    ffi::OsString,
    io::{self, BufRead, Write},
    os::unix::ffi::{OsStrExt as _, OsStringExt as _},
    path::{Path, PathBuf},
};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use rustic_core::repofile::Node;
use serde::{Deserialize, Serialize};

/// The unit of comparison. A database changes pages all over its files, so larger blocks would nearly all differ.
const BLOCK: usize = 16 << 10;

/// One line of JSON.
#[derive(Debug, Serialize, Deserialize)]
enum Record {
    /// The disk space that all volumes use.
    Size(u64),
    /// Creates an entry, or updates one of the same type. A file keeps its content up to the new size.
    Entry(StreamPath, Box<Node>),
    /// This many bytes follow, for the file of the last entry.
    Block {
        offset: u64,
        length: usize,
    },
    HardLink {
        path: StreamPath,
        original: StreamPath,
    },
    Remove(StreamPath),
    /// The receiver writes everything to disk now, so that it need not do so while the service is stopped.
    Flush,
    /// Further passes would not shorten the last one.
    CaughtUp,
    Complete,
}

/// A path that starts with the name of its volume. It is in Base64, because file names need not be UTF-8.
#[derive(Debug, Serialize, Deserialize)]
struct StreamPath(String);

impl StreamPath {
    fn new(path: &Path) -> Self {
        Self(BASE64_STANDARD.encode(path.as_os_str().as_bytes()))
    }

    fn decode(&self) -> io::Result<PathBuf> {
        Ok(OsString::from_vec(BASE64_STANDARD.decode(&self.0).map_err(io::Error::other)?).into())
    }
}

impl Record {
    fn write(&self, stream: &mut impl Write) -> io::Result<()> {
        serde_json::to_writer(&mut *stream, self)?;
        stream.write_all(b"\n")
    }

    fn read(stream: &mut impl BufRead) -> io::Result<Self> {
        let mut line = String::new();
        stream.read_line(&mut line)?;
        Ok(serde_json::from_str(&line)?)
    }
}

fn at(path: &Path, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}

#[cfg(test)]
mod tests;

//! How `skein-volumes` reaches the repository in the cluster through its agent.
//!
//! Each request is one connection to the agent's socket. The process sends the token, a [`FileRequest`] as a line of
//! JSON, and the data to write. The agent responds with a [`FileResponse`] as a line of JSON, and the data that was read.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The most data that one request reads or writes.
pub const CHUNK_BYTES: usize = 1 << 20;

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RelayAccess {
    /// The name of an abstract Unix socket, which works on a full disk and leaves nothing behind.
    pub socket: String,
    /// Authenticates the process, because such a socket has no permissions.
    pub token: [u8; 16],
}

/// See `BackupFileAction` in the API.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum FileRequest {
    List {
        path: String,
    },
    Read {
        path: String,
        offset: u64,
        length: usize,
    },
    /// `length` bytes follow. `size` is the size of the complete file.
    Write {
        path: String,
        offset: u64,
        length: usize,
        size: u64,
    },
    Remove {
        path: String,
    },
}

/// See `BackupFileResponse` in the API.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct FileResponse {
    pub error: String,
    pub missing: bool,
    pub files: BTreeMap<String, u64>,
    pub limit_bytes: u64,
    /// The number of bytes that follow.
    pub length: usize,
}

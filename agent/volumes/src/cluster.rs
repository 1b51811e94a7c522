//! The repository that the cluster's nodes store. The agent and the leader relay each request.
//!
//! See `skein_volumes_protocol::relay` for the messages.

use std::{
    io::{self, BufRead as _, BufReader, Read as _, Write as _},
    os::{
        linux::net::SocketAddrExt as _,
        unix::net::{SocketAddr, UnixStream},
    },
};

use bytes::Bytes;
use rustic_core::{BytesList, ErrorKind, FileType, Id, ReadBackend, RusticError, RusticResult, WriteBackend};
use skein_volumes_protocol::relay::{CHUNK_BYTES, FileRequest, FileResponse, RelayAccess};

use crate::bucket::{concatenate, key, listed_file};

pub(crate) struct ClusterBackend {
    pub(crate) relay: RelayAccess,
    /// The directory of one cluster key's repository; empty for the first key.
    pub(crate) directory: String,
}

/// The size of the repositories of all keys, and the size that all holders allow.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Space {
    pub(crate) used: u64,
    pub(crate) limit: u64,
}

impl ClusterBackend {
    pub(crate) fn space(&self) -> RusticResult<Space> {
        let (listing, _) = self.ask(&FileRequest::List { path: String::new() }, &[]).map_err(failed)?;
        Ok(Space { used: listing.files.values().sum(), limit: listing.limit_bytes })
    }

    fn path(&self, within: &str) -> String {
        if self.directory.is_empty() { within.to_owned() } else { format!("{}/{within}", self.directory) }
    }

    fn ask(&self, request: &FileRequest, data: &[u8]) -> io::Result<(FileResponse, Vec<u8>)> {
        let mut agent = UnixStream::connect_addr(&SocketAddr::from_abstract_name(&self.relay.socket)?)?;
        agent.write_all(&[&self.relay.token[..], &serde_json::to_vec(request)?, b"\n", data].concat())?;
        let (mut agent, mut line) = (BufReader::new(agent), String::new());
        agent.read_line(&mut line)?;
        let response: FileResponse = serde_json::from_str(&line)?;
        if response.missing {
            return Err(io::ErrorKind::NotFound.into());
        }
        if !response.error.is_empty() {
            return Err(io::Error::other(response.error));
        }
        let mut data = vec![0; response.length];
        agent.read_exact(&mut data)?;
        Ok((response, data))
    }

    /// Reads `limit` bytes, or to the end of the file.
    fn read(&self, path: &str, start: u32, limit: usize) -> RusticResult<Bytes> {
        let mut all = Vec::new();
        loop {
            let (offset, length) = (u64::from(start) + all.len() as u64, CHUNK_BYTES.min(limit - all.len()));
            let request = FileRequest::Read { path: self.path(path), offset, length };
            let (_, data) = self.ask(&request, &[]).map_err(failed)?;
            all.extend_from_slice(&data);
            if data.len() < length || all.len() >= limit {
                return Ok(all.into());
            }
        }
    }
}

fn failed(cause: io::Error) -> Box<RusticError> {
    RusticError::with_source(ErrorKind::Backend, "a request to the nodes that hold the backups failed", cause)
}

impl ReadBackend for ClusterBackend {
    fn location(&self) -> String {
        "cluster".to_owned()
    }

    fn list_with_size(&self, kind: FileType) -> RusticResult<Vec<(Id, u32)>> {
        let (listing, _) =
            self.ask(&FileRequest::List { path: self.path(kind.dirname()) }, &[]).map_err(failed)?;
        let prefix = self.path("");
        let files = listing.files.iter();
        Ok(files.filter_map(|(path, size)| listed_file(kind, path.strip_prefix(&prefix)?, *size)).collect())
    }

    fn read_full(&self, kind: FileType, id: &Id) -> RusticResult<Bytes> {
        self.read(&key(kind, id), 0, usize::MAX)
    }

    fn read_partial(
        &self,
        kind: FileType,
        id: &Id,
        _cacheable: bool,
        offset: u32,
        length: u32,
    ) -> RusticResult<Bytes> {
        let part = self.read(&key(kind, id), offset, length as usize)?;
        if part.len() == length as usize {
            Ok(part)
        } else {
            Err(failed(io::ErrorKind::UnexpectedEof.into()))
        }
    }

    fn warmup_path(&self, kind: FileType, id: &Id) -> String {
        key(kind, id)
    }
}

impl WriteBackend for ClusterBackend {
    fn write_bytes(&self, kind: FileType, id: &Id, _cacheable: bool, bytes: BytesList) -> RusticResult<()> {
        let (body, mut offset) = (concatenate(bytes), 0);
        for chunk in body.chunks(CHUNK_BYTES) {
            let (path, length, size) = (self.path(&key(kind, id)), chunk.len(), body.len() as u64);
            self.ask(&FileRequest::Write { path, offset, length, size }, chunk).map_err(failed)?;
            offset += length as u64;
        }
        Ok(())
    }

    fn remove(&self, kind: FileType, id: &Id, _cacheable: bool) -> RusticResult<()> {
        self.ask(&FileRequest::Remove { path: self.path(&key(kind, id)) }, &[]).map(drop).map_err(failed)
    }
}

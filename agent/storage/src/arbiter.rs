//! The helper's connection to the masters: one line of JSON in each direction, over a Unix socket.

use std::io::{self, BufRead, BufReader, Write};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use skein_storage_protocol::{Attachment, Command, Record, Rejection, View};

pub const SOCKET: &str = "/run/skein-storage/arbiter.sock";
const TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    /// Reports this node's state, and asks for the view. The masters need `stored` after a restore.
    Report {
        attachment: Option<Attachment>,
        stored: Option<Record<String>>,
    },
    Propose(Command),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Response {
    View(View<String>),
    Committed,
    Rejected(Rejection),
    /// There is no quorum, or a restore is waiting for the other node. A command may still be committed.
    Unavailable,
}

pub(crate) trait Arbiter {
    fn call(&mut self, request: Request) -> io::Result<Response>;
}

/// Sends `[volume, request]`.
pub(crate) struct SocketArbiter {
    pub volume: String,
}

impl Arbiter for SocketArbiter {
    fn call(&mut self, request: Request) -> io::Result<Response> {
        // A connection per call, so that a late response is never taken for that of the next request.
        let mut stream = UnixStream::connect(SOCKET)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        stream.set_write_timeout(Some(TIMEOUT))?;
        stream.write_all((serde_json::to_string(&(&self.volume, request))? + "\n").as_bytes())?;
        let mut line = String::new();
        BufReader::new(stream).read_line(&mut line)?;
        Ok(serde_json::from_str(&line)?)
    }
}

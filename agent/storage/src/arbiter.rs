//! The helper's connection to the masters: one line of JSON in each direction, over a Unix socket.

use std::io::{self, BufRead, BufReader, Write};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use skein_storage_protocol::paths::ARBITER;

const TIMEOUT: Duration = Duration::from_secs(3);

pub type Request = skein_storage_protocol::Request<String>;
pub type Response = skein_storage_protocol::Response<String>;

pub trait Arbiter {
    fn call(&mut self, request: Request) -> io::Result<Response>;
}

/// Sends `[volume, request]`.
pub struct SocketArbiter {
    pub volume: String,
}

impl Arbiter for SocketArbiter {
    fn call(&mut self, request: Request) -> io::Result<Response> {
        // A connection per call, so that a late response is never taken for that of the next request.
        let mut stream = UnixStream::connect(ARBITER)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        stream.set_write_timeout(Some(TIMEOUT))?;
        stream.write_all((serde_json::to_string(&(&self.volume, request))? + "\n").as_bytes())?;
        let mut line = String::new();
        BufReader::new(stream).read_line(&mut line)?;
        Ok(serde_json::from_str(&line)?)
    }
}

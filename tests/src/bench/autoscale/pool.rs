//! A client with a fixed pool of keep-alive connections, like a proxy in front of the service.

use anyhow::{Context as _, Result, ensure};
use parking_lot::Mutex;
use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader},
    net::TcpStream,
    sync::Semaphore,
    time::{Instant, timeout_at},
};

use crate::http::TIMEOUT;

pub(super) struct ConnectionPool {
    turns: Semaphore,
    idle: Mutex<Vec<BufReader<TcpStream>>>,
}

impl ConnectionPool {
    pub(super) fn new(size: usize) -> Self {
        Self { turns: Semaphore::new(size), idle: Mutex::default() }
    }

    /// A late response is still read, because closing its connection would let the next one choose another replica.
    pub(super) async fn get(&self, address: &str, path: &str) -> Result<String> {
        let deadline = Instant::now() + TIMEOUT;
        let _turn = timeout_at(deadline, self.turns.acquire()).await??;
        let idle = self.idle.lock().pop();
        let mut connection = match idle {
            Some(connection) => connection,
            None => BufReader::new(TcpStream::connect(address).await?),
        };
        connection.write_all(format!("GET {path} HTTP/1.1\r\nHost: {address}\r\n\r\n").as_bytes()).await?;
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            ensure!(connection.read_line(&mut head).await? > 0, "the connection has closed");
        }
        let head = head.to_lowercase();
        let length =
            head.lines().find_map(|line| line.strip_prefix("content-length: ")).context("no length")?;
        let mut body = vec![0; length.parse()?];
        connection.read_exact(&mut body).await?;
        self.idle.lock().push(connection);
        ensure!(Instant::now() <= deadline, "the response is late");
        Ok(String::from_utf8(body)?)
    }
}

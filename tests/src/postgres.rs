//! A minimal PostgreSQL client for the database `shop`.

use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    time::timeout,
};

use crate::wait;

/// Timeout of a statement.
const ANSWERED_WITHIN: Duration = Duration::from_secs(10);

/// A connection in PostgreSQL's own protocol, which is simple without a password.
#[derive(Debug)]
pub struct PostgresConnection(TcpStream);

impl PostgresConnection {
    pub async fn open(address: &str) -> Result<Self> {
        let mut session = Self(TcpStream::connect(address).await?);
        // Version 3.0 of the protocol.
        session.send(b"\0\x03\0\0user\0postgres\0database\0shop\0\0").await?;
        session.answer().await?;
        Ok(session)
    }

    /// Retries until the database accepts the connection.
    pub async fn connect(address: &str, limit: Duration) -> Result<Self> {
        wait::until("the database answers", limit, async || {
            Self::open(address).await.map_err(|error| format!("{error:#}"))
        })
        .await
    }

    /// Returns the first value of the last row.
    pub async fn ask(&mut self, statement: &str) -> Result<String> {
        self.0.write_u8(b'Q').await?;
        self.send(format!("{statement}\0").as_bytes()).await?;
        self.answer().await.with_context(|| statement.to_owned())
    }

    async fn send(&mut self, content: &[u8]) -> Result<()> {
        self.0.write_u32(u32::try_from(content.len() + 4)?).await?;
        Ok(self.0.write_all(content).await?)
    }

    async fn answer(&mut self) -> Result<String> {
        let mut value = String::new();
        loop {
            let (kind, content) = timeout(ANSWERED_WITHIN, self.message()).await??;
            match kind {
                // After the number of values and the length of the first.
                b'D' => value = String::from_utf8_lossy(&content[6..]).into_owned(),
                b'E' => bail!("{}", String::from_utf8_lossy(&content)),
                b'Z' => return Ok(value),
                _ => {}
            }
        }
    }

    async fn message(&mut self) -> Result<(u8, Vec<u8>)> {
        let (kind, size) = (self.0.read_u8().await?, self.0.read_u32().await?);
        let mut content = vec![0; usize::try_from(size)? - 4];
        self.0.read_exact(&mut content).await?;
        Ok((kind, content))
    }
}

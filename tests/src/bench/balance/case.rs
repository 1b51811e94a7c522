//! The kinds of traffic with which balancers are compared, and the commands that generate them.
//!
//! Invariant: no TLS session is resumed, and the client offers only one cipher and one key exchange. wrk cannot do that,
//! so h2load generates all TLS traffic.

use std::{fmt, time::Duration};

use anyhow::{Context as _, Result, ensure};
use clap::ValueEnum;

use super::{
    CLIENTS,
    load::{self, HttpLoadResult},
    rivals::BalancerProduct,
};
use crate::machines::Machine;

const H2LOAD: &str = "h2load --tls13-ciphers TLS_AES_128_GCM_SHA256 --groups X25519";
const STREAMS_PER_CONNECTION: usize = 8;

/// A kind of traffic.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum BalanceCase {
    /// HTTP/1.1 on persistent connections, with 128-byte responses and one thread.
    Http,
    /// The same traffic, balanced by connection, with and without `keep_client_address`.
    Tcp,
    /// HTTP/1.1 over TLS on persistent connections.
    Https,
    /// A new connection and a full TLS handshake for each request.
    HttpsNew,
    /// HTTP/2 over TLS, forwarded as HTTP/1.1.
    Http2,
    /// Like `http`, with 1 MB responses.
    Large,
    /// Like `http`, with two threads.
    TwoThreads,
    /// Like `http`, with the instances on another node.
    Remote,
}

impl BalanceCase {
    pub(super) fn threads(self) -> usize {
        if self == Self::TwoThreads { 2 } else { 1 }
    }

    /// Returns Skein, followed by its rivals. Debian's nginx needs another package for TCP.
    pub(super) fn products(self) -> &'static [BalancerProduct] {
        use BalancerProduct::{Haproxy, Nginx, Skein, SkeinHidingClients};
        if self == Self::Tcp { &[Skein, Haproxy, SkeinHidingClients] } else { &[Skein, Haproxy, Nginx] }
    }

    pub(super) fn port(self, product: BalancerProduct) -> u16 {
        let offset = match self {
            Self::Http | Self::Large | Self::TwoThreads | Self::Remote => 0,
            Self::Https | Self::HttpsNew | Self::Http2 => 1,
            Self::Tcp => 2,
        };
        product.first_port() + offset
    }

    pub(super) async fn load(
        self,
        machine: &Machine,
        product: BalancerProduct,
        time: Duration,
    ) -> Result<HttpLoadResult> {
        // The name is a loopback address, which the balancer does not pass on.
        let host = if self == Self::Tcp { machine.address() } else { "bench.example".to_owned() };
        let output = machine.run(&self.command(&host, self.port(product), time.as_secs().max(1))).await?;
        let load = match self {
            Self::Http | Self::Tcp | Self::Large | Self::TwoThreads | Self::Remote => {
                load::parse_wrk(&output)
            }
            Self::Https | Self::HttpsNew => load::parse_h2load(&output, "http/1.1"),
            Self::Http2 => load::parse_h2load(&output, "h2"),
        };
        let load = load.with_context(|| format!("{self} with {product:?}:\n{output}"))?;
        ensure!(load.answered > 0 && load.failed == 0, "{self} with {product:?}: requests failed:\n{output}");
        Ok(load)
    }

    fn command(self, host: &str, port: u16, seconds: u64) -> String {
        let wrk = format!("wrk -t1 -c{CLIENTS} -d{seconds} --timeout 10 --latency http://{host}:{port}");
        let h2load = format!("{H2LOAD} https://{host}:{port}/");
        match self {
            Self::Http | Self::Tcp | Self::TwoThreads | Self::Remote => format!("{wrk}/"),
            Self::Large => format!("{wrk}/large"),
            Self::Https => format!("{h2load} --h1 -c{CLIENTS} -D{seconds}"),
            Self::Http2 => {
                format!(
                    "{h2load} -c{} -m{STREAMS_PER_CONNECTION} -D{seconds}",
                    CLIENTS / STREAMS_PER_CONNECTION
                )
            }
            // Each client sends one request, so it has no earlier session.
            Self::HttpsNew => {
                format!("sleep {seconds} & while kill -0 $!; do {h2load} --h1 -c{CLIENTS} -n{CLIENTS}; done")
            }
        }
    }
}

impl fmt::Display for BalanceCase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.to_possible_value().ok_or(fmt::Error)?.get_name())
    }
}

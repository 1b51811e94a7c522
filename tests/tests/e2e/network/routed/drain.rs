//! Which connections on the kernel path can count as idle when a service's only instance stops.

use std::io::{Read as _, Write as _};

use anyhow::{Context as _, Result, ensure};

use super::{LIMIT, deploy, start};

/// The connection mark bit without which a connection delays the stop.
const ANSWERED: u32 = 0x1000_0000;

pub async fn only_a_visible_response_lets_a_connection_become_idle() -> Result<()> {
    let cluster = start(1).await?;
    let [client, server, _] = &deploy(&cluster, "n1", "n1").await?;
    let (hello, ticket): (&[u8], &[u8]) = (b"\x16\x03\x01hello", b"\x17\x03\x03ticket");
    let long_hello = [hello, &[0; 20_000]].concat();
    // The client and the server take turns.
    let cases: [(&str, &[&[u8]], bool); 8] = [
        ("unused", &[], true),
        ("a greeting", &[b"", b"ready"], true),
        ("a response", &[b"?", b"!"], true),
        ("a second query", &[b"?", b"!", b"?"], false),
        ("PostgreSQL with TLS", &[b"\0\0\0\x08\x04\xd2\x16\x2f", b"S", hello, ticket], true),
        ("HTTPS", &[hello, hello, b"request", ticket], false),
        ("a handshake of several segments", &[&long_hello, hello, b"request", ticket], false),
        ("gRPC", &[b"PRI * HTTP/2.0", b"settings", b"request", b"window update"], false),
    ];
    for (case, messages, can_be_idle) in cases {
        let [_, open] = server.connections_from(client).await?;
        let ends = [&open.client, &open.server];
        for (turn, message) in messages.iter().enumerate() {
            let (mut from, mut to) = (ends[turn % 2], ends[1 - turn % 2]);
            from.write_all(message)?;
            to.read_exact(&mut vec![0; message.len()])?;
        }
        let (from, to) = (open.client.local_addr()?.port(), open.client.peer_addr()?.port());
        let entry =
            client.machine.run(&format!("grep 'sport={from} dport={to} ' /proc/net/nf_conntrack")).await?;
        let mark = entry.split_whitespace().find_map(|field| field.strip_prefix("mark="));
        let mark: u32 = mark.context("a connection mark")?.parse()?;
        ensure!((mark & ANSWERED != 0) == can_be_idle, "{case}: {entry}");
    }
    cluster.skein(&["stack", "rm", "app"]).await?;
    cluster.no_containers(LIMIT).await?;
    cluster.finish(&[]).await
}

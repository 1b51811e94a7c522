//! A PROXY header yields a client address exactly if the specification (section 2.2) gives it one, and the address
//! survives forwarding.

use std::net::{IpAddr, SocketAddr};

use skein_agent_core::proxy_protocol::{FIXED, MAX_HEADER, OWN, header, rest, source};

fn headers_from(client: SocketAddr) -> [Vec<u8>; 2] {
    ["192.0.2.1:80", "[2001:db8::1]:443"].map(|server| header(client, server.parse().unwrap()))
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    headers_from(([192, 0, 2, 7], 4660).into()).into_iter().chain([OWN.to_vec()]).collect()
}

pub(crate) fn check(input: &[u8]) -> Option<()> {
    let parsed = read(input);
    assert_eq!(parsed, specified(input));
    let client = parsed?.0?;
    for forwarded in headers_from(client) {
        assert_eq!(read(&forwarded), Some((Some(client), forwarded.len())));
    }
    Some(())
}

/// Returns the client and the length of the header.
fn read(input: &[u8]) -> Option<(Option<SocketAddr>, usize)> {
    let fixed = input.first_chunk()?;
    let end = FIXED + rest(fixed).ok()?;
    assert!(end <= MAX_HEADER);
    Some((source(fixed, input.get(FIXED..end)?).ok()?, end))
}

fn specified(input: &[u8]) -> Option<(Option<SocketAddr>, usize)> {
    fn client<const N: usize>(block: &[u8]) -> Option<SocketAddr>
    where
        IpAddr: From<[u8; N]>,
    {
        let &[high, low, _, _] = block.get(2 * N..)?.first_chunk()?;
        Some(
            (IpAddr::from(*block.first_chunk::<N>()?).to_canonical(), u16::from_be_bytes([high, low])).into(),
        )
    }
    let (&[command, family, high, low], block) =
        input.strip_prefix(b"\r\n\r\n\0\r\nQUIT\n")?.split_first_chunk()?;
    let block = block.get(..usize::from(u16::from_be_bytes([high, low])))?;
    let client = match (command, family) {
        (0x21, 0x11) => Some(client::<4>(block)?),
        (0x21, 0x21) => Some(client::<16>(block)?),
        (0x20 | 0x21, _) => None,
        _ => return None,
    };
    Some((client, FIXED + block.len())).filter(|(_, end)| *end <= MAX_HEADER)
}

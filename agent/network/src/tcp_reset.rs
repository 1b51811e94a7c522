//! Closes a local instance's connection to a lost instance, even if it only waits for a response.
//!
//! A socket accepts a reset only with the exact sequence number, which conntrack does not reveal. But it acknowledges
//! any segment outside its window (RFC 9293, 3.10.7.4), and the table responds to that packet with a matching reset.

use std::{
    io,
    net::{IpAddr, SocketAddr},
};

use rustix::net::{AddressFamily, SendFlags, SocketFlags, SocketType, ipproto, sendto, socket_with};

const TCP: u8 = 6;
const HEADER_BYTES: u8 = 20;
const ACK: u8 = 0x10;

/// Sends an empty segment to `local` on behalf of `remote`.
pub(crate) fn provoke(local: SocketAddr, remote: SocketAddr) -> io::Result<()> {
    let octets = |end: SocketAddr| match end.ip() {
        IpAddr::V4(address) => address.octets().to_vec(),
        IpAddr::V6(address) => address.octets().to_vec(),
    };
    let addresses = [remote, local].map(octets).concat();
    let mut segment = [0; HEADER_BYTES as usize];
    segment[0..2].copy_from_slice(&remote.port().to_be_bytes());
    segment[2..4].copy_from_slice(&local.port().to_be_bytes());
    segment[12..14].copy_from_slice(&[(HEADER_BYTES / 4) << 4, ACK]);
    let sum = checksum(&[&addresses[..], &[0, TCP, 0, HEADER_BYTES], &segment].concat());
    segment[16..18].copy_from_slice(&sum);
    // The kernel fills in the length, the ID and the checksum of an IPv4 header.
    let (family, header): (_, &[u8]) = match local {
        SocketAddr::V4(_) => (AddressFamily::INET, &[0x45, 0, 0, 0, 0, 0, 0, 0, 64, TCP, 0, 0]),
        SocketAddr::V6(_) => (AddressFamily::INET6, &[0x60, 0, 0, 0, 0, HEADER_BYTES, TCP, 64]),
    };
    let packet = [header, &addresses[..], &segment].concat();
    let socket = socket_with(family, SocketType::RAW, SocketFlags::CLOEXEC, Some(ipproto::RAW))?;
    sendto(socket, &packet, SendFlags::DONTWAIT, &SocketAddr::new(local.ip(), 0))?;
    Ok(())
}

/// RFC 1071, for an even number of bytes.
pub(crate) fn checksum(bytes: &[u8]) -> [u8; 2] {
    let sum = bytes.as_chunks().0.iter().fold(0_u16, |sum, word| {
        let (sum, carry) = sum.overflowing_add(u16::from_be_bytes(*word));
        sum + u16::from(carry)
    });
    (!sum).to_be_bytes()
}

//! UDP sockets that report the local address that each datagram was sent to.
//!
//! Invariant: a reply is sent from that address. Clients ignore replies from any other address, and a wildcard socket
//! would otherwise use the route's preferred source address.

use std::{
    io::{self, IoSlice, IoSliceMut},
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV4, SocketAddrV6, UdpSocket as StdUdpSocket},
    os::fd::AsRawFd,
};

use nix::{
    cmsg_space,
    libc::{in_addr, in_pktinfo, in6_addr, in6_pktinfo},
    sys::socket::{
        ControlMessage, ControlMessageOwned, MsgFlags, SockaddrStorage, recvmsg, sendmsg, setsockopt,
        sockopt::{Ipv4PacketInfo, Ipv6RecvPacketInfo},
    },
};
use socket2::{Domain, Protocol, Socket, Type};
use tokio::{io::Interest, net::UdpSocket};

/// The addresses of a datagram.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct DatagramAddresses {
    pub(crate) source: SocketAddr,
    /// Unspecified if the kernel did not report it. In that case the kernel also chooses the source address of the
    /// reply.
    pub(crate) local: IpAddr,
}

/// Opens a socket on an address that is shared with other threads. The kernel assigns each source to one of the
/// sockets.
pub(crate) fn bind(address: SocketAddr) -> io::Result<StdUdpSocket> {
    let socket = Socket::new(Domain::for_address(address), Type::DGRAM, Some(Protocol::UDP))?;
    if address.ip() == Ipv6Addr::UNSPECIFIED {
        socket.set_only_v6(true)?;
    }
    socket.set_reuse_port(true)?;
    socket.set_nonblocking(true)?;
    match address {
        SocketAddr::V4(_) => setsockopt(&socket, Ipv4PacketInfo, &true)?,
        SocketAddr::V6(_) => setsockopt(&socket, Ipv6RecvPacketInfo, &true)?,
    }
    socket.bind(&address.into())?;
    Ok(socket.into())
}

/// Receives the next datagram. Returns its length and addresses.
///
/// # Errors
/// `WouldBlock` if there is none, or the kernel's error.
pub(crate) fn receive(socket: &UdpSocket, buffer: &mut [u8]) -> io::Result<(usize, DatagramAddresses)> {
    socket.try_io(Interest::READABLE, || {
        let mut told = cmsg_space!(in6_pktinfo);
        let mut buffers = [IoSliceMut::new(buffer)];
        let received =
            recvmsg::<SockaddrStorage>(socket.as_raw_fd(), &mut buffers, Some(&mut told), MsgFlags::empty())?;
        let source = received.address.as_ref().and_then(socket_address);
        let source = source.ok_or(io::ErrorKind::InvalidData)?;
        let local = received.cmsgs()?.find_map(|message| local(&message));
        let local = local.unwrap_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED));
        Ok((received.bytes, DatagramAddresses { source, local }))
    })
}

/// Sends a reply immediately, or not at all.
///
/// # Errors
/// `WouldBlock` if the kernel's buffer is full, or the kernel's error.
pub(crate) fn send_reply(socket: &UdpSocket, datagram: &[u8], to: DatagramAddresses) -> io::Result<()> {
    let (four, six);
    let from = match to.local {
        IpAddr::V4(local) => {
            let address = |address: Ipv4Addr| in_addr { s_addr: u32::from_ne_bytes(address.octets()) };
            let ipi_addr = address(Ipv4Addr::UNSPECIFIED);
            four = in_pktinfo { ipi_ifindex: 0, ipi_spec_dst: address(local), ipi_addr };
            ControlMessage::Ipv4PacketInfo(&four)
        }
        IpAddr::V6(local) => {
            six = in6_pktinfo { ipi6_addr: in6_addr { s6_addr: local.octets() }, ipi6_ifindex: 0 };
            ControlMessage::Ipv6PacketInfo(&six)
        }
    };
    let (datagram, source) = ([IoSlice::new(datagram)], SockaddrStorage::from(to.source));
    sendmsg(socket.as_raw_fd(), &datagram, &[from], MsgFlags::empty(), Some(&source))?;
    Ok(())
}

fn socket_address(address: &SockaddrStorage) -> Option<SocketAddr> {
    let four = address.as_sockaddr_in().map(|address| SocketAddrV4::from(*address).into());
    four.or_else(|| address.as_sockaddr_in6().map(|address| SocketAddrV6::from(*address).into()))
}

fn local(message: &ControlMessageOwned) -> Option<IpAddr> {
    match message {
        ControlMessageOwned::Ipv4PacketInfo(info) => {
            Some(Ipv4Addr::from(info.ipi_spec_dst.s_addr.to_ne_bytes()).into())
        }
        ControlMessageOwned::Ipv6PacketInfo(info) => Some(Ipv6Addr::from(info.ipi6_addr.s6_addr).into()),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn reply_is_sent_from_the_original_destination_address() {
        for any in
            [SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0)), SocketAddr::from((Ipv6Addr::UNSPECIFIED, 0))]
        {
            let Ok(socket) = bind(any) else {
                assert!(any.is_ipv6(), "only IPv6 may be missing");
                continue;
            };
            let socket = UdpSocket::from_std(socket).unwrap();
            let port = socket.local_addr().unwrap().port();
            let addresses: &[IpAddr] = match any {
                // By default the kernel would send all replies from 127.0.0.1.
                SocketAddr::V4(_) => &[Ipv4Addr::new(127, 0, 0, 9).into(), Ipv4Addr::LOCALHOST.into()],
                SocketAddr::V6(_) => &[Ipv6Addr::LOCALHOST.into()],
            };
            for address in addresses {
                let client = UdpSocket::bind((any.ip(), 0)).await.unwrap();
                // The client receives from no other address.
                client.connect((*address, port)).await.unwrap();
                client.send(b"hello").await.unwrap();
                socket.readable().await.unwrap();
                let mut buffer = [0; 16];
                let (length, ends) = receive(&socket, &mut buffer).unwrap();
                assert_eq!((length, ends.local), (5, *address));
                send_reply(&socket, &buffer[..length], ends).unwrap();
                assert_eq!(client.recv(&mut buffer).await.unwrap(), 5);
            }
        }
    }
}

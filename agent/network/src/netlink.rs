//! Blocking netlink requests. The kernel responds during the system call, so they need no timeout.

use std::{convert::Infallible, io, os::fd::OwnedFd};

use netlink_packet_core::{
    NLM_F_ACK, NLM_F_CREATE, NLM_F_EXCL, NLM_F_REQUEST, NetlinkDeserializable, NetlinkHeader, NetlinkMessage,
    NetlinkPayload, NetlinkSerializable,
};
use rustix::{
    buffer::spare_capacity,
    io::{Errno, retry_on_intr},
    net::{self, AddressFamily, Protocol, RecvFlags, SendFlags, SocketFlags, SocketType, netlink},
};

/// The largest datagram that the kernel sends in a dump.
const RESPONSE_BYTES: usize = 32 * 1024;

pub(crate) struct Netlink(pub(crate) OwnedFd);

/// A response whose content is not needed.
pub(crate) struct Unparsed;

impl NetlinkDeserializable for Unparsed {
    type Error = Infallible;

    fn deserialize(_: &NetlinkHeader, _: &[u8]) -> Result<Self, Infallible> {
        Ok(Self)
    }
}

impl Netlink {
    pub(crate) fn route() -> io::Result<Self> {
        Self::open(None)
    }

    pub(crate) fn netfilter() -> io::Result<Self> {
        Self::open(Some(netlink::NETFILTER))
    }

    pub(crate) fn generic() -> io::Result<Self> {
        Self::open(Some(netlink::GENERIC))
    }

    fn open(protocol: Option<Protocol>) -> io::Result<Self> {
        Ok(Self(net::socket_with(AddressFamily::NETLINK, SocketType::RAW, SocketFlags::CLOEXEC, protocol)?))
    }

    pub(crate) fn change(&self, request: impl NetlinkSerializable, flags: u16) -> io::Result<()> {
        self.for_each(request, flags, |Unparsed| {})
    }

    /// Adds an object unless it exists.
    pub(crate) fn add(&self, request: impl NetlinkSerializable) -> io::Result<()> {
        unless(Errno::EXIST, self.change(request, NLM_F_CREATE | NLM_F_EXCL)).map(drop)
    }

    pub(crate) fn get<T>(&self, request: T, flags: u16) -> io::Result<Vec<T>>
    where
        T: NetlinkSerializable + NetlinkDeserializable,
    {
        let mut responses = Vec::new();
        self.for_each(request, flags, |response| responses.push(response))?;
        Ok(responses)
    }

    /// Passes each response to `visit`, so that a large dump needs little memory.
    pub(crate) fn for_each<R: NetlinkDeserializable>(
        &self,
        request: impl NetlinkSerializable,
        flags: u16,
        mut visit: impl FnMut(R),
    ) -> io::Result<()> {
        let mut message =
            NetlinkMessage::new(NetlinkHeader::default(), NetlinkPayload::InnerMessage(request));
        message.header.flags = NLM_F_REQUEST | NLM_F_ACK | flags;
        message.finalize();
        let mut bytes = vec![0; message.buffer_len()];
        message.serialize(&mut bytes);
        net::send(&self.0, &bytes, SendFlags::empty())?;
        bytes.reserve(RESPONSE_BYTES);
        loop {
            bytes.clear();
            retry_on_intr(|| net::recv(&self.0, spare_capacity(&mut bytes), RecvFlags::empty()))?;
            let mut rest = bytes.as_slice();
            while !rest.is_empty() {
                let response = NetlinkMessage::<R>::deserialize(rest).map_err(io::Error::other)?;
                rest = rest.get((response.header.length as usize).next_multiple_of(4)..).unwrap_or_default();
                match response.payload {
                    NetlinkPayload::InnerMessage(inner) => visit(inner),
                    NetlinkPayload::Error(error) if error.code.is_some() => return Err(error.to_io()),
                    NetlinkPayload::Done(done) if done.code < 0 => {
                        return Err(io::Error::from_raw_os_error(-done.code));
                    }
                    _ => return Ok(()),
                }
            }
        }
    }
}

/// Turns an expected error into `None`.
pub(crate) fn unless<T>(expected: Errno, result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if Errno::from_io_error(&error) == Some(expected) => Ok(None),
        result => result.map(Some),
    }
}

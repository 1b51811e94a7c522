//! A network namespace that is attached to the node like a container, and the sockets inside it.
//!
//! The agent's unit may not create namespaces. systemd creates one for `skein-probe@.service`, which passes it to the
//! agent and exits. Without the package, `unshare` does. The namespace and its veth pair disappear when the agent closes
//! the sockets.

use std::{
    fs::{self, File},
    io::{self, IoSlice, IoSliceMut},
    mem::MaybeUninit,
    net::UdpSocket,
    os::{
        fd::{AsFd as _, AsRawFd as _, OwnedFd},
        unix::fs::MetadataExt as _,
    },
    process::{self, Command, Stdio},
};

use netlink_packet_core::NLM_F_CREATE;
use netlink_packet_route::{RouteNetlinkMessage, address::AddressScope, link::LinkAttribute};
use rustix::{
    cmsg_space,
    io::Errno,
    net::{
        self, AddressFamily, RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
        SendAncillaryMessage, SendFlags, SocketFlags, SocketType, ipproto,
    },
};
use tokio::{io::Interest, net::UnixStream, task::spawn_blocking};

use super::LOOP_PORT;
use crate::{links, netlink::Netlink, routes, veth::VethPair};

const SOCKET: &str = "/run/skein-probe.sock";
const OWN_NAMESPACE: &str = "/proc/self/ns/net";
const INTERFACE: &str = "eth0";
const DESCRIPTORS: usize = 5;

/// All sockets are nonblocking.
#[derive(Debug)]
pub(crate) struct ProbeNamespace {
    pub(super) pair: VethPair,
    pub(super) client: UdpSocket,
    /// Listens on [`LOOP_PORT`].
    pub(super) server: UdpSocket,
    pub(super) icmp: OwnedFd,
}

/// Sends this process's network namespace and sockets in it through standard input, which is a Unix socket.
///
/// # Errors
/// Standard input is not a Unix socket, or the process lacks a capability.
pub fn hand_over() -> io::Result<()> {
    let socket =
        |kind, protocol| net::socket_with(AddressFamily::INET, kind, SocketFlags::NONBLOCK, protocol);
    let owned: [OwnedFd; DESCRIPTORS] = [
        File::open(OWN_NAMESPACE)?.into(),
        Netlink::route()?.0,
        socket(SocketType::DGRAM, None)?,
        socket(SocketType::DGRAM, None)?,
        socket(SocketType::RAW, Some(ipproto::ICMP))?,
    ];
    let borrowed = owned.each_ref().map(OwnedFd::as_fd);
    let mut space = [MaybeUninit::uninit(); cmsg_space!(ScmRights(DESCRIPTORS))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    control.push(SendAncillaryMessage::ScmRights(&borrowed));
    net::sendmsg(io::stdin(), &[IoSlice::new(&[0])], &mut control, SendFlags::empty())?;
    Ok(())
}

fn receive(stream: &UnixStream) -> io::Result<[OwnedFd; DESCRIPTORS]> {
    let mut space = [MaybeUninit::uninit(); cmsg_space!(ScmRights(DESCRIPTORS))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    net::recvmsg(stream, &mut [IoSliceMut::new(&mut [0])], &mut control, RecvFlags::CMSG_CLOEXEC)?;
    let received = match control.drain().next() {
        Some(RecvAncillaryMessage::ScmRights(descriptors)) => descriptors.collect(),
        _ => Vec::new(),
    };
    received.try_into().map_err(|_| io::Error::other("skein-probe@.service did not provide a namespace"))
}

/// Runs [`hand_over`] in a new namespace, and returns the socket that holds its message.
fn unshare() -> io::Result<std::os::unix::net::UnixStream> {
    let (ours, theirs) = std::os::unix::net::UnixStream::pair()?;
    // This path still works after an upgrade has replaced the binary.
    let agent = format!("/proc/{}/exe", process::id());
    let status = Command::new("unshare")
        .args(["--net", agent.as_str(), "probe-namespace"])
        .stdin(OwnedFd::from(theirs))
        .stderr(Stdio::null())
        .status()?;
    if !status.success() {
        return Err(io::Error::other(format!(
            "{SOCKET} does not exist, and unshare --net failed ({status})"
        )));
    }
    ours.set_nonblocking(true)?;
    Ok(ours)
}

impl ProbeNamespace {
    pub(crate) async fn create(pair: VethPair) -> io::Result<Self> {
        let stream = match UnixStream::connect(SOCKET).await {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                UnixStream::from_std(spawn_blocking(unshare).await??)?
            }
            connected => connected?,
        };
        let descriptors = stream.async_io(Interest::READABLE, || receive(&stream)).await?;
        spawn_blocking(move || Self::attach(pair, descriptors)).await?
    }

    fn attach(pair: VethPair, descriptors: [OwnedFd; DESCRIPTORS]) -> io::Result<Self> {
        let [namespace, netlink, client, server, icmp] = descriptors;
        let (namespace, inside) = (File::from(namespace), Netlink(netlink));
        // systemd ignores PrivateNetwork= where it lacks the privilege, and the default route would be the machine's.
        if namespace.metadata()?.ino() == fs::metadata(OWN_NAMESPACE)?.ino() {
            return Err(io::Error::other("systemd cannot create network namespaces on this machine"));
        }
        let inner = links::message(INTERFACE, vec![LinkAttribute::NetNsFd(namespace.as_raw_fd())]);
        pair.create(inner, "probe".to_owned(), false)?;
        let link = links::find_in(&inside, INTERFACE)?.ok_or(Errno::NODEV)?.index;
        let mut address = links::address(link, pair.address, pair.address);
        address.header.scope = AddressScope::Universe;
        inside.change(RouteNetlinkMessage::NewAddress(address), NLM_F_CREATE)?;
        links::set_up(&inside, INTERFACE, Vec::new())?;
        routes::add_default(&inside, link, pair.gateway)?;
        net::bind(&server, &net::SocketAddrV4::new(pair.address, LOOP_PORT))?;
        Ok(Self { pair, client: client.into(), server: server.into(), icmp })
    }

    pub(super) async fn is_attached(&self) -> bool {
        let name = links::instance_link(self.pair.address);
        !matches!(spawn_blocking(move || links::find(&name)).await, Ok(Ok(None)))
    }
}

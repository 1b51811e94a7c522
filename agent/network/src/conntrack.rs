//! Applies the decisions of `flows` to the kernel's connection tracking table.

use std::{
    collections::BTreeSet,
    fs, io,
    net::{Ipv4Addr, SocketAddr, SocketAddrV4},
};

use netlink_packet_core::NLM_F_DUMP;
use netlink_packet_netfilter::{
    NetfilterHeader, NetfilterMessage, NetfilterMessageInner,
    conntrack::{
        ConntrackAttribute, ConntrackMessage, IPTuple, ProtoInfo, ProtoInfoTCP, ProtoTuple, Protocol, Tuple,
    },
};
use rustix::io::Errno;
use skein_common::{InstanceId, network::Ipv4Network};

use crate::{
    family::{IpFamily, in_plan},
    flows::{Flow, FlowAction, FlowState},
    netlink::{Netlink, unless},
    table::ANSWERED,
    tcp_reset,
};

/// From `enum tcp_conntrack` in linux/netfilter/nf_conntrack_tcp.h.
const SYN_SENT: u8 = 1;
const SYN_RECEIVED: u8 = 2;
const ESTABLISHED: u8 = 3;

/// Each packet resets an entry's timeout to this setting, so the difference is the time since the last packet.
const ESTABLISHED_TIMEOUT: &str = "/proc/sys/net/netfilter/nf_conntrack_tcp_timeout_established";
/// The timeout is rounded down, so this difference means at least one second.
const IDLE_SECONDS: u32 = 2;
/// The kernel's default timeout while data is unacknowledged or being retransmitted.
const UNACKNOWLEDGED_SECONDS: u32 = 300;

/// Returns the instances that are still draining.
pub(crate) fn sweep(
    family: IpFamily,
    services: Ipv4Network,
    decide: impl Fn(Flow) -> Option<FlowAction>,
) -> io::Result<BTreeSet<InstanceId>> {
    let netlink = Netlink::netfilter()?;
    let full_timeout = fs::read_to_string(ESTABLISHED_TIMEOUT).ok().and_then(|text| text.trim().parse().ok());
    let (mut draining, mut stale) = (BTreeSet::new(), Vec::new());
    netlink.for_each(
        request(family, ConntrackMessage::Get(Vec::new())),
        NLM_F_DUMP,
        |entry: NetfilterMessage| {
            let Some((flow, key)) = read(entry, full_timeout) else { return };
            match decide(flow) {
                Some(FlowAction::Drain(instance)) => drop(draining.insert(instance)),
                Some(action) => stale.push((key, action)),
                None => {}
            }
        },
    )?;
    let on_wire = |end: SocketAddrV4| {
        let convert = if services.contains(*end.ip()) { IpFamily::service } else { IpFamily::instance };
        SocketAddr::new(convert(family, *end.ip()), end.port())
    };
    for (key, action) in stale {
        let delete = ConntrackMessage::Delete(vec![ConntrackAttribute::CtaTupleOrig(key)]);
        unless(Errno::NOENT, netlink.change(request(family, delete), 0))?;
        if let FlowAction::Reset { local, remote } = action
            && let Err(error) = tcp_reset::provoke(on_wire(local), on_wire(remote))
        {
            tracing::debug!(%error, %local, %remote, "failed to reset a connection");
        }
    }
    Ok(draining)
}

fn request(family: IpFamily, message: ConntrackMessage) -> NetfilterMessage {
    NetfilterMessage::new(NetfilterHeader::new(family.netfilter(), 0, 0), message)
}

/// Returns the flow, and the tuple that identifies its entry.
fn read(entry: NetfilterMessage, full_timeout: Option<u32>) -> Option<(Flow, Vec<Tuple>)> {
    let NetfilterMessageInner::Conntrack(ConntrackMessage::New(attributes)) = entry.inner else {
        return None;
    };
    let (mut original, mut reply, mut state) = (None, None, FlowState::Other);
    let (mut mark, mut timeout) = (0, 0);
    for attribute in attributes {
        match attribute {
            ConntrackAttribute::CtaTupleOrig(tuple) => original = Some(tuple),
            ConntrackAttribute::CtaTupleReply(tuple) => reply = Some(tuple),
            ConntrackAttribute::CtaProtoInfo(info) => state = tcp_state(&info).unwrap_or(state),
            ConntrackAttribute::CtaMark(value) => mark = value,
            ConntrackAttribute::CtaTimeout(seconds) => timeout = seconds,
            _ => {}
        }
    }
    let original = original?;
    let udp = ProtoTuple::Protocol(Protocol::Udp);
    if original.iter().any(|part| matches!(part, Tuple::Proto(fields) if fields.contains(&udp))) {
        state = FlowState::Udp;
    }
    let ([client, dialed], [server, _]) = (ends(&original), ends(&reply?));
    let is_quiet = full_timeout.is_some_and(|full| full.saturating_sub(timeout) >= IDLE_SECONDS);
    let is_idle = is_quiet && timeout > UNACKNOWLEDGED_SECONDS && mark & ANSWERED != 0;
    Some((Flow { state, client, dialed, server, is_idle }, original))
}

fn tcp_state(info: &[ProtoInfo]) -> Option<FlowState> {
    let ProtoInfo::TCP(fields) = info.first()? else { return None };
    fields.iter().find_map(|field| match field {
        ProtoInfoTCP::State(SYN_SENT) => Some(FlowState::Connecting),
        ProtoInfoTCP::State(SYN_RECEIVED | ESTABLISHED) => Some(FlowState::Established),
        _ => None,
    })
}

/// Returns the source and the destination.
fn ends(tuple: &[Tuple]) -> [SocketAddrV4; 2] {
    let [mut from, mut to] = [SocketAddrV4::new(Ipv4Addr::UNSPECIFIED, 0); 2];
    for part in tuple {
        match part {
            Tuple::Ip(fields) => fields.iter().for_each(|field| match *field {
                IPTuple::SourceAddress(address) => from.set_ip(in_plan(address)),
                IPTuple::DestinationAddress(address) => to.set_ip(in_plan(address)),
                _ => {}
            }),
            Tuple::Proto(fields) => fields.iter().for_each(|field| match *field {
                ProtoTuple::SourcePort(port) => from.set_port(port),
                ProtoTuple::DestinationPort(port) => to.set_port(port),
                _ => {}
            }),
            _ => {}
        }
    }
    [from, to]
}

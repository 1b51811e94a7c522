//! The interfaces of guests, and the rules in their namespaces. All calls block.
//!
//! Invariant: the alias of the node's end names the guest's network and project, and its group selects no other's rules.

use std::{collections::BTreeMap, fs, io, net::Ipv4Addr, path::Path};

use skein_common::routed::NetworkView;

use super::{BASE, GuestNetwork, LINK_PREFIX, group, may_stay};
use crate::{
    command,
    links::{self, instance_link},
    veth::VethPair,
};

/// Docker tells the driver only the ID of an endpoint's network.
const OFFERS: &str = "/run/skein-guests.json";

/// Tells the driver which Docker networks accept guests, by their IDs.
///
/// # Errors
/// The file cannot be written.
pub fn offer_to_guests(networks: &BTreeMap<String, GuestNetwork>) -> io::Result<()> {
    let draft = format!("{OFFERS}.new");
    fs::write(&draft, serde_json::to_vec(networks)?)?;
    fs::rename(draft, OFFERS)
}

pub(crate) fn offered(id: &str) -> Option<GuestNetwork> {
    serde_json::from_slice::<BTreeMap<String, GuestNetwork>>(&fs::read(OFFERS).ok()?).ok()?.remove(id)
}

/// Returns the guest's address. It is random, because the previous guest's connections may still be tracked.
pub(crate) fn create(inner: &str, network: GuestNetwork) -> io::Result<Ipv4Addr> {
    let GuestNetwork { name, stack, gateway, mtu, .. } = network;
    let start = u32::from(rand::random::<u8>());
    let address = (start..start + 254)
        .map(|index| Ipv4Addr::from_bits(BASE.to_bits() + 1 + index % 254))
        .find(|address| matches!(links::find(&instance_link(*address)), Ok(None)))
        .ok_or_else(|| io::Error::other("this node has no free address for docker run; stop a container"))?;
    VethPair { address, gateway, mtu, ipv6: false }.create(
        links::message(inner, Vec::new()),
        format!("{name} {stack}"),
        false,
    )?;
    links::set_group(&instance_link(address), group(&name))?;
    links::set_alias(inner, format!("{gateway} {address}"))?;
    Ok(address)
}

/// Bypasses Docker's resolver, which from version 28 forwards queries from the node's namespace. Earlier versions
/// create the guest's namespace only later, and forward from there.
pub(crate) fn redirect_queries(namespace: &str, address: &str) -> io::Result<()> {
    if !Path::new(namespace).exists() {
        return Ok(());
    }
    let enter = format!("--net={namespace}");
    if command::run("nsenter", &[&enter, "cat", "/proc/net/route"], "")?.lines().count() > 1 {
        return Err(io::Error::other(
            "a project's network must be the container's only one; add the container to the Compose file",
        ));
    }
    // NAT from a loopback address would need a sysctl. Once the guest is disconnected, its address is not local.
    let query = "ip daddr 127.0.0.11 meta l4proto { tcp, udp } th dport 53";
    let script = format!(
        "table ip skein
         delete table ip skein
         table ip skein {{
             chain queries {{
                 type route hook output priority -300
                 {query} ip saddr set {address} fib saddr type local ip daddr set {BASE}
                 {query} ip saddr set 127.0.0.1
             }}
             chain responses {{
                 type filter hook input priority 300
                 ip saddr {BASE} ip saddr set 127.0.0.11 ip daddr set 127.0.0.1
             }}
         }}\n"
    );
    command::run("nsenter", &[&enter, "nft", "-f", "-"], &script).map(drop)
}

/// Call this before the rules for `open` are loaded.
pub(crate) fn evict_stale(view: &NetworkView, open: &BTreeMap<u32, GuestNetwork>) -> io::Result<()> {
    evict(|alias| alias.split_once(' ').is_some_and(|(network, stack)| !may_stay(view, open, network, stack)))
}

pub(crate) fn remove_all() -> io::Result<()> {
    let _may_not_exist = fs::remove_file(OFFERS);
    evict(|_| true)
}

fn evict(is_closed: impl Fn(&str) -> bool) -> io::Result<()> {
    let entries = fs::read_dir("/sys/class/net").into_iter().flatten().flatten();
    for name in entries.filter_map(|entry| entry.file_name().into_string().ok()) {
        if name.starts_with(LINK_PREFIX) && links::find(&name)?.is_some_and(|link| is_closed(&link.alias)) {
            links::delete(&name)?;
        }
    }
    Ok(())
}

//! The routes, routing rules and sysctls that a node has only while one of its instances has an IPv6 address.
//!
//! Invariant: if only Skein needs forwarding, the node forwards only the packets that the table has marked, and its
//! interfaces remain those of a host. The routes are added before the sysctls and removed after them, so they show
//! whether an earlier run has left something behind.

use std::{
    collections::BTreeSet,
    fs, io,
    net::Ipv6Addr,
    path::{Path, PathBuf},
};

use netlink_packet_route::{
    AddressFamily,
    rule::{RuleAction, RuleAttribute, RuleMessage},
};
use rustix::io::Errno;
use skein_common::routed::Ipv6Prefix;

use crate::{
    family::IpFamily::V6,
    firewall,
    netlink::unless,
    routes::{self, Route},
    table::ALLOWED,
};

const SYSCTLS: &str = "/proc/sys/net/ipv6/conf";
const FORWARDING: &str = "/proc/sys/net/ipv6/conf/all/forwarding";
/// Any value but 0 enables forwarding. Other software that needs it writes 1, and thereby takes it over.
const ONLY_FOR_SKEIN: &str = "7";
/// After the kernel's rule for VRFs.
const FIRST_TRANSIT_RULE: u32 = 1001;
const LOCAL_TABLE: u32 = 255;

/// Whether a new interface can have an IPv6 address.
pub(crate) fn is_enabled() -> bool {
    has_value(Path::new(SYSCTLS).join("default/disable_ipv6"), "0")
}

/// Whether this process can set up IPv6 for instances.
pub(crate) fn is_available() -> bool {
    is_enabled() && fs::File::options().write(true).open(FORWARDING).is_ok()
}

pub(crate) fn add_rules() -> io::Result<()> {
    routes::insert_rules(closing_rules())
}

/// `known` holds the routes that the last call has added.
pub(crate) fn maintain(known: &mut BTreeSet<Route>, wanted: BTreeSet<Route>) -> io::Result<()> {
    add_rules()?;
    if wanted != *known || routes::restore_sample(V6, &wanted)? {
        known.clear();
        routes::replace_all(V6, &wanted)?;
        *known = wanted;
    }
    match fs::read_to_string(FORWARDING)?.trim() {
        "0" => routes::insert_rules(transit_rules()).and_then(|()| enable_forwarding()),
        ONLY_FOR_SKEIN => routes::insert_rules(transit_rules()),
        _ => routes::delete_rules(transit_rules().rev()),
    }
}

/// Whether this or an earlier run has anything to [`remove`].
pub(crate) fn is_set_up() -> bool {
    has_value(FORWARDING, ONLY_FOR_SKEIN) || routes::own(V6).is_ok_and(|routes| !routes.is_empty())
}

pub(crate) fn remove() -> io::Result<()> {
    if has_value(FORWARDING, ONLY_FOR_SKEIN) {
        fs::write(FORWARDING, "0")?;
    }
    firewall::close_iptables(V6)?;
    routes::delete_rules(transit_rules().rev().chain(closing_rules()))?;
    routes::replace_all(V6, &BTreeSet::new())
}

/// The global switch makes each interface that of a router, and deletes advertised default routes unless
/// `accept_ra` is 2. The kernel keeps forwarding when the interfaces are switched back.
fn enable_forwarding() -> io::Result<()> {
    let mut hosts: Vec<_> = fs::read_dir(SYSCTLS)?.flatten().map(|entry| entry.path()).collect();
    hosts.retain(|interface| !interface.ends_with("all") && has_value(interface.join("forwarding"), "0"));
    let with_value = |name: &str, value: &str| {
        Vec::from_iter(hosts.iter().map(|one| one.join(name)).filter(|file| has_value(file, value)))
    };
    // An interface can disappear at any time.
    let set = |files: &[PathBuf], value: &str| {
        files.iter().try_for_each(|file| unless(Errno::NOENT, fs::write(file, value)).map(drop))
    };
    let accepting = with_value("accept_ra", "1");
    set(&accepting, "2")?;
    fs::write(FORWARDING, ONLY_FOR_SKEIN)?;
    set(&with_value("forwarding", ONLY_FOR_SKEIN), "0")?;
    set(&accepting, "1")
}

fn has_value(file: impl AsRef<Path>, value: &str) -> bool {
    fs::read_to_string(file).is_ok_and(|text| text.trim() == value)
}

fn closing_rules() -> impl Iterator<Item = RuleMessage> {
    let prefixes = [Ipv6Prefix::INSTANCES, Ipv6Prefix::SERVICES];
    prefixes.into_iter().flat_map(|prefix| routes::rules((prefix.0.into(), Ipv6Prefix::LENGTH)))
}

/// Discards unmarked packets that are neither from nor for the node. The exceptions must be added first.
fn transit_rules() -> impl DoubleEndedIterator<Item = RuleMessage> {
    let own = vec![RuleAttribute::Iifname("lo".to_owned()), RuleAttribute::Goto(FIRST_TRANSIT_RULE + 3)];
    let rules = [
        (3, RuleAction::Nop, Vec::new()),
        (0, RuleAction::Goto, own),
        (1, RuleAction::ToTable, vec![RuleAttribute::Table(LOCAL_TABLE)]),
    ];
    let rule = |(position, action, attributes): (u32, _, _)| {
        routes::rule(AddressFamily::Inet6, FIRST_TRANSIT_RULE + position, action, attributes)
    };
    // A rule without a source would also match the lookup with which the kernel checks the gateway of a new route.
    let halves = [0, 1 << 127].map(|bits| {
        let source = RuleAttribute::Source(Ipv6Addr::from_bits(bits).into());
        let unmarked = vec![source, RuleAttribute::FwMark(0), RuleAttribute::FwMask(ALLOWED)];
        let mut half = rule((2, RuleAction::Blackhole, unmarked));
        half.header.src_len = 1;
        half
    });
    rules.map(rule).into_iter().chain(halves)
}

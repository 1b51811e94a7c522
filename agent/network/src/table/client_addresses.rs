//! The rules that give a balancer's packets the source address in their tag. See `client_tag` for its format.
//!
//! Invariant: a container never sees the address of another client. The kernel translates only the first packet of a
//! connection, so a reused source port can meet an earlier client's translation. Such packets are dropped.

use std::net::Ipv4Addr;

use super::Table;
use crate::client_tag::OPTION_HEADER;

/// The tag's fields, as bit offsets and lengths in the IP header.
const ZONE: &str = "@nh,176,16";
const CLIENT: &str = "@nh,192,32";
/// This range starts with the source address and ends with the client's.
const BOTH_ADDRESSES: &str = "@nh,96,128";

impl Table {
    /// Only nodes are trusted. `guard` keeps containers and other machines from using their addresses.
    pub(super) fn client_addresses(&mut self) {
        let tagged = format!("ip hdrlength 7 @nh,160,16 {OPTION_HEADER:#x}");
        let trusted = format!("{tagged} ip saddr @nodes ip daddr @instances");
        // A UDP entry outlives its session, so clients need separate zones to reuse each other's ports.
        let zone = format!("{trusted} meta l4proto udp ct original zone set {ZONE}");
        self.hook("client_zone", "filter hook prerouting priority -299", zone.clone());
        self.hook("client_zone_own", "filter hook output priority -299", zone);
        // Translation comes after `DOCKER-USER`, where a ban should also stop a client that uses another node.
        let forwarded = format!("{tagged} ct original ip saddr @nodes ip daddr @instances");
        self.hook("client_show", "filter hook forward priority -1", format!("{forwarded} jump client_copy"));
        self.hook(
            "client_hide",
            "filter hook forward priority 1",
            format!("{forwarded} ip saddr set ct original ip saddr"),
        );
        self.hook(
            "client_source",
            "nat hook postrouting priority 94",
            format!("{trusted} goto client_translate"),
        );
        self.chain("client_translate", "jump client_copy\nsnat to ip saddr".to_owned());
        let bits = Vec::from_iter((0..32).map(copy_bit)).join("\n");
        self.chain("client_copy", format!("ip saddr set 0.0.0.0\n{bits}"));
        let rules = format!(
            "{tagged} ip daddr @instances goto client_compare
             tcp flags & (syn | ack) == syn ip daddr @instances ct original ip saddr @nodes ip saddr != @nodes counter drop"
        );
        self.hook("client_check", "filter hook postrouting priority 105", rules);
        self.chain("client_compare", Vec::from_iter((0..8).map(compare_digit)).join("\n"));
    }
}

/// nft 1.1 does not accept raw bytes as an address, so the client's is copied into the source bit by bit.
fn copy_bit(position: u32) -> String {
    let bit = 1_u32 << position;
    format!("{CLIENT} & {bit:#x} != 0 ip saddr set ip saddr | {}", Ipv4Addr::from_bits(bit))
}

/// nftables compares a field only with constants, so this lists the 16 ways in which one hexadecimal digit can be equal.
fn compare_digit(position: u32) -> String {
    let in_both = |digit: u128| format!("{:#x}", ((digit << 96) | digit) << (4 * position));
    let equal = Vec::from_iter((0..16).map(in_both)).join(", ");
    format!("{BOTH_ADDRESSES} & {} != {{ {equal} }} counter drop", in_both(0xf))
}

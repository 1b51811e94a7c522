//! A range of IPv4 addresses, such as `10.254.0.0/16`.
//!
//! Invariant: the host bits of the base address are zero, so equal ranges are equal values.

pub mod acme;
pub mod cidr;
pub mod filter_table;

use std::{fmt, net::Ipv4Addr, str::FromStr};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ipv4Network {
    base: Ipv4Addr,
    prefix: u8,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a valid IPv4 range: use ADDRESS/BITS with all host bits zero, e.g. 10.254.0.0/16")]
pub struct ParseNetworkError(String);

impl Ipv4Network {
    /// `None` when the prefix is longer than 32 bits, or the base has bits after it.
    #[must_use]
    pub const fn new(base: Ipv4Addr, prefix: u8) -> Option<Self> {
        if prefix > 32 || base.to_bits() & !mask(prefix) != 0 {
            return None;
        }
        Some(Self { base, prefix })
    }

    /// The range that contains this address.
    #[must_use]
    pub const fn cut(address: Ipv4Addr, prefix: u8) -> Self {
        let prefix = if prefix > 32 { 32 } else { prefix };
        Self { base: Ipv4Addr::from_bits(address.to_bits() & mask(prefix)), prefix }
    }

    #[must_use]
    pub const fn base(self) -> Ipv4Addr {
        self.base
    }

    #[must_use]
    pub const fn last(self) -> Ipv4Addr {
        Ipv4Addr::from_bits(self.base.to_bits() | !mask(self.prefix))
    }

    #[must_use]
    pub const fn prefix(self) -> u8 {
        self.prefix
    }

    #[must_use]
    pub const fn contains(self, address: Ipv4Addr) -> bool {
        address.to_bits() & mask(self.prefix) == self.base.to_bits()
    }

    #[must_use]
    pub const fn overlaps(self, other: Self) -> bool {
        self.contains(other.base) || other.contains(self.base)
    }

    /// Number of usable addresses: all except the first and the last one.
    #[must_use]
    pub const fn hosts(self) -> u32 {
        (!mask(self.prefix)).saturating_sub(1)
    }

    /// The host with this number, counted from 0. Larger numbers wrap around.
    #[must_use]
    pub const fn host(self, number: u32) -> Ipv4Addr {
        let hosts = if self.hosts() == 0 { 1 } else { self.hosts() };
        Ipv4Addr::from_bits(self.base.to_bits().wrapping_add(1).wrapping_add(number % hosts))
    }

    /// The address in this range with the same host bits as `address`.
    #[must_use]
    pub const fn place(self, address: Ipv4Addr) -> Ipv4Addr {
        Ipv4Addr::from_bits(self.base.to_bits() | (address.to_bits() & !mask(self.prefix)))
    }

    /// The network of the same size that is `distance` such networks away.
    #[must_use]
    pub fn neighbor(self, distance: i32) -> Self {
        let offset = distance.unbounded_shl(32 - u32::from(self.prefix()));
        Self::cut(self.base().to_bits().wrapping_add_signed(offset).into(), self.prefix())
    }
}

/// Splits `HOST` or `HOST:PORT`, where the host is a name, an IPv4 address, or an IPv6 address in brackets.
#[must_use]
pub fn split_authority(text: &str) -> Option<(&str, Option<u16>)> {
    let (host, port) = match text.rsplit_once(':').filter(|_| !text.ends_with(']')) {
        Some((_, port)) if port.starts_with(['0', '+']) => return None,
        Some((host, port)) => (host, Some(port.parse().ok()?)),
        None => (text, None),
    };
    let is_label = |label: &str| {
        !label.is_empty() && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
    };
    let is_valid = match host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
        Some(address) => address.parse::<std::net::Ipv6Addr>().is_ok(),
        None => host.len() <= 253 && host.split('.').all(is_label),
    };
    is_valid.then_some((host, port))
}

const fn mask(prefix: u8) -> u32 {
    if prefix == 0 { 0 } else { u32::MAX << (32 - prefix as u32) }
}

impl FromStr for Ipv4Network {
    type Err = ParseNetworkError;

    fn from_str(text: &str) -> Result<Self, ParseNetworkError> {
        let parsed = text.split_once('/').and_then(|(base, prefix)| {
            let is_number = prefix.bytes().all(|byte| byte.is_ascii_digit());
            Self::new(base.parse().ok()?, prefix.parse().ok().filter(|_| is_number)?)
        });
        parsed.ok_or_else(|| ParseNetworkError(text.to_owned()))
    }
}

impl fmt::Display for Ipv4Network {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.base, self.prefix)
    }
}

stored_as_text!(Ipv4Network, Ipv4Network::from_str);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_are_parsed_and_displayed() {
        for (text, hosts) in [
            ("10.254.0.0/16", Some(65_534)),
            ("10.0.0.8/29", Some(6)),
            ("10.0.0.8/31", Some(0)),
            ("10.0.0.8/32", Some(0)),
            ("0.0.0.0/0", Some(u32::MAX - 1)),
            ("10.254.0.1/16", None),
            ("10.254.0.0", None),
            ("10.254.0.0/33", None),
            ("10.254.0.0/+8", None),
            ("10.254.0.0/", None),
            ("::/0", None),
        ] {
            let network = text.parse::<Ipv4Network>().ok();
            assert_eq!(network.map(Ipv4Network::hosts), hosts, "{text}");
            assert!(network.is_none_or(|network| network.to_string() == text), "{text}");
        }
    }

    #[test]
    fn host_numbers_wrap_around() {
        let network: Ipv4Network = "10.0.0.8/29".parse().unwrap();
        let hosts: Vec<_> = [0, 5, 6].map(|number| network.host(number).octets()[3]).to_vec();
        assert_eq!(hosts, [9, 14, 9]);
        assert!(network.contains(network.host(3)) && !network.contains(Ipv4Addr::new(10, 0, 0, 16)));
        let other: Ipv4Network = "127.9.0.0/16".parse().unwrap();
        assert_eq!(other.place(Ipv4Addr::new(10, 254, 3, 4)), Ipv4Addr::new(127, 9, 3, 4));
    }

    #[test]
    fn authorities_are_split() {
        assert_eq!(split_authority("Shop_web.example"), Some(("Shop_web.example", None)));
        assert_eq!(split_authority("[::1]:80"), Some(("[::1]", Some(80))));
        for invalid in ["", "::1", "a:", "a:0", "a:+1", "a:65536", "a b", "a/b", "u@a", "a,b", "[a]", "a\n"] {
            assert_eq!(split_authority(invalid), None, "{invalid:?}");
        }
    }
}

//! An IP address range such as `10.0.0.0/8` or `fd00::/8`. A single address is a range of size one.
//!
//! Invariant: the host bits are zero, so equal ranges are equal values.

use std::{fmt, net::IpAddr, str::FromStr};

use ipnet::IpNet;

use super::Ipv4Network;

/// An IP address range without host bits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Cidr(IpNet);

/// Why a string is not a valid address range.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidCidr {
    #[error("not a CIDR range such as 10.0.0.0/8")]
    Form,
    #[error("host bits are set: did you mean {0}?")]
    Beyond(Cidr),
}

impl Cidr {
    #[must_use]
    pub fn contains(&self, address: IpAddr) -> bool {
        self.0.contains(&address.to_canonical())
    }

    /// Whether every address of `other` is in this range.
    #[must_use]
    pub fn includes(&self, other: &Self) -> bool {
        self.0.contains(&other.0)
    }

    /// What remains without the `holes`. A range within a hole stays whole, as does that of all addresses.
    #[must_use]
    pub fn without(self, holes: &[Ipv4Network]) -> Vec<Self> {
        let holes = holes.iter().filter_map(|hole| IpNet::new(hole.base().into(), hole.prefix()).ok());
        if self.0.prefix_len() == 0 || holes.clone().any(|hole| hole.contains(&self.0)) {
            return vec![self];
        }
        let (mut undecided, mut rest) = (vec![self.0], Vec::new());
        while let Some(range) = undecided.pop() {
            match holes.clone().find(|hole| range.contains(hole)) {
                None => rest.push(Self(range)),
                Some(hole) if hole == range => {}
                Some(_) => undecided.extend(range.subnets(range.prefix_len() + 1).into_iter().flatten()),
            }
        }
        rest
    }
}

impl FromStr for Cidr {
    type Err = InvalidCidr;

    fn from_str(text: &str) -> Result<Self, InvalidCidr> {
        let (address, prefix) = match text.split_once('/') {
            Some((address, prefix)) => (address, Some(prefix)),
            None => (text, None),
        };
        let address: IpAddr = address.parse().map_err(|_| InvalidCidr::Form)?;
        let whole = if address.is_ipv4() { 32 } else { 128 };
        let prefix = prefix.map_or(Ok(whole), str::parse).map_err(|_| InvalidCidr::Form)?;
        let range = Self(IpNet::new(address, prefix).map_err(|_| InvalidCidr::Form)?.trunc());
        if range.0.addr() == address { Ok(range) } else { Err(InvalidCidr::Beyond(range)) }
    }
}

impl fmt::Display for Cidr {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

stored_as_text!(Cidr, Cidr::from_str);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn adjacent_holes_are_both_cut_out() {
        let holes = ["10.0.0.0/10", "10.64.0.0/10"].map(|hole| hole.parse().unwrap());
        let rest = |range: &str| range.parse::<Cidr>().unwrap().without(&holes);
        assert_eq!(rest("10.0.0.0/8"), ["10.128.0.0/9".parse().unwrap()]);
        assert_eq!(rest("10.0.0.0/9"), []);
        assert_eq!(rest("fd00::/8"), ["fd00::/8".parse().unwrap()]);
    }

    #[test]
    fn ranges_contain_exactly_their_addresses() {
        for (range, inside, outside) in [
            ("10.0.0.0/8", "10.255.0.1", "11.0.0.0"),
            ("0.0.0.0/0", "255.0.0.1", "::1"),
            ("192.0.2.7", "192.0.2.7", "192.0.2.6"),
            ("192.0.2.4/30", "::ffff:192.0.2.5", "192.0.2.8"),
            ("fd00::/8", "fdff::1", "fe00::"),
            ("::/0", "::1", "127.0.0.1"),
            ("::1", "::1", "::2"),
        ] {
            let known: Cidr = range.parse().unwrap();
            assert!(known.contains(inside.parse().unwrap()), "{inside} in {range}");
            assert!(!known.contains(outside.parse().unwrap()), "{outside} in {range}");
            assert_eq!(known.to_string().parse::<Cidr>(), Ok(known));
        }
        for text in ["", "10.0.0.0/33", "10.0.0/8", "::/129", "10.0.0.0/", "10.0.0.0/-1", "x/8"] {
            assert_eq!(text.parse::<Cidr>(), Err(InvalidCidr::Form), "{text}");
        }
        let beyond = "10.1.0.0/8".parse::<Cidr>().unwrap_err();
        assert!(beyond.to_string().ends_with("did you mean 10.0.0.0/8?"), "{beyond}");
    }
}

//! Settings for the provider that points DNS records or a floating address at the ready nodes.

use std::{net::IpAddr, time::Duration};

use serde::{Deserialize, Serialize};

use crate::{Violations, config::ConfigRef, node::Node, service::host_error};

/// The node label with the addresses at which visitors reach the node, separated by commas, or [`NO_ADDRESS`].
pub const PUBLIC_ADDRESS_LABEL: &str = "io.skein.public-address";
pub const NO_ADDRESS: &str = "none";

/// A node waits this long before each reboot.
const MAX_TTL: Duration = Duration::from_mins(10);
const MAX_ITEMS: usize = 64;

/// `None` = the default.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct EntryPointConfig {
    /// A built-in provider, or an executable in the provider directory.
    pub provider: Option<String>,
    /// The DNS names or floating addresses that the provider may change.
    pub names: Vec<String>,
    /// `KEY=VALUE` pairs for the provider. Viewers can read them.
    pub options: Vec<String>,
    /// The secret that the provider receives.
    pub secret: Option<String>,
    pub ttl: Option<Duration>,
    /// Visitors are inside the cluster's network, and use the nodes' advertised addresses.
    pub private: Option<bool>,
}

impl EntryPointConfig {
    /// How long visitors may keep using an address that has been withdrawn. Nobody caches where a floating address is.
    #[must_use]
    pub fn ttl(&self) -> Duration {
        let is_floating =
            !self.names.is_empty() && self.names.iter().all(|name| name.parse::<IpAddr>().is_ok());
        self.ttl.unwrap_or(if is_floating { Duration::ZERO } else { Duration::from_mins(1) })
    }

    /// Empty if the node is no entry node. A private address is used only on request, because publishing one would
    /// take a public site down.
    #[must_use]
    pub fn addresses_of(&self, node: &Node) -> Vec<IpAddr> {
        let advertised = node.description.address.parse().ok();
        let is_behind_nat = node.network.status.as_ref().is_some_and(|status| status.behind_nat);
        match node.label(PUBLIC_ADDRESS_LABEL) {
            _ if !node.description.balances => Vec::new(),
            Some(NO_ADDRESS) => Vec::new(),
            Some(_) if self.private != Some(true) => labeled_addresses(node),
            _ if is_behind_nat => Vec::new(),
            _ => advertised.into_iter().filter(|at| self.private == Some(true) || is_public(*at)).collect(),
        }
    }

    pub(super) fn effective(&self) -> Self {
        Self { ttl: Some(self.ttl()), private: Some(self.private == Some(true)), ..self.clone() }
    }

    pub(super) fn check(&self, found: &mut Violations) {
        let is_word = |text: &str| {
            (1..=255).contains(&text.len())
                && !text.starts_with(['.', '-'])
                && text.chars().all(|c| c.is_ascii_alphanumeric() || "-._".contains(c))
        };
        if let Some(name) = self.provider.as_ref().filter(|name| !is_word(name)) {
            let problem =
                "is neither a built-in provider nor the name of a file in the masters' provider directory";
            found.add("config.entry_point.provider", format!("{name:?} {problem}"));
        }
        if self.names.len() > MAX_ITEMS || self.provider.is_some() && self.names.is_empty() {
            found.add(
                "config.entry_point.names",
                format!("list 1 to {MAX_ITEMS} DNS names or floating addresses"),
            );
        }
        for name in self.names.iter().take(MAX_ITEMS).filter(|name| name.parse::<IpAddr>().is_err()) {
            if let Some(problem) = host_error(name).or(name.is_empty().then_some("is empty")) {
                found.add("config.entry_point.names", format!("{name:?} {problem}"));
            }
        }
        let is_option = |text: &String| {
            text.len() <= 1024
                && !text.contains(|c: char| c.is_control() || c.is_whitespace())
                && text.split_once('=').is_some_and(|(key, _)| is_word(key))
        };
        if self.options.len() > MAX_ITEMS || !self.options.iter().all(is_option) {
            found.add(
                "config.entry_point.options",
                format!("list up to {MAX_ITEMS} of KEY=VALUE, without spaces"),
            );
        }
        if self.ttl() > MAX_TTL || self.ttl().subsec_nanos() != 0 {
            found.add("config.entry_point.ttl", "must be a whole number of seconds, and at most 10 minutes");
        }
        self.secret.iter().for_each(|name| ConfigRef::named(name).check("config.entry_point.secret", found));
    }
}

/// The valid addresses in the node's [`PUBLIC_ADDRESS_LABEL`].
#[must_use]
pub fn labeled_addresses(node: &Node) -> Vec<IpAddr> {
    let label = node.label(PUBLIC_ADDRESS_LABEL).unwrap_or_default();
    label.split(',').filter_map(|address| address.trim().parse().ok()).collect()
}

/// Whether the address is outside the ranges for private networks, including that of carrier-grade NAT and VPNs.
#[must_use]
pub fn is_public(address: IpAddr) -> bool {
    let is_private = match address {
        IpAddr::V4(at) => at.is_private() || at.is_link_local() || matches!(at.octets(), [100, 64..=127, ..]),
        IpAddr::V6(at) => at.is_unique_local() || at.is_unicast_link_local(),
    };
    !(is_private || address.is_loopback() || address.is_unspecified())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_that_could_become_a_path_or_a_second_command_is_accepted() {
        let is_valid = |provider: &str, name: &str, option: &str| {
            let (provider, names, options) = (Some(provider.into()), vec![name.into()], vec![option.into()]);
            let mut found = Violations::default();
            EntryPointConfig { provider, names, options, ..Default::default() }.check(&mut found);
            found.0.is_empty()
        };
        assert!(
            is_valid("rfc2136", "*.shop.example", "server=ns.example:53") && is_valid("a", "192.0.2.1", "a=")
        );
        assert!(!is_valid("../sh", "shop.example", "a=b") && !is_valid("a", "", "a=b"));
        assert!(!is_valid("a", "shop.example\nupdate delete mail.example", "a=b"));
        assert!(
            !is_valid("a", "shop.example", "server=ns\nsend") && !is_valid("a", "shop.example", "server")
        );
    }
}

//! The networks of a service, and the path that connections from other services take.
//!
//! Invariant: an instance keeps its networks for its lifetime. Isolation relies on this, because nodes learn of a
//! change at different times.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{BalancePolicy, ServiceSpec, validate::check_aliases};
use crate::{Violations, text_forms::is_name};

const MAX_NETWORKS: usize = 64;
const MAX_NAME: usize = 128;

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
#[expect(clippy::struct_excessive_bools, reason = "the settings are independent")]
pub struct ServiceNetworking {
    /// Empty = the stack's default network, with the service's `aliases`.
    pub networks: Vec<NetworkAttachment>,
    /// Instances use the network namespace of their node.
    pub host: bool,
    /// The service's names resolve to its instances.
    pub dnsrr: bool,
    pub path: ServicePath,
    /// Instances also have an IPv6 address, if their node has IPv6.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub ipv6: bool,
    /// The fields above are in effect. The state machine sets this from the cluster's mode, which makes the switch an
    /// ordinary rollout.
    pub routed: bool,
    /// The service cannot start without the internet, so sealed copies omit it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub needs_internet: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct NetworkAttachment {
    /// The name in the cluster, such as `shop_backend`.
    pub name: String,
    pub aliases: Vec<String>,
    /// The network gives no access to the outside. For an external network, the state machine sets this.
    pub internal: bool,
    /// The network is defined elsewhere, and must exist.
    pub external: bool,
}

/// What balances connections from other services to the declared ports.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum ServicePath {
    /// The kernel, unless a setting needs the proxy.
    #[default]
    Automatic,
    Kernel,
    Proxy,
}

impl ServiceNetworking {
    #[must_use]
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }

    #[must_use]
    pub const fn needs_addresses(&self) -> bool {
        self.routed && !self.host
    }

    #[must_use]
    pub const fn uses_host(&self) -> bool {
        self.routed && self.host
    }

    /// Whether all networks are internal.
    #[must_use]
    pub fn is_internal(&self) -> bool {
        !self.networks.is_empty() && self.networks.iter().all(|network| network.internal)
    }
}

/// Why a network cannot have this name.
#[must_use]
pub fn network_name_error(name: &str) -> Option<String> {
    if ["host", "none"].contains(&name) {
        return Some(format!("the network name {name} is reserved"));
    }
    (name.len() > MAX_NAME || !is_name(name, "_.-")).then(|| {
        format!(
            "{name:?} is not a valid network name: use 1 to {MAX_NAME} characters from a-z A-Z 0-9 _ . -, starting \
             with a letter or digit"
        )
    })
}

impl ServiceSpec {
    /// The network that the service joins because it lists none.
    #[must_use]
    pub fn default_network(&self) -> Option<String> {
        (self.networking.networks.is_empty() && !self.networking.host).then(|| match self.stack() {
            "" => "default".to_owned(),
            stack => format!("{stack}_default"),
        })
    }

    /// Docker cannot add an IPv6 address to a container whose sysctls disable IPv6.
    #[must_use]
    pub fn wants_ipv6(&self) -> bool {
        let mut sysctls = self.container.sysctls.iter();
        self.networking.ipv6 && !sysctls.any(|(name, value)| name.ends_with(".disable_ipv6") && value != "0")
    }

    /// The service's networks, with its aliases in each.
    #[must_use]
    pub fn networks(&self) -> BTreeMap<String, Vec<String>> {
        let listed = self.networking.networks.iter().map(|one| (one.name.clone(), one.aliases.clone()));
        listed.chain(self.default_network().map(|name| (name, self.aliases.clone()))).collect()
    }

    /// Whether connections from other services to the declared ports pass through the balancer.
    #[must_use]
    pub fn is_proxied(&self) -> bool {
        match self.networking.path {
            ServicePath::Automatic => self.setting_that_needs_the_proxy().is_some(),
            ServicePath::Kernel => false,
            ServicePath::Proxy => true,
        }
    }

    fn setting_that_needs_the_proxy(&self) -> Option<&'static str> {
        let mut plain = BalancePolicy::default();
        plain.timeouts.drain = self.balance.timeouts.drain;
        plain.timeouts.explicit_drain = self.balance.timeouts.explicit_drain;
        plain.timeouts.explicit_idle = self.balance.timeouts.explicit_idle;
        plain.copy_addresses(&self.balance);
        plain.keep_client_address = self.balance.keep_client_address;
        if self.balance == plain {
            self.autoscale.is_some().then_some("autoscaling")
        } else {
            Some("balance settings other than the drain timeout")
        }
    }

    pub(super) fn has_same_networks(&self, other: &Self) -> bool {
        let (own, new) = (&self.networking, &other.networking);
        if !(own.routed && new.routed) {
            return own.routed == new.routed;
        }
        own.ipv6 == new.ipv6
            && own.is_internal() == new.is_internal()
            && self.networks().keys().eq(other.networks().keys())
    }

    pub(super) fn check_networking(&self, found: &mut Violations) {
        let ServiceNetworking { networks, host, path, dnsrr: _, ipv6: _, routed: _, needs_internet: _ } =
            &self.networking;
        let field = "spec.networking.networks";
        if networks.len() > MAX_NETWORKS {
            found.add(field, format!("too many networks: {} (the limit is {MAX_NETWORKS})", networks.len()));
        }
        if *host && !networks.is_empty() {
            found.add(field, "a service in the host network cannot join other networks");
        }
        let mut seen = BTreeSet::new();
        for (position, NetworkAttachment { name, aliases, .. }) in networks.iter().enumerate() {
            let repeated = (!seen.insert(name)).then(|| format!("{name} is listed twice"));
            if let Some(error) = network_name_error(name).or(repeated) {
                found.add(format!("{field}[{position}].name"), error);
            }
            check_aliases(&format!("{field}[{position}].aliases"), aliases, found);
        }
        if *path == ServicePath::Kernel
            && let Some(setting) = self.setting_that_needs_the_proxy()
        {
            found.add("spec.networking.path", format!("the kernel path does not support {setting}"));
        }
    }
}

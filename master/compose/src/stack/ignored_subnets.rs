//! Finds the variables that mention a subnet under `ipam`, such as a list of trusted proxies.

use std::collections::{BTreeMap, BTreeSet};

use super::Stack;
use crate::{
    diagnostic::{Diagnostic, Severity},
    yaml::YamlNode,
};

impl Stack {
    /// One warning for each such subnet.
    pub(crate) fn ignored_subnet_warnings(&self) -> Vec<Diagnostic> {
        let mut subnets = BTreeMap::new();
        for network in self.document.get("networks").into_iter().flat_map(YamlNode::entries) {
            let config = network.value.get("ipam").and_then(|ipam| ipam.get("config"));
            let items = config.into_iter().flat_map(|list| list.field("").one_or_more());
            let nodes = items.filter_map(|item| item.node.get("subnet"));
            subnets.extend(
                nodes.filter_map(|node| Some((node.as_str()?, (&network.key, node.at, BTreeSet::new())))),
            );
        }
        for (name, value) in self.services.iter().flat_map(|service| &service.spec.container.environment) {
            let words = value.split(|c: char| !c.is_ascii_hexdigit() && !".:/".contains(c));
            // A colon is part of an IPv6 address, but may also precede an IPv4 address.
            for word in words.flat_map(|word| word.split(':').chain([word])).filter(|word| !word.is_empty()) {
                if let Some((.., names)) = subnets.get_mut(word) {
                    names.insert(name.as_str());
                }
            }
        }
        subnets.retain(|_, (.., names)| !names.is_empty());
        let warnings = subnets.into_iter().map(|(subnet, (network, at, names))| {
            let message = format!(
                "containers get no address in {subnet}, so that range in {} matches none of them. They use the cluster \
                 setting networking.instance_addresses, which other projects and the balancers share",
                Vec::from_iter(names).join(", ")
            );
            Diagnostic { severity: Severity::Warning, ..self.error_at(at, &format!("networks.{network}.ipam"), message) }
        });
        warnings.collect()
    }
}

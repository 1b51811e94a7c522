//! Rejects a fixed address or a subnet that a service refers to, for example as a name server or a trusted proxy.
//!
//! Containers get their addresses from the cluster, which makes no difference to services that use only names. Mounted
//! files, secrets and images are not searched.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
};

use super::Stack;
use crate::{
    diagnostic::Diagnostic,
    field::{Field, Section},
};

/// Maximum number of references that an error lists.
const MAX_LISTED: usize = 10;

/// An address or a subnet, in the address space of IPv6.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct AddressRange {
    host_bits: u32,
    network: u128,
}

impl AddressRange {
    /// `ADDRESS` or `ADDRESS/LENGTH`. Anything else after a slash is the path of a URL.
    fn parse(text: &str) -> Option<Self> {
        let (address, length) = text.split_once('/').unwrap_or((text, ""));
        let (address, bits) = match address.parse::<IpAddr>().ok()? {
            IpAddr::V4(address) => (address.to_ipv6_mapped(), u32::BITS),
            IpAddr::V6(address) => (address, u128::BITS),
        };
        let host_bits = length.parse().ok().and_then(|length| bits.checked_sub(length)).unwrap_or(0);
        Self { host_bits: 0, network: address.to_bits() }.widened(host_bits)
    }

    /// The range of that size which contains this one.
    fn widened(self, host_bits: u32) -> Option<Self> {
        let network = self.network.checked_shr(host_bits.checked_sub(self.host_bits)?)?;
        Some(Self { host_bits, network })
    }

    fn all_in(text: &str) -> impl Iterator<Item = Self> {
        let ipv4 = text.split(|c: char| !c.is_ascii_digit() && !"./".contains(c));
        let ipv6 = text.split(|c: char| !c.is_ascii_hexdigit() && !":/".contains(c));
        ipv4.chain(ipv6).filter_map(|word| Self::parse(word.trim_matches(['.', '/'])))
    }
}

fn children<'a>(field: Option<Field<'a>>) -> impl Iterator<Item = (&'a str, Field<'a>)> {
    field.and_then(|field| field.map()).into_iter().flat_map(|section: Section<'a>| section.all())
}

fn child<'a>(field: &Field<'a>, key: &str) -> Option<Field<'a>> {
    field.map()?.get(key)
}

/// Calls `visit` with the path and the text of each scalar.
fn visit_scalars(field: &Field<'_>, visit: &mut impl FnMut(&str, &str)) {
    match (field.node.as_str(), field.map()) {
        (Some(text), _) => visit(&field.path, text),
        (None, Some(section)) => section.all().for_each(|(_, field)| visit_scalars(&field, visit)),
        (None, None) if field.is_null() => {}
        (None, None) => field.one_or_more().iter().for_each(|item| visit_scalars(item, visit)),
    }
}

impl Stack {
    /// # Errors
    /// One for each fixed address or subnet that a service or a config refers to.
    pub(crate) fn check_fixed_addresses(&self) -> Result<(), Vec<Diagnostic>> {
        let declared = self.fixed_addresses();
        if declared.is_empty() {
            return Ok(());
        }
        let sizes: BTreeSet<_> = declared.keys().map(|range| range.host_bits).collect();
        let mut references: BTreeMap<AddressRange, BTreeSet<String>> = BTreeMap::new();
        self.visit_settings(&mut |path, text| {
            for used in AddressRange::all_in(text) {
                let mut around = sizes.iter().filter_map(|size| used.widened(*size));
                if let Some(range) = around.find(|range| declared.contains_key(range)) {
                    let paths = references.entry(range).or_default();
                    paths.extend((paths.len() < MAX_LISTED).then(|| path.to_owned()));
                }
            }
        });
        let error = |(range, paths): (AddressRange, BTreeSet<String>)| {
            let field = declared.get(&range)?;
            let message = format!(
                "containers cannot get fixed addresses, but {} is used in {}: use service names there, or a range from \
                 the cluster setting networking.instance_addresses, which all stacks share",
                field.node.as_str()?,
                Vec::from_iter(paths).join(", ")
            );
            Some(self.error_at(field.node.at, &field.path, message))
        };
        let errors: Vec<_> = references.into_iter().filter_map(error).collect();
        if errors.is_empty() { Ok(()) } else { Err(errors) }
    }

    fn fixed_addresses(&self) -> BTreeMap<AddressRange, Field<'_>> {
        let root = self.document.field("");
        let subnets = children(child(&root, "networks"))
            .filter_map(|(_, network)| child(&child(&network, "ipam")?, "config"))
            .flat_map(|config| config.one_or_more())
            .filter_map(|item| child(&item, "subnet"));
        let addresses = children(child(&root, "services"))
            .flat_map(|(_, service)| children(child(&service, "networks")))
            .flat_map(|(_, network)| ["ipv4_address", "ipv6_address"].map(|key| child(&network, key)))
            .flatten();
        subnets
            .chain(addresses)
            .filter_map(|field| Some((AddressRange::parse(field.node.as_str()?)?, field)))
            .collect()
    }

    fn visit_settings(&self, visit: &mut impl FnMut(&str, &str)) {
        let sections: BTreeMap<_, _> = children(child(&self.document.field(""), "services")).collect();
        for service in &self.services {
            let Some(section) = sections.get(service.key.as_str()) else { continue };
            children(Some(section.clone()))
                .filter(|(key, _)| !["networks", "environment"].contains(key))
                .for_each(|(_, field)| visit_scalars(&field, visit));
            // These include the variables of `env_file`.
            for (name, value) in &service.spec.container.environment {
                visit(&format!("{}.environment.{name}", section.path), value);
            }
        }
        for config in &self.configs {
            visit(&config.path, &String::from_utf8_lossy(&config.spec.content));
        }
    }
}

//! Reads `networks`. Skein has one flat network, in which every service is reachable by name. Separate networks are
//! accepted with a warning, and network aliases are visible to all services.
//!
//! Invariant: a service on the `none` network is rejected, because other services could still reach it in Skein. A
//! service on the `host` network is accepted with a warning, because only its published ports are open on the node.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    diagnostic::DiagnosticReport,
    field::{Field, Section},
    keys,
    yaml::YamlValue,
};

const DRIVERS: [&str; 2] = ["overlay", "bridge"];

/// Networks of the container engine that Skein's services cannot join.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EngineNetwork {
    Host,
    None,
}

/// Declared networks by their name in the file.
pub type DeclaredNetworks = BTreeMap<String, Option<EngineNetwork>>;

impl EngineNetwork {
    const fn named(name: &str) -> Option<Self> {
        match name.as_bytes() {
            b"host" => Some(Self::Host),
            b"none" => Some(Self::None),
            _ => None,
        }
    }

    fn report(self, name: &str, field: &Field<'_>, report: &mut DiagnosticReport) {
        match self {
            Self::Host => field.warn(
                report,
                format!(
                    "{name} is the node's own network, but Skein gives the service a separate network: only its \
                     published ports are open on the node, and it cannot see the node's interfaces. Publish \
                     each port that it listens on: ports: [{{ target: PORT, published: PORT, mode: host }}]"
                ),
            ),
            Self::None => field.error(
                report,
                format!(
                    "{name} disables networking, but every service has a network: remove it if access from other \
                     services is acceptable, or run the container outside Skein with docker run \
                     --network none"
                ),
            ),
        }
    }
}

/// Reads the top-level section.
pub fn declared(field: &Field<'_>, report: &mut DiagnosticReport) -> DeclaredNetworks {
    let Some(section) = field.free_section(report) else { return DeclaredNetworks::new() };
    if section.all().any(|(name, _)| name != "default") {
        report.warn(field.at, &field.path, keys::FLAT);
    }
    let mut found = DeclaredNetworks::new();
    for (name, field) in section.all() {
        found.insert(name.to_owned(), None);
        let Some(network) = field.section(keys::NETWORK, report) else { continue };
        match of_engine(name, &network) {
            // Services that list no network join the default network.
            Some(special) if name == "default" => special.report(name, &field, report),
            special => found.extend([(name.to_owned(), special)]),
        }
        if let Some(driver) = network.get("driver")
            && let Some(text) = driver.text(report)
            && !DRIVERS.contains(&text.as_str())
        {
            driver.error(
                report,
                format!(
                    "the driver {text} is not supported: remove it, as all services share one flat network"
                ),
            );
        }
    }
    found
}

/// Returns the engine's network that an external network refers to. Errors in its keys are not reported here.
fn of_engine(name: &str, network: &Section<'_>) -> Option<EngineNetwork> {
    let external = network.get("external")?;
    let ignored = &mut DiagnosticReport::default();
    let called = match external.map() {
        // The old syntax: external: { name: host }.
        Some(inner) => inner.get("name"),
        None => external.boolean(ignored)?.then(|| network.get("name"))?,
    };
    let called = called.and_then(|field| field.text(ignored)).unwrap_or_else(|| name.to_owned());
    EngineNetwork::named(&called)
}

/// Returns the aliases of a service in all of its networks, without duplicates.
pub fn aliases(field: &Field<'_>, networks: &DeclaredNetworks, report: &mut DiagnosticReport) -> Vec<String> {
    let attachments: Vec<(String, Field<'_>)> = match &field.node.value {
        YamlValue::List(_) => {
            let items = field.items(report).unwrap_or_default();
            items.into_iter().filter_map(|item| Some((item.text(report)?, item))).collect()
        }
        _ => {
            let section = field.free_section(report);
            section
                .iter()
                .flat_map(|section| section.all())
                .map(|(name, field)| (name.to_owned(), field))
                .collect()
        }
    };
    let mut found = BTreeSet::new();
    for (name, attachment) in attachments {
        if let Some(Some(special)) = networks.get(&name) {
            special.report(&name, &attachment, report);
        } else if name != "default" && !networks.contains_key(&name) {
            let hint = report.suggest(&name, networks.keys().map(String::as_str));
            attachment.error(
                report,
                format!("the network {name} is not declared under the top-level networks{hint}"),
            );
        }
        if matches!(attachment.node.value, YamlValue::Map(_)) {
            let section = attachment.section(keys::ATTACHMENT, report);
            let names = section.and_then(|section| section.get("aliases")?.items(report));
            found.extend(names.into_iter().flatten().filter_map(|name| name.text(report)));
        }
    }
    found.into_iter().collect()
}

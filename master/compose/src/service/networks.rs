//! Reads `networks` and `network_mode`. The masters decide whether their cluster can apply them.
//!
//! See `stack/relations.rs` for the modes other than `host`, and `stack/fixed_addresses.rs` for `ipam`.

use std::collections::{BTreeMap, BTreeSet};

use skein_common::service::{NetworkAttachment, ServiceSpec};

use crate::{
    diagnostic::{DiagnosticReport, SourcePosition, origin::FieldOrigins},
    field::{Field, Section},
    keys,
    yaml::YamlValue,
};

const DRIVERS: [&str; 2] = ["overlay", "bridge"];
/// The driver option that `stack/encrypted_networks.rs` checks. As in Docker, its value does not matter.
pub const ENCRYPTED: &str = "encrypted";
const DEFAULT: &str = "default";

#[derive(Debug, Default)]
pub struct DeclaredNetworks {
    /// By their key in the file, without aliases.
    by_key: BTreeMap<String, NetworkAttachment>,
    /// The names of those with `enable_ipv6`, and where the file sets it.
    ipv6: BTreeMap<String, (String, SourcePosition)>,
}

/// Reads the top-level section.
pub fn declared(field: &Field<'_>, stack: &str, report: &mut DiagnosticReport) -> DeclaredNetworks {
    let mut found = DeclaredNetworks::default();
    for (key, field) in field.free_section(report).iter().flat_map(Section::all) {
        let network = match field.section(keys::NETWORK, report) {
            Some(section) => {
                let network = definition(stack, key, &section, report);
                if let Some(flag) = section.get("enable_ipv6")
                    && flag.boolean(report) == Some(true)
                {
                    found.ipv6.insert(network.name.clone(), (flag.path.clone(), flag.node.at));
                }
                network
            }
            None => plain(stack, key),
        };
        if key == DEFAULT {
            reject_none(key, &network, &field, report);
        }
        found.by_key.insert(key.to_owned(), network);
    }
    found
}

fn plain(stack: &str, key: &str) -> NetworkAttachment {
    NetworkAttachment { name: format!("{stack}_{key}"), ..NetworkAttachment::default() }
}

fn definition(
    stack: &str,
    key: &str,
    section: &Section<'_>,
    report: &mut DiagnosticReport,
) -> NetworkAttachment {
    if let Some(driver) = section.get("driver")
        && let Some(text) = driver.text(report)
        && !DRIVERS.contains(&text.as_str())
    {
        driver.error(
            report,
            format!("the driver {text} is not supported: remove it, as Skein routes all networks"),
        );
    }
    let options = section.get("driver_opts").and_then(|field| field.free_section(report));
    for (name, option) in options.iter().flat_map(Section::all) {
        if name != ENCRYPTED && !is_inert_option(name, option.node.as_str().unwrap_or_default()) {
            option.error(
                report,
                "not supported: remove it; the cluster's networking settings apply to all networks",
            );
        }
    }
    if let Some(field) = section.get("enable_ipv4")
        && field.boolean(report) == Some(false)
    {
        field.error(report, "only true is supported: remove the key");
    }
    // The old syntax: external: { name: host }.
    let old = section.get("external").and_then(|field| field.map());
    let mut flag = |key| section.boolean(key, report).unwrap_or(false);
    let external = old.is_some() || flag("external");
    let internal = flag("internal") && !external;
    let name = old.and_then(|old| old.get("name")).or_else(|| section.get("name"));
    let name = name.and_then(|field| field.text(report)).filter(|name| !name.is_empty());
    let name = name.unwrap_or_else(|| if external { key.to_owned() } else { plain(stack, key).name });
    NetworkAttachment { name, aliases: Vec::new(), internal, external }
}

/// Whether a driver option has Docker's default value, or only tunes an interface that Skein does not create.
fn is_inert_option(name: &str, value: &str) -> bool {
    matches!(
        (name.strip_prefix("com.docker.network.").unwrap_or_default(), value),
        ("driver.mtu" | "bridge.name" | "driver.overlay.vxlanid_list", _)
            | ("bridge.enable_icc" | "bridge.enable_ip_masquerade", "true")
            | ("bridge.default_bridge" | "enable_ipv6", "false")
            | ("bridge.host_binding_ipv4", "0.0.0.0")
    )
}

fn reject_none(key: &str, network: &NetworkAttachment, field: &Field<'_>, report: &mut DiagnosticReport) {
    if network.name == "none" {
        let remedy = "set network_mode: none instead";
        field.error(report, format!("{key} disables networking, which is not supported: {remedy}"));
    }
}

/// Reads the networks of the service with this key.
pub fn read(
    key: &str,
    section: &Section<'_>,
    declared: &DeclaredNetworks,
    spec: &mut ServiceSpec,
    origins: &mut FieldOrigins,
    report: &mut DiagnosticReport,
) {
    let implicit = plain(spec.stack(), DEFAULT);
    let default = declared.by_key.get(DEFAULT).unwrap_or(&implicit);
    let field = section.get("networks");
    let mut networks = Vec::new();
    if let Some(field) = &field {
        origins.add("spec.aliases", &field.path, field.node.at);
        origins.add("spec.networking", &field.path, field.node.at);
        networks = attachments(field, declared, default, report);
    }
    if networks.is_empty() {
        networks.push(default.clone());
    }
    networks.retain(|network| report.budget.copy(&network.name).is_some());
    networks.iter_mut().for_each(|network| network.aliases.retain(|alias| alias != key));
    let aliases: BTreeSet<_> = networks.iter().flat_map(|network| &network.aliases).collect();
    spec.aliases = aliases.into_iter().cloned().collect();
    spec.networking.host =
        has_host_mode(section, origins, report) || networks.iter().any(|one| one.name == "host");
    networks.retain(|network| !["host", "none"].contains(&network.name.as_str()));
    if !spec.networking.host
        && let Some((path, at)) = networks.iter().find_map(|one| declared.ipv6.get(&one.name))
    {
        origins.add("spec.networking.ipv6", path, *at);
        spec.networking.ipv6 = true;
    }
    if spec.networking.host {
        if let Some(field) = field.filter(|_| !networks.is_empty()) {
            field.error(report, "a service in the host network cannot join others: remove one of them");
        }
    } else if networks != [NetworkAttachment { aliases: spec.aliases.clone(), ..implicit }] {
        spec.networking.networks = networks;
    }
}

fn has_host_mode(section: &Section<'_>, origins: &mut FieldOrigins, report: &mut DiagnosticReport) -> bool {
    let Some(field) = section.get("network_mode") else { return false };
    origins.add("spec.networking.host", &field.path, field.node.at);
    field.text(report).is_some_and(|mode| mode == "host")
}

/// Sorted by name. Keys that refer to the same network are merged.
fn attachments(
    field: &Field<'_>,
    declared: &DeclaredNetworks,
    default: &NetworkAttachment,
    report: &mut DiagnosticReport,
) -> Vec<NetworkAttachment> {
    let listed: Vec<(String, Field<'_>)> = if let YamlValue::List(_) = &field.node.value {
        let items = field.items(report).unwrap_or_default();
        items.into_iter().filter_map(|item| Some((item.text(report)?, item))).collect()
    } else {
        let section = field.free_section(report);
        section.iter().flat_map(Section::all).map(|(key, field)| (key.to_owned(), field)).collect()
    };
    let mut found = BTreeMap::new();
    for (key, field) in listed {
        let Some(network) = declared.by_key.get(&key).or((key == DEFAULT).then_some(default)) else {
            let hint = report.suggest(&key, declared.by_key.keys().map(String::as_str));
            field.error(
                report,
                format!("the network {key} is not declared under the top-level networks{hint}"),
            );
            continue;
        };
        reject_none(&key, network, &field, report);
        let aliases = &mut found.entry(&network.name).or_insert_with(|| network.clone()).aliases;
        if field.is_map() {
            let section = field.section(keys::ATTACHMENT, report);
            let names = section.and_then(|section| section.get("aliases")?.items(report));
            aliases.extend(names.into_iter().flatten().filter_map(|name| name.text(report)));
            aliases.sort_unstable();
            aliases.dedup();
        }
    }
    found.into_values().collect()
}

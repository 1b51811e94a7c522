//! Removes the services whose `profiles` are not active.
//!
//! Invariant: the remaining services have no `profiles`, so the output of `skein stack config` needs no `--profile`.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    diagnostic::DiagnosticReport,
    input::{ProjectOptions, variable_values::VariableResolver},
    service::build_secrets::texts,
    yaml::{YamlNode, YamlValue},
};

/// The variable that lists the active profiles, separated by commas. `*` activates all.
pub const PROFILES_VARIABLE: &str = "COMPOSE_PROFILES";

/// Returns the removed services by name. The selected services and their dependencies always remain.
pub fn select(
    root: &mut YamlNode,
    options: &ProjectOptions,
    variables: &VariableResolver,
    report: &mut DiagnosticReport,
) -> BTreeMap<String, YamlNode> {
    let is_active = |profile: &String| {
        let active = variables.lookup_and_record(PROFILES_VARIABLE);
        active.is_some_and(|active| active.split(',').map(str::trim).any(|one| one == "*" || one == profile))
    };
    let mut needed: BTreeSet<String> = BTreeSet::new();
    let mut open = options.services.clone();
    while let Some(key) = open.pop() {
        let service = root.get("services").and_then(|services| services.get(&key));
        if needed.insert(key) {
            open.extend(service.into_iter().flat_map(required_services).map(str::to_owned));
            open.extend(service.into_iter().flat_map(related_services).map(|(_, other)| other.to_owned()));
        }
    }
    // The first profile of each.
    let mut inactive = BTreeMap::new();
    for service in root.objects_mut("services") {
        let Some(list) = service.value.take("profiles") else { continue };
        let profiles =
            list.field(format!("services.{}.profiles", service.key)).texts(report).unwrap_or_default();
        if let Some(first) =
            profiles.first().filter(|_| !profiles.iter().any(is_active) && !needed.contains(&service.key))
        {
            inactive.insert(service.key.clone(), first.clone());
        }
    }
    let mut removed = BTreeMap::new();
    if let Some(profile) = inactive.values().next()
        && let Some(YamlNode { value: YamlValue::Map(services), .. }) = root.get_mut("services")
    {
        let others = services.extract_if(.., |service| inactive.contains_key(&service.key));
        removed.extend(others.map(|service| (service.key, service.value)));
        if services.is_empty() && !options.allows_no_services {
            report.error_of_file(format!(
                "no service is active: select a profile, such as --profile {profile}"
            ));
        }
        for service in services {
            check_dependencies(&service.key, &service.value, &inactive, report);
        }
    }
    removed
}

fn required_services(service: &YamlNode) -> impl Iterator<Item = &str> {
    service.get("depends_on").into_iter().flat_map(|node| {
        let required = node.entries().iter().filter(|entry| entry.value.flag("required") != Some(false));
        let listed = node.field("").one_or_more().into_iter().filter_map(|item| item.node.as_str());
        required.map(|entry| entry.key.as_str()).chain(listed)
    })
}

/// The services that are dependencies without `depends_on`, each after the key that refers to it.
pub fn related_services(service: &YamlNode) -> impl Iterator<Item = (&'static str, &str)> {
    let lists = ["links", "volumes_from"].into_iter().filter_map(|key| Some((key, service.get(key)?)));
    let listed = lists.flat_map(|(key, node)| texts(node).into_iter().map(move |text| (key, text)));
    let joined =
        ["network_mode", "pid"].map(|key| Some((key, service.get(key)?.as_str()?.strip_prefix("service:")?)));
    listed
        .filter(|(key, text)| *key == "links" || !text.starts_with("container:"))
        .filter_map(|(key, text)| Some((key, text.trim_start_matches("service:").split(':').next()?)))
        .chain(joined.into_iter().flatten())
}

fn check_dependencies(
    key: &str,
    service: &YamlNode,
    inactive: &BTreeMap<String, String>,
    report: &mut DiagnosticReport,
) {
    let Some(node) = service.get("depends_on") else { return };
    let field = node.field(format!("services.{key}.depends_on"));
    for name in required_services(service) {
        if let Some(profile) = inactive.get(name) {
            field.error(
                report,
                format!("the service {name} is not active: add --profile {profile}, or set required: false"),
            );
        }
    }
}

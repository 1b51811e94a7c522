//! Placeholders in a spec that are expanded for each instance, such as `{{.Node.Hostname}}`.
//!
//! Invariant: expansion never fails. Unknown placeholders are left unchanged, because other tools also use templates.
//! Expressions and functions are not supported, except for Docker's syntax for label names that contain dots:
//! `{{index .Service.Labels "com.example.tier"}}`.

use crate::{
    InstanceId, ServiceId, Violations,
    instance::Slot,
    node::Node,
    service::{ContainerSpec, ServiceSpec},
};

/// Docker's names, and our names for the same values.
const KNOWN: [&str; 13] = [
    ".Node.ID",
    ".Node.Hostname",
    ".Node.Name",
    ".Node.Platform.OS",
    ".Node.Platform.Architecture",
    ".Service.ID",
    ".Service.Name",
    ".Task.ID",
    ".Task.Name",
    ".Task.Slot",
    ".Instance.ID",
    ".Instance.Name",
    ".Instance.Slot",
];
const SERVICE_LABELS: &str = ".Service.Labels";
const NODE_LABELS: &str = ".Node.Labels";
/// How much placeholders may add to a spec, or to a config. A long label could otherwise be repeated without bound.
const MAX_ADDED_BYTES: usize = 2 << 20;

/// The names of one instance and of its node.
#[derive(Debug, Clone, Copy)]
pub struct PlaceholderValues<'a> {
    pub node: &'a Node,
    pub service: ServiceId,
    pub spec: &'a ServiceSpec,
    pub instance: InstanceId,
    pub slot: Slot,
}

impl PlaceholderValues<'_> {
    fn value(&self, name: &str) -> Option<String> {
        let (service, node) = (&self.spec.name, &self.node.description);
        let slot = match self.slot {
            Slot::Number(number) => number,
            Slot::Node(_) => 0,
        };
        let instance = || match slot {
            0 => format!("{service}.{}", node.name),
            slot => format!("{service}.{slot}"),
        };
        Some(match name {
            ".Node.ID" => self.node.id.to_string(),
            ".Node.Hostname" | ".Node.Name" => node.name.clone(),
            ".Node.Platform.OS" => node.platform.os.clone(),
            ".Node.Platform.Architecture" => node.platform.arch.clone(),
            ".Service.ID" => self.service.to_string(),
            ".Service.Name" => service.clone(),
            ".Task.ID" | ".Instance.ID" => self.instance.to_string(),
            ".Task.Name" => format!("{}.{}", instance(), self.instance),
            ".Instance.Name" => instance(),
            ".Task.Slot" | ".Instance.Slot" => slot.to_string(),
            _ => return self.label(name),
        })
    }

    /// Empty when there is no such label.
    fn label(&self, name: &str) -> Option<String> {
        let of_service = label(name, SERVICE_LABELS).map(|label| self.spec.labels.get(label).cloned());
        let of_node = || label(name, NODE_LABELS).map(|label| self.node.label(label).map(ToOwned::to_owned));
        of_service.or_else(of_node).map(Option::unwrap_or_default)
    }

    /// Replaces all known placeholders in the text.
    #[must_use]
    pub fn fill(&self, text: &str) -> String {
        replace(text, |name| self.value(name))
    }

    /// The container spec of this instance. As in Swarm, placeholders are allowed in environment, host name and mount
    /// sources.
    #[must_use]
    pub fn container(&self) -> ContainerSpec {
        let mut container = self.spec.container.clone();
        let sources = container.mounts.iter_mut().map(|mount| &mut mount.source);
        let texts = container.environment.values_mut().chain(sources).chain([&mut container.hostname]);
        for text in texts.filter(|text| text.contains("{{")) {
            *text = self.fill(text);
        }
        container
    }
}

/// Fills in the placeholders that the spec determines, and replaces those that depend on the instance with `*`.
#[must_use]
pub fn pattern(spec: &ServiceSpec, text: &str) -> String {
    replace(text, |name| {
        Some(match name {
            ".Service.Name" if spec.schedule.is_none() => spec.name.clone(),
            // The names of instances and of scheduled runs start with the service's name.
            ".Service.Name" | ".Task.Name" | ".Instance.Name" => format!("{}*", spec.name),
            _ => match label(name, SERVICE_LABELS) {
                Some(label) => spec.labels.get(label).cloned().unwrap_or_default(),
                None => "*".to_owned(),
            },
        })
    })
}

/// Fills in the name and ID of a service, so that another service with this container uses the same volumes.
pub fn fill_service(container: &mut ContainerSpec, id: ServiceId, name: &str) {
    let sources = container.mounts.iter_mut().map(|mount| &mut mount.source);
    for text in container.environment.values_mut().chain(sources) {
        *text = replace(text, |placeholder| match placeholder {
            ".Service.ID" => Some(id.to_string()),
            ".Service.Name" => Some(name.to_owned()),
            ".Instance.Name" => Some(format!("{name}.1")),
            _ => None,
        });
    }
}

/// Fills in the name and ID of a scheduled job in the names of its volumes, so that all its runs use the same ones.
pub fn fill_volume_names(spec: &mut ServiceSpec, id: ServiceId) {
    let (name, slot) =
        (&spec.name, if spec.mode.is_per_node() { "{{.Node.Name}}" } else { "{{.Instance.Slot}}" });
    for mount in spec.container.mounts.iter_mut().filter(|mount| mount.storage().is_volume()) {
        mount.source = replace(&mount.source, |placeholder| match placeholder {
            ".Service.ID" => Some(id.to_string()),
            ".Service.Name" => Some(name.clone()),
            ".Instance.Name" => Some(format!("{name}.{slot}")),
            _ => None,
        });
    }
}

/// Whether a placeholder gives each replica its own environment, host name or mounts by its number.
#[must_use]
pub fn uses_slot(container: &ContainerSpec) -> bool {
    let sources = container.mounts.iter().map(|mount| &mount.source);
    let texts = container.environment.values().chain(sources).chain([&container.hostname]);
    texts
        .flat_map(|text| names(text))
        .any(|name| matches!(name, ".Task.Slot" | ".Instance.Slot" | ".Instance.Name"))
}

/// Checks how much the service's labels add to its containers. Stored specs are exempt.
pub fn check_growth(spec: &ServiceSpec, found: &mut Violations) {
    let container = &spec.container;
    let of_steps = spec.pre_start.iter().flat_map(|step| step.process.environment.values());
    let sources = container.mounts.iter().map(|mount| &mount.source);
    let texts = container.environment.values().chain(of_steps).chain(sources).chain([&container.hostname]);
    let labels =
        texts.flat_map(|text| names(text)).filter_map(|name| spec.labels.get(label(name, SERVICE_LABELS)?));
    if labels.map(String::len).sum::<usize>() > MAX_ADDED_BYTES {
        found.add(
            "spec.labels",
            format!("placeholders add more than {MAX_ADDED_BYTES} bytes: use shorter labels"),
        );
    }
}

/// The placeholders beyond [`MAX_ADDED_BYTES`] stay as they are.
fn replace(text: &str, value: impl Fn(&str) -> Option<String>) -> String {
    let mut filled = String::with_capacity(text.len());
    let mut rest = text;
    while let Some((before, name, after)) = next(rest)
        && filled.len() <= text.len() + MAX_ADDED_BYTES
    {
        filled.push_str(before);
        match value(name) {
            Some(value) => filled.push_str(&value),
            None => filled.push_str(&rest[before.len()..rest.len() - after.len()]),
        }
        rest = after;
    }
    filled + rest
}

/// Finds a placeholder that looks like one of ours but is not supported.
#[must_use]
pub fn unknown(text: &str) -> Option<&str> {
    let ours = [".Node.", ".Service.", ".Task.", ".Instance."];
    unsupported_placeholders(text).find(|name| ours.iter().any(|ours| name.starts_with(ours)))
}

fn names(text: &str) -> impl Iterator<Item = &str> {
    let mut rest = text;
    std::iter::from_fn(move || {
        let (_, name, after) = next(rest)?;
        rest = after;
        Some(name)
    })
}

/// All placeholders that are not supported.
pub fn unsupported_placeholders(text: &str) -> impl Iterator<Item = &str> {
    names(text).filter(|name| {
        let is_label = [SERVICE_LABELS, NODE_LABELS].iter().any(|of| label(name, of).is_some());
        !is_label && !KNOWN.contains(name)
    })
}

/// The label name: `tier` of `.Service.Labels.tier` and of `index .Service.Labels "tier"`.
fn label<'a>(name: &'a str, of: &str) -> Option<&'a str> {
    if let Some(rest) = name.strip_prefix(of) {
        return rest.strip_prefix('.').filter(|label| !label.is_empty());
    }
    let quoted = name.strip_prefix("index ")?.trim_start().strip_prefix(of)?.trim_start();
    quoted.strip_prefix('"')?.strip_suffix('"')
}

/// Splits the text at the next `{{name}}`: the text before it, the name, and the text after it.
fn next(text: &str) -> Option<(&str, &str, &str)> {
    let (before, rest) = text.split_once("{{")?;
    let (name, after) = rest.split_once("}}")?;
    Some((before, name.trim(), after))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::{
        NodeId, Resources, Timestamp,
        node::{Availability, Liveness, NodeDescription, Platform},
        service::{Mount, MountKind, MountOptions},
    };

    fn labels(label: &str, value: &str) -> BTreeMap<String, String> {
        BTreeMap::from([(label.to_owned(), value.to_owned())])
    }

    fn node() -> Node {
        let description = NodeDescription {
            name: "n1".to_owned(),
            address: "192.0.2.1".to_owned(),
            labels: labels("zone", "a"),
            capacity: Resources::ZERO,
            reserved: Resources::ZERO,
            platform: Platform { os: "linux".to_owned(), arch: "amd64".to_owned() },
            agent_version: String::new(),
            runtime_version: String::new(),
            generic: Vec::new(),
            balances: false,
            pids: 0,
        };
        Node {
            id: NodeId::from_random(1),
            description,
            labels: BTreeMap::new(),
            maintenance: Box::default(),
            availability: Availability::Active,
            drain_by: None,
            liveness: Liveness::Ready,
            liveness_at: Timestamp::default(),
            liveness_reason: String::new(),
            missing_devices: [].into(),
            withdrawn: None,
            incarnation: 1,
            network: crate::routed::NodeNetwork::default(),
            created_at: Timestamp::default(),
            created_revision: crate::Revision::default(),
            modified_revision: crate::Revision::default(),
            user_revision: crate::Revision::default(),
        }
    }

    fn spec() -> ServiceSpec {
        let mut spec = ServiceSpec::new("shop_web", ContainerSpec::new("nginx"));
        spec.labels = labels("com.example.tier", "front");
        spec
    }

    fn names<'a>(node: &'a Node, spec: &'a ServiceSpec, slot: Slot) -> PlaceholderValues<'a> {
        PlaceholderValues {
            node,
            service: ServiceId::from_random(2),
            spec,
            instance: InstanceId::from_random(3),
            slot,
        }
    }

    #[test]
    fn expands_known_placeholders() {
        let (node, spec) = (node(), spec());
        for (text, filled) in [
            ("", ""),
            ("plain", "plain"),
            ("{{.Node.Hostname}}-{{ .Task.Slot }}", "n1-3"),
            ("{{.Service.Name}}/{{.Service.ID}}", "shop_web/s-id"),
            ("{{.Task.Name}} {{.Instance.Name}}", "shop_web.3.i-id shop_web.3"),
            ("{{.Node.ID}}{{.Node.Name}}{{.Instance.ID}}{{.Instance.Slot}}", "n-idn1i-id3"),
            ("{{.Node.Platform.OS}}/{{.Node.Platform.Architecture}}", "linux/amd64"),
            ("{{.Node.Labels.zone}}{{.Node.Labels.rack}}", "a"),
            ("{{.Service.Labels.com.example.tier}}", "front"),
            ("{{ index .Service.Labels \"com.example.tier\" }}", "front"),
            ("{{.State}} {{.Node.Memory}} {{.Node.Labels}}", "{{.State}} {{.Node.Memory}} {{.Node.Labels}}"),
            ("open {{.Task.Slot", "open {{.Task.Slot"),
            ("a {{ }} b }} {{.Task.ID}}", "a {{ }} b }} i-id"),
        ] {
            let filled = filled
                .replace("n-id", &node.id.to_string())
                .replace("s-id", &ServiceId::from_random(2).to_string())
                .replace("i-id", &InstanceId::from_random(3).to_string());
            assert_eq!(names(&node, &spec, Slot::Number(3)).fill(text), filled, "{text}");
        }
        assert_eq!(names(&node, &spec, Slot::Node(node.id)).fill("{{.Instance.Name}}"), "shop_web.n1");
    }

    #[test]
    fn every_known_name_has_a_value() {
        let (node, spec) = (node(), spec());
        for name in KNOWN {
            assert!(names(&node, &spec, Slot::Number(1)).value(name).is_some(), "{name}");
        }
    }

    #[test]
    fn placeholders_are_expanded_in_the_same_fields_as_in_swarm() {
        let (node, mut spec) = (node(), spec());
        spec.container.hostname = "{{.Node.Hostname}}".to_owned();
        spec.container.environment = labels("WHO", "{{.Service.Name}}.{{.Task.Slot}}");
        spec.container.command = vec!["{{.Task.Slot}}".to_owned()];
        spec.container.mounts = vec![Mount {
            kind: MountKind::Volume,
            source: "data-{{.Task.Slot}}".to_owned(),
            target: "/data".to_owned(),
            read_only: false,
            options: MountOptions::default(),
        }];
        let container = names(&node, &spec, Slot::Number(2)).container();
        assert_eq!(container.hostname, "n1");
        assert_eq!(container.environment, labels("WHO", "shop_web.2"));
        assert_eq!(container.command, ["{{.Task.Slot}}"]);
        assert_eq!(container.mounts[0].source, "data-2");
    }

    #[test]
    fn reports_unsupported_placeholders() {
        for (text, ours, any) in [
            ("{{.Task.Slot}}", None, None),
            ("{{.State}} {{range}}", None, Some(".State")),
            ("{{.Node.Hostname}} {{.Node.Memory}}", Some(".Node.Memory"), Some(".Node.Memory")),
            ("{{env \"HOME\"}} {{.Node.Labels.zone}}", None, Some("env \"HOME\"")),
        ] {
            assert_eq!((unknown(text), unsupported_placeholders(text).next()), (ours, any), "{text}");
        }
    }

    #[test]
    fn a_repeated_label_is_rejected_and_bounded() {
        let mut spec = ServiceSpec::new("web".to_owned(), ContainerSpec::new("web"));
        spec.labels.insert("a".to_owned(), "x".repeat(100_000));
        spec.container.hostname = "{{.Service.Labels.a}}".repeat(100);
        let mut found = Violations::default();
        check_growth(&spec, &mut found);
        assert_eq!(found.0.len(), 1);
        assert!(pattern(&spec, &spec.container.hostname).len() < 2 * MAX_ADDED_BYTES);
    }
}

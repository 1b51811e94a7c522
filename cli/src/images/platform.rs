//! Chooses the platform that an image is built for.

use std::collections::BTreeSet;

use skein_common::placement::constraint::{Constraint, ConstraintSubject};
use skein_proto::v1::Node;

use crate::{app::App, failure::Result};

/// Such as `linux/amd64`.
pub(super) async fn of_nodes(app: &App) -> Result<BTreeSet<String>> {
    Ok(of_eligible(&app.api.nodes().await?, &[]))
}

/// The platforms of the nodes that satisfy the constraints. If none does, a pool may add one, so all nodes count.
pub(super) fn of_eligible(nodes: &[Node], constraints: &[Constraint]) -> BTreeSet<String> {
    let platform = |node: &Node| {
        let own = node.description.as_ref()?;
        let subject = ConstraintSubject {
            id: &node.id,
            name: &own.name,
            address: &own.address,
            os: &own.os,
            arch: &own.arch,
            labels: &node.labels.clone().into_iter().collect(),
            agent_labels: &own.labels.clone().into_iter().collect(),
        };
        constraints.iter().all(|one| one.holds(subject)).then(|| format!("{}/{}", own.os, own.arch))
    };
    let found: BTreeSet<_> = nodes.iter().filter_map(platform).collect();
    if found.is_empty() && !constraints.is_empty() { of_eligible(nodes, &[]) } else { found }
}

/// `allowed` are the platforms in the Compose file, which may have a variant: `linux/arm/v7`.
pub(super) fn choose(nodes: &BTreeSet<String>, allowed: &[String]) -> Result<String, String> {
    let exists =
        |one: &&String| nodes.iter().any(|node| *one == node || one.starts_with(&format!("{node}/")));
    let choices: Vec<_> = match allowed {
        [] => nodes.iter().collect(),
        [only] => vec![only],
        several => several.iter().filter(exists).collect(),
    };
    match choices[..] {
        [only] => Ok(only.clone()),
        _ if nodes.is_empty() => Err("the cluster has no nodes: add one with skein join".to_owned()),
        _ => Err(format!(
            "the nodes run {}: choose one with the key platform, or list one under build.platforms",
            Vec::from_iter(nodes.iter().cloned()).join(" and ")
        )),
    }
}

#[cfg(test)]
mod tests {
    use skein_proto::v1::NodeDescription;

    use super::*;

    #[test]
    fn only_the_nodes_that_a_service_can_use_count() {
        let nodes = ["amd64", "arm64"].map(|arch| {
            let description = NodeDescription { os: "linux".into(), arch: arch.into(), ..Default::default() };
            Node { description: Some(description), ..Node::default() }
        });
        let with = |constraint: &str| Vec::from_iter(of_eligible(&nodes, &[constraint.parse().unwrap()]));
        assert_eq!(with("node.platform.arch == amd64"), ["linux/amd64"]);
        assert_eq!(with("node.labels.pool == burst"), ["linux/amd64", "linux/arm64"]);
    }

    #[test]
    fn the_platform_must_be_unambiguous() {
        let list = |text: &'static str| text.split_whitespace().map(|arch| format!("linux/{arch}"));
        for (nodes, allowed, chosen) in [
            ("arm64", "", Some("linux/arm64")),
            ("arm", "arm64 arm/v7", Some("linux/arm/v7")),
            ("amd64 arm64", "amd64", Some("linux/amd64")),
            ("amd64 arm64", "", None),
            ("", "", None),
        ] {
            let found = choose(&list(nodes).collect(), &Vec::from_iter(list(allowed)));
            assert_eq!(found.ok().as_deref(), chosen, "{nodes}; {allowed}");
        }
    }
}

//! Finds data that a service has stopped using, or that should be one copy and is several.

use std::collections::{BTreeMap, BTreeSet};

use skein_common::service::ServiceSpec;
use skein_proto::v1::{DataKind, DataNeed, Liveness, Node, NodeData, Service};

use crate::{
    check::{
        CheckResult,
        CheckStatus::{self, Warning},
    },
    names::node_name,
};

pub(super) fn check(nodes: &[Node], services: &[Service]) -> Vec<CheckResult> {
    let specs: Vec<ServiceSpec> =
        services.iter().filter_map(|one| one.spec.clone()?.try_into().ok()).collect();
    let projects = specs
        .iter()
        .filter(|spec| spec.is_in_project() && !spec.mode.is_per_node())
        .map(|spec| (spec.name.as_str(), spec.stack()))
        .collect();
    let data: Vec<_> =
        nodes.iter().flat_map(|one| one.data.iter().map(move |data| (node_name(one), data))).collect();
    let absent = Vec::from_iter(nodes.iter().filter(|one| one.liveness() == Liveness::Down).map(node_name));
    [left_volumes(&data, &absent), split_paths(&data, &projects), copied_paths(&data, &specs)].concat()
}

/// A backup of the project's directory would miss this data. That is intended for a project from another computer.
fn copied_paths(data: &[(&str, &NodeData)], specs: &[ServiceSpec]) -> Vec<CheckResult> {
    let mut stacks: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for spec in specs {
        for mount in
            spec.local_volumes().filter(|one| one.options.files.is_some() && one.options.home.is_none())
        {
            for (node, _) in data
                .iter()
                .filter(|(_, one)| one.source == mount.source && one.need() != DataNeed::LeftBehind)
            {
                stacks
                    .entry(spec.stack().to_owned())
                    .or_default()
                    .insert(format!("{} on {node}", mount.source));
            }
        }
    }
    let describe = |(stack, volumes): (String, BTreeSet<String>)| {
        let volumes = Vec::from_iter(volumes).join(", ");
        let detail = format!(
            "the data of {stack} is in volumes, not in its directory: {volumes}; skein compose up -d --move-home on the node moves it there"
        );
        CheckStatus::Ok.of("data", detail, "")
    };
    stacks.into_iter().map(describe).collect()
}

/// Only named volumes count. Updates routinely leave anonymous ones behind, and no command forgets a host path.
fn left_volumes(data: &[(&str, &NodeData)], absent: &[&str]) -> Vec<CheckResult> {
    let is_left = |node: &str, volume: &str| {
        let mut uses = data.iter().filter(|(other, one)| *other == node && one.source == volume);
        uses.all(|(_, one)| one.need() == DataNeed::LeftBehind)
    };
    let left = data.iter().filter(|(node, one)| one.kind() == DataKind::Volume && is_left(node, &one.source));
    // Replicas that share a volume leave it together.
    let owners = BTreeMap::from_iter(left.rev().map(|(node, one)| ((*node, &one.source), *one)));
    let describe = |((node, source), NodeData { owner, best_copy, .. }): ((&str, &String), &NodeData)| {
        let remove = format!("run skein volume rm {source} --node {node}");
        let keep = format!("keep it, and see skein volume backups {owner}");
        let is_current = |one: &NodeData| {
            one.source == *source && one.owner == *owner && one.need() != DataNeed::LeftBehind
        };
        let (detail, remedy) = match data.iter().find(|(_, one)| is_current(one)) {
            _ if *best_copy => {
                (format!("volume {source} on {node} may be the latest surviving data of {owner}"), keep)
            }
            // A later backup exists, but nothing has shown yet that it can be restored.
            Some((other, _)) if absent.contains(other) => {
                (format!("{node} has an earlier copy of volume {source}, whose node {other} is down"), keep)
            }
            Some((other, _)) => (
                format!("{node} has an unused copy of volume {source}, which {owner} now uses on {other}"),
                format!("once you no longer need that copy, {remove}"),
            ),
            None => (
                format!("{owner} has left volume {source} behind on {node}, and uses other storage"),
                format!("if the service needs that data, mount the volume again; otherwise {remove}"),
            ),
        };
        Warning.of("data", detail, remedy)
    };
    owners.into_iter().map(describe).collect()
}

/// `projects` has the project of each service. Replicas of the same services may have a copy on each node.
fn split_paths(data: &[(&str, &NodeData)], projects: &BTreeMap<&str, &str>) -> Vec<CheckResult> {
    let mut paths: BTreeMap<_, BTreeMap<&str, BTreeSet<&str>>> = BTreeMap::new();
    for (node, one) in data {
        let service = one.owner.rsplit_once('.').map_or("", |(service, _)| service);
        if one.kind() == DataKind::BindMount
            && matches!(one.need(), DataNeed::InUse | DataNeed::Stopped)
            && let Some(project) = projects.get(service)
        {
            paths
                .entry((*project, one.source.as_str()))
                .or_default()
                .entry(node)
                .or_default()
                .insert(service);
        }
    }
    let split = paths.into_iter().filter(|(_, users)| users.values().min() != users.values().max());
    split
        .map(|((_, path), users)| {
            let copies = users
                .into_iter()
                .map(|(node, services)| format!("{} on {node}", Vec::from_iter(services).join(", ")));
            let copies = Vec::from_iter(copies).join("; ");
            Warning.of(
                "data",
                format!("{path} is split, so its services see different files: {copies}"),
                "merge the directories on one node, and constrain the services to it; if the path is a network \
                 mount, list it in x-skein.data.shared",
            )
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use DataKind::{AnonymousVolume, BindMount, Volume};
    use DataNeed::{InUse, LeftBehind, Stopped};

    use super::*;

    fn data(kind: DataKind, source: &str, owner: &str, need: DataNeed) -> NodeData {
        NodeData {
            kind: kind.into(),
            source: source.to_owned(),
            owner: owner.to_owned(),
            need: need.into(),
            best_copy: false,
        }
    }

    #[test]
    fn a_named_volume_that_every_replica_has_left_is_reported() {
        let (left, used) = (data(Volume, "pg", "db.1", LeftBehind), data(Volume, "pg", "dump.1", Stopped));
        let anonymous = data(AnonymousVolume, "db.1.g1", "db.1", LeftBehind);
        let found = left_volumes(&[("n1", &left), ("n1", &anonymous), ("n2", &used)], &[]);
        let messages: Vec<_> = found.iter().map(|one| one.message.as_str()).collect();
        assert_eq!(messages, ["db.1 has left volume pg behind on n1, and uses other storage"]);
        assert!(left_volumes(&[("n1", &left), ("n1", &used)], &[]).is_empty());
    }

    #[test]
    fn the_original_of_a_moved_volume_is_reported_once_as_a_copy() {
        let [first, second] = ["web.1", "web.2"].map(|owner| data(Volume, "files", owner, LeftBehind));
        let moved = data(Volume, "files", "web.1", InUse);
        let found = left_volumes(&[("n1", &first), ("n1", &second), ("n2", &moved)], &[]);
        let messages: Vec<_> = found.iter().map(|one| one.message.as_str()).collect();
        assert_eq!(messages, ["n1 has an unused copy of volume files, which web.1 now uses on n2"]);
    }

    #[test]
    fn the_best_surviving_copy_is_not_offered_for_deletion() {
        let left = NodeData { best_copy: true, ..data(Volume, "pg", "db.1", LeftBehind) };
        let found = left_volumes(&[("n1", &left), ("n2", &data(Volume, "pg", "db.1", Stopped))], &[]);
        assert_eq!(found[0].message, "volume pg on n1 may be the latest surviving data of db.1");
        assert!(!found[0].to_string().contains("volume rm"));
        let [older, lost] = [LeftBehind, Stopped].map(|need| data(Volume, "pg", "db.1", need));
        assert!(
            !left_volumes(&[("n1", &older), ("n2", &lost)], &["n2"])[0].to_string().contains("volume rm")
        );
    }

    #[test]
    fn a_path_is_split_if_a_project_uses_it_with_different_services_on_two_nodes() {
        let projects = BTreeMap::from([("a_web", "a"), ("a_cron", "a"), ("b_web", "b")]);
        let web = data(BindMount, "/srv", "a_web.1", InUse);
        for (node, owner, need, is_split) in [
            ("n2", "a_cron.1", Stopped, true),
            ("n2", "a_cron.1", LeftBehind, false),
            ("n1", "a_cron.1", InUse, false),
            ("n2", "a_web.2", InUse, false),
            ("n2", "b_web.1", InUse, false),
            ("n2", "swarm_web.1", InUse, false),
        ] {
            let other = data(BindMount, "/srv", owner, need);
            let found = split_paths(&[("n1", &web), (node, &other)], &projects);
            assert_eq!(found.len(), usize::from(is_split), "{owner} on {node}, {need:?}");
        }
    }
}

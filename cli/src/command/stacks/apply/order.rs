//! Orders the services of a deployment so that those which share volumes start on one node.
//!
//! The masters place a service before they know the next one. The most restricted service of a group is therefore
//! created first, and each later one shares a volume with an earlier one. A service waits for a dependency that does
//! not exist yet, so creating new services last is safe.

use std::{cmp::Reverse, collections::BTreeSet};

use skein_common::service::ServiceSpec;

/// Returns the positions of `specs` in the order in which to apply them.
pub fn application_order(specs: &[&ServiceSpec], exists: impl Fn(&str) -> bool) -> Vec<usize> {
    let volumes = |index: usize| specs[index].local_volumes().map(|mount| mount.source.as_str());
    let mut seen = BTreeSet::new();
    let shared: BTreeSet<_> = (0..specs.len()).flat_map(volumes).filter(|name| !seen.insert(*name)).collect();
    let mounts = |index, names: &BTreeSet<_>| volumes(index).any(|name| names.contains(name));
    let (mut new, mut order): (Vec<_>, Vec<_>) =
        (0..specs.len()).partition(|index| mounts(*index, &shared) && !exists(&specs[*index].name));
    new.sort_by_key(|index| {
        Reverse((specs[*index].placement.constraints.len(), specs[*index].resources.reservation.memory_bytes))
    });
    let mut placed: BTreeSet<_> = order.iter().copied().flat_map(volumes).collect();
    while !new.is_empty() {
        let next = new.remove(new.iter().position(|index| mounts(*index, &placed)).unwrap_or(0));
        placed.extend(volumes(next));
        order.push(next);
    }
    order
}

#[cfg(test)]
mod tests {
    use skein_common::service::{ContainerSpec, Mount, MountKind, MountOptions};

    use super::*;

    #[test]
    fn each_new_service_follows_one_with_which_it_shares_a_volume() {
        let mut specs = ["a", "b", "ab", "c"].map(|name| {
            let mount = |volume: char| Mount {
                kind: MountKind::Volume,
                source: volume.to_string(),
                target: format!("/{volume}"),
                read_only: false,
                options: MountOptions::default(),
            };
            ServiceSpec::new(
                name,
                ContainerSpec { mounts: name.chars().map(mount).collect(), ..ContainerSpec::new("app") },
            )
        });
        assert_eq!(application_order(&specs.each_ref(), |_| false), [3, 0, 2, 1]);
        specs[1].placement.constraints.push("node.hostname == n2".parse().unwrap());
        assert_eq!(application_order(&specs.each_ref(), |_| false), [3, 1, 2, 0]);
        assert_eq!(application_order(&specs.each_ref(), |_| true), [0, 1, 2, 3]);
    }
}

//! Keeps a replica from becoming the second writer of its files on shared storage.
//!
//! Invariant: a node that is down may still reach the storage. Only its agent's report, the node's removal or the user's
//! `failover_after` ends the wait.

use skein_common::{
    Timestamp,
    instance::{Instance, Slot},
    node::{Liveness, Node},
};
use skein_master_state::state::{ClusterState, Service};

/// A node on which the replica's predecessor may still write.
pub(crate) struct LostWriter<'a> {
    node: &'a Node,
    /// When the replica starts anyway.
    pub(crate) until: Option<Timestamp>,
}

impl<'a> LostWriter<'a> {
    pub(crate) fn of(state: &'a ClusterState, service: &Service, slot: Slot, now: Timestamp) -> Option<Self> {
        let spec = &service.spec;
        // Local volumes leave their node only through a restore or a standby, which the user has asked for.
        spec.shared_writes().next().filter(|_| !spec.has_local_volumes())?;
        let is_placed = |one: &&Instance| one.node.is_some();
        let order = |one: &&Instance| one.created_revision;
        let last = if spec.replicas()? == 1 && spec.autoscale.as_ref().is_none_or(|policy| policy.max <= 1) {
            state.instances_of(service.id).map(AsRef::as_ref).filter(is_placed).max_by_key(order)?
        } else {
            // Replicas share their files, unless each has a directory such as `/nfs/db-{{.Task.Slot}}`.
            spec.shared_writes().find(|mount| mount.source.contains(".Task.Slot"))?;
            state.instances_in(service.id, slot).map(AsRef::as_ref).filter(is_placed).max_by_key(order)?
        };
        let node: &Node = state.node(last.occupies()?)?;
        let is_down = node.liveness == Liveness::Down;

        let until = spec.failover_after().filter(|_| is_down).map(|delay| node.liveness_at + delay);
        let waits = (is_down || last.lost)
            && until.is_none_or(|until| now < until)
            && !state.volumes().stale_copies(service, slot).contains(&node.id);
        waits.then_some(Self { node, until })
    }

    pub(crate) fn describe(&self) -> String {
        let name = &self.node.description.name;
        let end = match self.until {
            Some(until) => format!("; it starts elsewhere at {until}"),
            None if self.node.liveness == Liveness::Down => {
                format!("; if that machine is off, run skein node rm {name} --force")
            }
            None => String::new(),
        };
        format!("waiting for node {name}, where it may still write to its shared storage{end}")
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use skein_common::{
        instance::InstancePhase,
        node::Availability,
        service::{DataPolicy, Mount, MountKind, MountOptions, ServiceSpec},
    };
    use skein_master_state::{CommandKind, FeatureLevel};

    use super::*;
    use crate::testing::*;

    const MINUTE: Duration = Duration::from_secs(60);

    #[test]
    fn the_only_writer_of_shared_files_waits_for_its_node() {
        for (replicas, source, failover_after, waits) in [
            (1, "/nfs/db", None, [true, true]),
            (1, "/nfs/db", Some(MINUTE), [true, false]),
            (2, "/nfs/db-{{.Task.Slot}}", None, [true, true]),
            (2, "/nfs/media", None, [false, false]),
        ] {
            let data =
                DataPolicy { shared: ["/data".to_owned()].into(), failover_after, ..DataPolicy::default() };
            let (mut spec, target, options) =
                (replicated("db", replicas), "/data".to_owned(), MountOptions::default());
            let kind = MountKind::Bind;
            spec.container.mounts.push(Mount {
                kind,
                source: source.to_owned(),
                target,
                read_only: false,
                options,
            });
            let mut cluster = Cluster::new(3);
            cluster.accept(CommandKind::RaiseLevel { level: FeatureLevel::NEWEST });
            let db = cluster.create(ServiceSpec { data: Some(Box::new(data)), ..spec });
            cluster.settle();
            let node = cluster.live(db)[0].node.unwrap();
            cluster.judge(node, Liveness::Down);
            cluster.set_availability(node, Availability::Drained);
            for expected in waits {
                cluster.settle();
                let found = cluster.live(db).iter().any(|one| one.explanation.contains("shared storage"));
                assert_eq!(found, expected, "{source} {failover_after:?}");
                cluster.pass(MINUTE);
            }
            cluster.accept(CommandKind::DeleteNode { id: node, expected: None, force: true });
            cluster.settle();
            assert!(cluster.live(db).iter().all(|one| one.observed.progress.phase == InstancePhase::Ready));
        }
    }
}

//! Finds the obstacles to draining, removing or deleting a machine.

use skein_common::{
    InstanceId, NodeId,
    node::{Liveness, Node},
    pool::{PROVIDER_ID_LABEL, Pool, PoolActionKind, PoolNode},
    service::MOVABLE_LABEL,
};
use skein_master_state::state::{DataKind, DataNeed, NodeData};

use super::{
    Assessment, Blocker, Obstacle, Ruling,
    instance::{has_stopped_container, is_only_record_of_exit, stops_first, waiting_replacement},
};

const UNVERIFIED: &str = "it may have data or a master that the cluster has no record of";
const MAX_LISTED: usize = 10;

impl Assessment<'_> {
    /// What prevents the action on a node, most serious first.
    #[must_use]
    pub fn node_blockers(&self, node: &Node) -> Vec<Blocker> {
        let (state, mut found) = (self.state, Vec::new());
        let mut add = |obstacle, reason: &str| found.push(Blocker { obstacle, reason: reason.to_owned() });
        if state.is_master_machine(node) {
            add(Obstacle::Master, "it runs a master");
        }
        let data = self.blocking_data(node.id);
        if let Some(first) = data.first() {
            add(obstacle_of(first), &format!("it has {}", NodeData::list(&data, MAX_LISTED)));
        }
        if state.pool_record(node.id).is_some_and(|record| record.unverified) {
            add(Obstacle::Unverified, UNVERIFIED);
        }
        if node.liveness != Liveness::Down && state.occupancy(node.id).instances > 0 {
            add(Obstacle::Occupied, "it still has instances");
        }
        for instance in state.instances_on(node.id).filter(|instance| instance.is_live()) {
            if let Some(Blocker { obstacle, reason }) = self.hindrance(instance) {
                add(obstacle, &format!("{} cannot move: {reason}", state.instance_name(instance)));
            }
        }
        for instance in state.instances_on(node.id).filter(|instance| is_only_record_of_exit(state, instance))
        {
            let name = state.instance_name(instance);
            add(
                Obstacle::RunsOnce,
                &format!(
                    "{name} has exited, and would run again on another node; update or remove its service"
                ),
            );
        }
        for instance in state.instances_on(node.id).filter(|one| waiting_replacement(state, one).is_some()) {
            add(Obstacle::LostRun, &format!("{} must not run twice", state.instance_name(instance)));
        }
        for instance in state.instances_on(node.id).filter(|one| has_stopped_container(state, one)) {
            let reason = format!(
                "the stopped container of {} would lose its files; run skein compose rm, or add \
                 {MOVABLE_LABEL}=true to its deploy.labels",
                state.instance_name(instance)
            );
            add(Obstacle::StoppedContainer, &reason);
        }
        found.retain(|one| self.is_blocked_by(one.obstacle));
        found
    }

    /// What prevents the action on a pool's machine, which may not have joined.
    #[must_use]
    pub fn machine_blocker(&self, pool: &Pool, record: &PoolNode) -> Option<Blocker> {
        // The machine may have registered, or registered again, before its record was updated.
        let by_name = || {
            self.state
                .nodes()
                .find(|node| record.is_node(&node.description.name, node.label(PROVIDER_ID_LABEL)))
        };
        let node = record.node.and_then(|id| self.state.node(id)).or_else(by_name);
        node.and_then(|node| self.node_blockers(node).into_iter().next()).or_else(|| {
            (is_unverified(pool, record) && self.is_blocked_by(Obstacle::Unverified))
                .then(|| Blocker { obstacle: Obstacle::Unverified, reason: UNVERIFIED.to_owned() })
        })
    }

    /// The data that prevents the action, most urgent first.
    #[must_use]
    pub fn blocking_data(&self, node: NodeId) -> Vec<NodeData> {
        let mut data = self.state.volumes().data_on(node, self.now);
        data.retain(|one| self.is_blocked_by(obstacle_of(one)));
        data
    }

    /// One sentence for each instance that a drain stops before it starts the replacement. `moves` selects the
    /// instances that find another node.
    pub fn restarts(&self, node: NodeId, moves: impl Fn(InstanceId) -> bool) -> Vec<String> {
        let state = self.state;
        let restarted = state.instances_on(node).filter(|one| {
            one.is_live()
                && moves(one.id)
                && self.ruling(one) == Ruling::Restart
                && state.service(one.service).is_some_and(|own| stops_first(&own.spec))
        });
        restarted.map(|one| format!("{} restarts on another node", state.instance_name(one))).collect()
    }

    fn is_blocked_by(&self, obstacle: Obstacle) -> bool {
        obstacle.ruling(self.purpose) == Ruling::Block
    }
}

/// Whether the cluster lacks evidence of what is on the machine.
pub(crate) fn is_unverified(pool: &Pool, record: &PoolNode) -> bool {
    // Earlier versions recorded an adoption only in the history.
    let was = |kind| pool.history.iter().any(|past| past.kind == kind && past.node == record.name);
    record.unverified || record.node.is_none() && was(PoolActionKind::Adopted) && !was(PoolActionKind::Asked)
}

fn obstacle_of(data: &NodeData) -> Obstacle {
    if data.kind == DataKind::Image {
        Obstacle::LastImage
    } else if data.need == DataNeed::LeftBehind {
        Obstacle::StaleData
    } else {
        Obstacle::MachineData
    }
}

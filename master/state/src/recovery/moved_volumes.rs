//! Finds the replicas that are not running, and whose volumes have moved to another node since the backup.
//!
//! Invariant: a replica never starts unannounced on a copy that it, or a service that shares it, has left.

use std::collections::{BTreeMap, BTreeSet};

use skein_common::{
    ServiceId,
    instance::{DesiredState, Slot},
};

use super::{HeldInstance, RecoveryAction, RecoveryComparison, RecoveryDifference};
use crate::{state::ClusterState, storage::data_locations::VolumeMove};

type Replica = (ServiceId, Slot);

impl RecoveryComparison {
    pub(super) fn follow_moved_volumes(&mut self, state: &ClusterState, held: &[HeldInstance]) {
        let running: BTreeSet<_> =
            held.iter().filter(|one| one.runs()).filter_map(|one| replica_of(state, one)).collect();
        let latest = self.latest_users(state, held);
        let has_left = |(replica, user): &(&Replica, &&HeldInstance)| {
            state.volumes().pinned_node(replica.0, replica.1).is_some_and(|pinned| pinned != user.node)
        };
        let moved: Vec<_> = latest.iter().filter(has_left).map(|(replica, user)| (*replica, *user)).collect();
        for (replica @ (id, slot), from) in state.volumes().pins().filter(|_| !moved.is_empty()) {
            if running.contains(&replica) || state.volumes().stopped_for(id, slot).is_some() {
                continue;
            }
            let volumes = volumes_of(state, replica);
            let is_relevant = |(other, _): &&(Replica, &HeldInstance)| match latest.contains_key(&replica) {
                true => *other == replica,
                false => {
                    other.1 == slot
                        && state.volumes().pinned_node(other.0, slot) == Some(from)
                        && volumes_of(state, *other).iter().any(|name| volumes.contains(name))
                }
            };
            let relevant: Vec<_> = moved.iter().filter(is_relevant).collect();
            let Some((_, user)) = relevant.first().filter(|_| !volumes.is_empty()) else { continue };
            let there = relevant.iter().filter(|(_, other)| other.node == user.node);
            let there: Vec<_> = there.flat_map(|(other, _)| volumes_of(state, *other)).collect();
            let is_complete = volumes.iter().all(|name| there.contains(name));
            let (revision, time) = (state.revision(), state.time());
            let change = VolumeMove { replicas: vec![replica], volumes, from, to: user.node, revision, time };
            self.record_move(state, replica, user, change, is_complete);
        }
    }

    /// The last instance that has used each replica's volumes, if it is newer than the backup.
    fn latest_users<'a>(
        &self,
        state: &ClusterState,
        held: &'a [HeldInstance],
    ) -> BTreeMap<Replica, &'a HeldInstance> {
        let has_used = |one: &&HeldInstance| match one.runs() {
            true => self.adopt.iter().any(|adopted| adopted.id == one.id),
            false => {
                one.observed.exit_code.is_some()
                    && state.recovery().is_some_and(|open| one.observed.at > open.backup_created_at)
                    && one.assignment.as_ref().is_some_and(|own| own.desired != DesiredState::Remove)
            }
        };
        let is_new = |one: &&HeldInstance| state.instance(one.id).is_none_or(|known| known.node.is_none());
        let mut users: Vec<_> = held.iter().filter(is_new).filter(has_used).collect();
        users.sort_by_key(|one| (one.runs(), one.observed.at));
        users.into_iter().filter_map(|one| Some((replica_of(state, one)?, one))).collect()
    }

    fn record_move(
        &mut self,
        state: &ClusterState,
        (id, slot): Replica,
        user: &HeldInstance,
        change: VolumeMove,
        is_complete: bool,
    ) {
        let Some(name) = state.service(id).map(|service| state.slot_name(service, slot)) else { return };
        let (from, to) = (state.node_name(change.from), state.node_name(change.to));
        let is_start = |one: &RecoveryDifference| one.action == RecoveryAction::Start && one.name == name;
        if is_complete {
            for start in self.findings.iter_mut().filter(|one| is_start(one)) {
                start.node = change.to;
                start.reason = format!("{}; its volumes have moved from {from} since then", start.reason);
            }
            return self.moves.push(change);
        }
        self.findings.retain(|one| !is_start(one));
        self.findings.push(RecoveryDifference {
            action: RecoveryAction::Start,
            instance: Some(user.id),
            name,
            node: change.from,
            reason: format!(
                "it would use an outdated copy of a shared volume, which has moved to {to} since the backup: \
                 stop its service before you finish with --discard"
            ),
            needs_discard: true,
        });
    }
}

fn replica_of(state: &ClusterState, held: &HeldInstance) -> Option<Replica> {
    if let Some(known) = state.instance(held.id) {
        return Some((known.service, known.slot));
    }
    let assignment = held.assignment.as_ref().filter(|assignment| assignment.slot > 0)?;
    let service =
        state.service(assignment.service).or_else(|| state.service_by_name(&assignment.service_name))?;
    Some((service.id, Slot::Number(assignment.slot)))
}

fn volumes_of(state: &ClusterState, (id, slot): Replica) -> Vec<String> {
    let service = state.service(id).filter(|service| !service.deleting && service.owner.is_none());
    service.map(|service| state.volumes().volume_names(service, slot)).unwrap_or_default()
}

//! Simulates the leader's deletion of volumes that have expired, or that a removal names.
//!
//! Invariant: the state decides what is deleted, and the engine refuses a volume to which a container refers.

use skein_master_planner::volume_tasks::removal::replica_needing;
use skein_master_state::{
    CommandKind,
    storage::volume_tasks::{VolumeEffect, VolumeUpdate},
    workloads::lifecycle::{RemovalPhase, RemovalVerdict},
};

use crate::cluster::{ProposalOrigin, SimCluster};

impl SimCluster {
    pub(in crate::cluster) fn delete_due_volumes(&mut self) {
        let Some(master) = self.raft.leader else { return };
        self.delete_copies(master);
        let (state, epoch) = (self.raft.state.clone(), self.raft.epoch);
        let mut effects = Vec::new();
        for (id, volume) in state.volumes().expired_volumes(self.master_time(master)) {
            let node = self.nodes.iter().position(|node| node.id == id);
            effects.extend(node.and_then(|node| self.delete_volume(node, &volume)));
        }
        let mut verdicts = Vec::new();
        for (stack, removal) in state.removals().filter(|(_, one)| one.phase == RemovalPhase::Volumes) {
            for volume in &removal.volumes {
                for node in 0..self.nodes.len() {
                    if self.nodes[node].engine.disk.contains_key(volume) {
                        effects.extend(self.delete_volume(node, volume));
                    }
                }
            }
            let verdict =
                RemovalVerdict { stack: stack.clone(), revision: removal.revision, ..Default::default() };
            verdicts.push(CommandKind::ConcludeRemoval(verdict));
        }
        let update = VolumeUpdate { sequence: state.volume_tasks().sequence, task: None, effects };
        let record = (!update.effects.is_empty()).then_some(CommandKind::VolumeTask(update));
        for kind in record.into_iter().chain(verdicts) {
            self.propose_as("volumes", master, epoch, kind, ProposalOrigin::Unawaited);
        }
    }

    pub(super) fn delete_volume(&mut self, node: usize, volume: &str) -> Option<VolumeEffect> {
        let machine = &self.nodes[node];
        let mut directories = machine.engine.containers.keys().filter_map(|id| machine.engine.directory(id));
        let is_free = replica_needing(&self.raft.state, machine.id, volume).is_none()
            && directories.all(|one| one.name != volume);
        let id = (machine.is_connected() && is_free).then_some(machine.id)?;
        if self.nodes[node].engine.disk.remove(volume).is_some() {
            self.narrate(&format!("  the leader deletes {volume} on {}", self.nodes[node].name));
            self.count_event("VolumeDeleted");
            self.nodes[node].stored.remove(volume);
            self.check_volume_is_unused(node, volume);
        }
        Some(VolumeEffect::VolumeDeleted { node: id, volume: volume.to_owned() })
    }
}

//! Compares the forecast of `skein explain availability` with the containers that run after the machine's loss.

use std::collections::BTreeSet;

use skein_common::{InstanceId, ServiceId, instance::Slot};
use skein_master_planner::loss_forecast::{LossForecaster, ReplicaFate};

use crate::{cluster::SimCluster, coverage::Excuse, promise::Promise};

/// The time to elect a leader, to mark the node as down, and to start a container.
const REACTION: u64 = 90_000;
/// A replica that is said to wait is watched for this long, which is a multiple of the failover delay.
const OUTAGE: u64 = 240_000;

impl SimCluster {
    /// The cluster must have settled.
    pub(in crate::cluster) fn check_forecast(&mut self, number: usize) {
        let (lost, state) = (self.select_machine(number), self.raft.state.clone());
        let Some(node) = state.node(self.nodes[lost].id).filter(|_| !self.has_failed()) else { return };
        let voters: Vec<_> = self.master_health(0).into_iter().map(|master| master.host).collect();
        let stacks: BTreeSet<_> = state.services().map(|service| service.spec.stack()).collect();
        let forecast =
            |stack| LossForecaster::new(&state, stack, &voters, self.wall(0)).forecast(node).replicas;
        let fates: Vec<_> = stacks.into_iter().flat_map(forecast).collect();
        let before: Vec<_> = fates.iter().map(|(replica, _)| self.container_of(*replica)).collect();
        let (machines, lost_at) = (self.nodes.len(), self.now);

        self.narrate(&format!("{} loses power, as in a forecast", self.nodes[lost].name));
        let end = self.disturb(lost, OUTAGE / 1_000 + 1);
        self.power_off(lost, end);
        let (mut restarted_after, mut has_gap) = (vec![None; fates.len()], vec![false; fates.len()]);
        while self.now < lost_at + OUTAGE && !self.has_failed() {
            self.wait(1_000);
            for (index, (replica, _)) in fates.iter().enumerate() {
                has_gap[index] |= self.container_of(*replica).is_none();
                let is_new = self.container_of(*replica).is_some_and(|now| Some(now) != before[index]);
                restarted_after[index] = restarted_after[index].or(is_new.then_some(self.now - lost_at));
            }
        }
        for (index, ((service, slot), fate)) in fates.into_iter().enumerate() {
            self.coverage.check(Promise::ForecastsAreTrue);
            let now = self.container_of((service, slot));
            let (kind, is_true) = match (&fate, restarted_after[index]) {
                // A pool that shrinks may still move it, without a gap.
                (ReplicaFate::Stays, _) => ("Stays", !has_gap[index]),
                (ReplicaFate::Restarts { after, .. }, elapsed) => {
                    let after = after.as_secs() * 1_000;
                    ("Restarts", elapsed.is_some_and(|elapsed| (after..after + REACTION).contains(&elapsed)))
                }
                (ReplicaFate::Waits(_), elapsed) => ("Waits", elapsed.is_none()),
            };
            self.count_event(&format!("Forecast{kind}"));
            let is_on_new_machine = now.is_some_and(|(machine, _)| machine >= machines);
            let excuse = is_on_new_machine.then_some(Excuse::AddedMachine);
            if !is_true && !self.coverage.excuses(Promise::ForecastsAreTrue, excuse) {
                let name = state.service(service).map(|one| one.spec.name.as_str()).unwrap_or_default();
                let message = format!(
                    "{name}.{slot}: {fate:?} was predicted, but it restarted after {:?} ms, and runs on {:?}",
                    restarted_after[index],
                    now.map(|(machine, _)| &self.nodes[machine].name)
                );
                self.violate(Promise::ForecastsAreTrue, message);
            }
        }
    }

    /// The machine and the instance of the replica's running container.
    fn container_of(&self, (service, slot): (ServiceId, Slot)) -> Option<(usize, InstanceId)> {
        self.machines().find_map(|machine| {
            let mut processes = self.nodes[machine].engine.processes().map(|(_, process)| process);
            let own = processes.find(|process| {
                process.service == service
                    && match slot {
                        Slot::Number(number) => process.slot == number,
                        Slot::Node(node) => self.nodes[machine].id == node,
                    }
            });
            Some((machine, own?.instance))
        })
    }
}

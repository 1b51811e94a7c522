//! Checks that Skein gives up a rollout, a migration or a restore only after a failure that has really occurred.
//!
//! Invariant: the simulated user resumes, repeats or accepts only what has passed this check, so that this help cannot
//! hide a fault.

use std::sync::Arc;

use skein_common::{
    InstanceId, ServiceId,
    instance::{DesiredState, Instance, Slot},
    service::{Generation, JobPhase, rollout::RolloutPhase},
};
use skein_master_state::{
    ClusterState, Command, CommandKind, state::Service, storage::volume_backups::StopCause,
    workloads::command_runs::RunPurpose,
};

use crate::{
    cluster::{SimCluster, SimEvent, engine::storage_of, user::is_bad},
    coverage::Excuse,
    promise::Promise,
    story::FAILING_COMMAND,
};

/// How long a failure can affect a decision after its slot works again: a periodic list of the containers, the
/// monitoring time, and a few slow commits.
const AFTERMATH: u64 = 60_000;
const AGING_PERIOD: u64 = 5_000;

/// A failure that the model has caused.
#[derive(Debug)]
pub struct RecentFailure {
    /// The version that it counts against. That of a migration counts against the version that waits for it.
    version: (ServiceId, Generation),
    /// What must run again to end it. `None` for a pull.
    slot: Option<(ServiceId, Generation, Slot)>,
    /// The latest time at which it had not ended.
    open_at: u64,
}

impl SimCluster {
    /// Records that a container of the instance has crashed, failed a probe, or met an error of its engine.
    pub(in crate::cluster) fn record_failure(&mut self, instance: InstanceId) {
        let state = &self.raft.state;
        let Some(instance) = state.instance(instance) else { return };
        let step = state.service(instance.service).and_then(|run| match run.purpose? {
            RunPurpose::PreStart { generation, .. } => Some((run.owner?, generation)),
            RunPurpose::OneOff => None,
        });
        let version = step.unwrap_or((instance.service, instance.generation));
        self.record_failure_of(version, Some((instance.service, instance.generation, instance.slot)));
    }

    /// A container that does not stop holds up the version that replaces it.
    pub(in crate::cluster) fn record_failed_stop(&mut self, instance: InstanceId) {
        let service = self.raft.state.instance(instance).and_then(|one| self.raft.state.service(one.service));
        if let Some(version) = service.map(|service| (service.id, service.generation)) {
            self.record_failure_of(version, None);
        }
    }

    pub(in crate::cluster) fn record_failure_of(
        &mut self,
        version: (ServiceId, Generation),
        slot: Option<(ServiceId, Generation, Slot)>,
    ) {
        if self.failures.is_empty() {
            self.at(self.now + AGING_PERIOD, SimEvent::AgeFailures);
        }
        self.failures.retain(|known| (known.version, known.slot) != (version, slot));
        self.failures.push(RecentFailure { version, slot, open_at: self.now });
    }

    pub(in crate::cluster) fn age_failures(&mut self) {
        let mut failures = std::mem::take(&mut self.failures);
        for failure in
            failures.iter_mut().filter(|one| one.slot.is_some_and(|slot| self.is_still_failing(slot)))
        {
            failure.open_at = self.now;
        }
        failures.retain(|failure| self.is_within(failure.open_at, AFTERMATH));
        if !failures.is_empty() {
            self.at(self.now + AGING_PERIOD, SimEvent::AgeFailures);
        }
        self.failures = failures;
    }

    /// Whether the slot is wanted in this version, and has no container that an agent could report as running.
    fn is_still_failing(&self, (service, generation, slot): (ServiceId, Generation, Slot)) -> bool {
        let mut wanted = self.raft.state.instances_in(service, slot);
        wanted.any(|one| {
            let host = self.host_of(one).map(|host| &self.nodes[host]);
            let host = host.filter(|host| host.is_connected() && !host.engine.unavailable);
            one.generation == generation
                && one.desired == DesiredState::Run
                && !one.lost
                && !host
                    .is_some_and(|host| host.engine.running().any(|container| container.instance == one.id))
        })
    }

    pub(in crate::cluster) fn has_defect(&self, service: ServiceId, generation: Generation) -> bool {
        self.raft.state.spec(service, generation).is_some_and(|spec| {
            is_bad(&spec.container.image)
                || spec.container.command == [FAILING_COMMAND]
                || spec.pre_start.iter().any(|step| step.process.command == [FAILING_COMMAND])
        })
    }

    /// Whether the instance is pending until the user restores or accepts its data. A run uses that of its service.
    pub(in crate::cluster) fn awaits_data(&self, instance: &Instance) -> bool {
        let state = &self.raft.state;
        let owner = state.service(instance.service).and_then(|run| run.owner).unwrap_or(instance.service);
        instance.node.is_none()
            && state.volumes().stopped_for(owner, instance.slot).is_some_and(|cause| !cause.is_under_way())
    }

    /// Why this version of the service may have failed.
    pub(in crate::cluster) fn cause_of_failure(
        &self,
        service: ServiceId,
        generation: Generation,
    ) -> Option<Excuse> {
        if self.has_defect(service, generation) {
            Some(Excuse::Defect)
        } else if self.failures.iter().any(|failure| failure.version == (service, generation)) {
            Some(Excuse::ContainerFailed)
        } else if self.raft.state.instances_of(service).any(|one| self.awaits_data(one)) {
            Some(Excuse::GivenUp)
        } else {
            self.raft.state.instances_of(service).find_map(|one| self.cause_of_pending(one))
        }
    }

    pub(in crate::cluster) fn check_failures(&mut self, before: &ClusterState, command: &Command) {
        let after = &self.raft.state;
        let verdicts = if let CommandKind::Plan(plan) = &command.kind { &plan.rollouts[..] } else { &[] };
        let mut failures = Vec::new();
        for (old, new) in before.services().filter_map(|old| Some((old, after.service(old.id)?))) {
            let is_paused =
                |one: &Service| one.rollout.as_ref().is_some_and(|own| own.phase == RolloutPhase::Paused);
            let has_failed_step = |state: &ClusterState, one: &Service| {
                let run = state.step_run(one).and_then(|run| run.job.as_ref());
                run.is_some_and(|run| run.phase == JobPhase::Failed)
            };
            let is_given_up = is_paused(new) && !is_paused(old) || new.generation != old.generation;
            let is_verdict = verdicts.iter().any(|step| step.service == old.id);
            if is_verdict && is_given_up || has_failed_step(after, new) && !has_failed_step(before, old) {
                let reason = new.rollout.as_ref().map_or("", |rollout| &rollout.reason);
                let what = format!("generation {} of {} fails ({reason})", old.generation, old.spec.name);
                failures.push((what, self.cause_of_failure(old.id, old.generation)));
            }
            if new.is_blocked() && !old.is_blocked() && !has_lost_dependency(before, after, old) {
                failures.push((format!("{} is blocked by a dependency", old.spec.name), None));
            }
        }
        for (id, slot, cause) in after.volumes().stopped_slots().filter(|(.., cause)| !cause.is_under_way()) {
            let is_new = before.volumes().stopped_for(id, slot).is_none_or(StopCause::is_under_way);
            let Some(service) = after.service(id).filter(|_| is_new) else { continue };
            failures.push((
                format!("{}.{slot}: {cause}", service.spec.name),
                self.cause_of_data_loss(service, cause),
            ));
        }
        for (what, excuse) in failures {
            self.coverage.check(Promise::FailuresHaveCauses);
            if !self.coverage.excuses(Promise::FailuresHaveCauses, excuse) {
                self.violate(Promise::FailuresHaveCauses, format!("nothing has failed, but {what}"));
            }
        }
    }

    /// Why a replica may have to wait until the user restores or accepts its data.
    fn cause_of_data_loss(&self, service: &Service, cause: &StopCause) -> Option<Excuse> {
        let StopCause::Restore { backup, node: target, .. } = cause else { return None };
        if backup.is_empty() {
            let name = storage_of(&service.spec.name, &service.spec.container);
            let mut destroyed = self.nodes.iter().filter(|node| node.destroyed_at.is_some());
            let is_destroyed = destroyed.any(|node| name.is_some_and(|name| node.stored.contains(name)));
            // Only a user's `node rm --force` removes a node with data.
            let is_removed = self.raft.state.node(*target).is_none();
            return is_destroyed.then_some(Excuse::DiskDestroyed).or(is_removed.then_some(Excuse::Requested));
        }
        let target = self.nodes.iter().position(|node| node.id == *target)?;
        self.is_disturbed(target).then_some(Excuse::NodeOutage)
    }
}

/// Whether the commit has rolled back a dependency of the service.
fn has_lost_dependency(before: &ClusterState, after: &ClusterState, service: &Service) -> bool {
    service.spec.depends_on.iter().any(|dependency| {
        let generation = |one: &Arc<Service>| one.generation;
        let [old, new] =
            [before, after].map(|state| state.service_by_name(&dependency.service).map(generation));
        old != new
    })
}

#[cfg(test)]
mod tests {
    use skein_master_state::command::{Plan, RolloutStep, RolloutVerdict};

    use super::*;
    use crate::{
        SimSettings,
        cluster::{ProposalOrigin, user::UserCommand},
        story::{NodeAction, set_version},
    };

    #[test]
    fn an_outage_excuses_a_paused_rollout_only_if_it_kills_a_container_of_that_version() {
        for (hits_container, expected) in [(true, vec![]), (false, vec![Promise::FailuresHaveCauses])] {
            let mut cluster = SimCluster::new(1, SimSettings::of_story(2));
            cluster.wait(10_000);
            cluster.create_server("web", "plain:1", false);
            cluster.wait(30_000);
            let mut spec = cluster.user.expected["web"].clone();
            set_version(Arc::make_mut(&mut spec), 2);
            cluster.ask(UserCommand::Update(spec));
            let service = cluster.raft.state.service_by_name("web").unwrap().id;
            let generation = Generation(2);
            while !cluster.processes_of(service).any(|one| one.generation == generation) {
                cluster.step();
            }
            let is_host = |node: &usize| cluster.nodes[*node].engine.running().next().is_some();
            let node = cluster.machines().find(|node| is_host(node) == hits_container).unwrap();
            cluster.perform_on_node(node, NodeAction::PowerOff { seconds: 5 }).unwrap();
            let pause =
                RolloutStep { service, generation, verdict: RolloutVerdict::Pause, reason: String::new() };
            let plan = CommandKind::Plan(Plan { rollouts: vec![pause], ..Plan::default() });
            cluster.propose_as(
                "planner",
                cluster.raft.leader.unwrap(),
                cluster.raft.epoch,
                plan,
                ProposalOrigin::Unawaited,
            );
            cluster.wait(3_000);
            assert_eq!(cluster.coverage.checked(Promise::FailuresHaveCauses), 1);
            assert_eq!(Vec::from_iter(cluster.violations.into_keys()), expected);
        }
    }
}

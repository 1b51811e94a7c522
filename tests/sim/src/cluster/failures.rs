//! Checks that Skein gives up a rollout, a migration or a restore only after a failure that has really occurred.
//!
//! Invariant: the simulated user resumes, repeats or accepts only what has passed this check, so that this help cannot
//! hide a fault.

use std::{collections::BTreeSet, sync::Arc};

use skein_common::{
    InstanceId, ServiceId,
    service::{Generation, JobPhase, rollout::RolloutPhase},
};
use skein_master_state::{
    ClusterState, Command, CommandKind, command_runs::RunPurpose, state::Service, volume_backups::StopCause,
};

use super::{SimCluster, engine::storage_of, user::is_bad};
use crate::{coverage::Excuse, promise::Promise, story::FAILING_COMMAND};

/// The versions of which the model has made a container or a migration fail.
pub type FailedVersions = BTreeSet<(ServiceId, Generation)>;

impl SimCluster {
    /// Records that a container of the instance has crashed, failed a probe, or met an error of its engine.
    pub(super) fn record_failure(&mut self, instance: InstanceId) {
        let state = &self.raft.state;
        let Some(instance) = state.instance(instance) else { return };
        let step = state.service(instance.service).and_then(|run| match run.purpose? {
            RunPurpose::PreStart { generation, .. } => Some((run.owner?, generation)),
            RunPurpose::OneOff => None,
        });
        self.failed_versions.insert(step.unwrap_or((instance.service, instance.generation)));
    }

    /// Why this version of the service may have failed.
    pub(super) fn cause_of_failure(&self, service: ServiceId, generation: Generation) -> Option<Excuse> {
        let state = &self.raft.state;
        let has_defect = state.spec(service, generation).is_some_and(|spec| {
            is_bad(&spec.container.image)
                || spec.pre_start.iter().any(|step| step.process.command == [FAILING_COMMAND])
        });
        if has_defect {
            Some(Excuse::Defect)
        } else if self.failed_versions.contains(&(service, generation)) {
            Some(Excuse::ContainerFailed)
        } else {
            state.instances_of(service).any(|one| self.lacks_room(one)).then_some(Excuse::NoRoom)
        }
    }

    pub(super) fn check_failures(&mut self, before: &ClusterState, command: &Command) {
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
            if new.blocked_by.is_some()
                && old.blocked_by.is_none()
                && !has_lost_dependency(before, after, old)
            {
                failures.push((format!("{} is blocked by a dependency", old.spec.name), None));
            }
        }
        for (id, slot, cause) in after.stopped_slots().filter(|(.., cause)| !cause.is_under_way()) {
            let is_new = before.stopped_for(id, slot).is_none_or(StopCause::is_under_way);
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
            let name = storage_of(&service.spec.name, &service.spec.container)?;
            let mut destroyed = self.nodes.iter().filter(|node| node.destroyed_at.is_some());
            return destroyed.any(|node| node.stored.contains(name)).then_some(Excuse::DiskDestroyed);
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
                cluster.raft.term,
                plan,
                ProposalOrigin::Nobody,
            );
            cluster.wait(3_000);
            assert_eq!(cluster.coverage.checked(Promise::FailuresHaveCauses), 1);
            assert_eq!(Vec::from_iter(cluster.violations.into_keys()), expected);
        }
    }
}

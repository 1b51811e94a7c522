//! Simulates clients that deploy and roll back one stack concurrently, and checks what becomes of their deployments.
//!
//! Invariant: each client retries with the same request ID until it has a response, and knows nothing of the others.

use std::{collections::BTreeSet, sync::Arc};

use skein_common::service::{ServiceSpec, rollout::RolloutPhase};
use skein_master_planner::deployments::{failures, rollback};
use skein_master_state::{
    AppliedCommand, ClusterState, Command, CommandKind, Rejection,
    command::{Actor, Precondition, RequestKey},
    workloads::deployments::{DeployStack, Deployment, DeploymentInfo, DeploymentOutcome},
};

use crate::{
    cluster::{ProposalOrigin, SimCluster, SimEvent},
    coverage::Excuse,
    promise::Promise,
    story::{Release, STACK, STACK_HOST, VERSION},
};

#[derive(Debug)]
pub struct StackClient {
    /// `None` = a rollback.
    release: Option<Release>,
    is_waiting: bool,
}

impl SimCluster {
    /// Returns the version that the client deploys.
    pub(in crate::cluster) fn start_stack_client(&mut self, release: Option<Release>) -> usize {
        let version = self.stack_clients.len();
        self.stack_clients.push(StackClient { release, is_waiting: true });
        self.after(1, 20, SimEvent::StackClientTries { version });
        version
    }

    pub(in crate::cluster) fn stack_client_tries(&mut self, version: usize) {
        let StackClient { release, is_waiting: true } = self.stack_clients[version] else { return };
        self.after(1_000, 3_000, SimEvent::StackClientTries { version });
        let (Some(master), id_seed) = (self.raft.leader, self.dice.bits()) else { return };
        let mut deploy = match release {
            Some(release) => DeployStack {
                stack: STACK.to_owned(),
                services: release.specs(version as u64),
                prune: true,
                id_seed,
                info: DeploymentInfo { rollback_on_failure: release.rolls_back, ..DeploymentInfo::default() },
                ..DeployStack::default()
            },
            None => match rollback::command(&self.raft.state, STACK, None, id_seed) {
                Ok(rollback) => rollback,
                Err(_) => return self.stack_clients[version].is_waiting = false,
            },
        };
        let id = format!("stack-{version}");
        deploy.info.message.clone_from(&id);
        let command = Command {
            request: Some(RequestKey { id, fingerprint: 0 }),
            at: self.master_time(master),
            actor: Actor::Person("admin".to_owned()),
            kind: CommandKind::DeployStack(Arc::new(deploy)),
        };
        self.propose(master, self.raft.epoch, command, ProposalOrigin::StackClient { version });
    }

    pub(in crate::cluster) fn stack_client_answered(&mut self, version: usize, applied: &AppliedCommand) {
        // The response may be lost.
        self.stack_clients[version].is_waiting &= !self.calm && self.dice.percent(8);
        if self.lifecycle.has_requested_removal
            && matches!(
                applied.outcome,
                Err(Rejection::FailedPrecondition { precondition: Precondition::BeingDeleted, .. })
            )
        {
            return;
        }
        if let (Some(_), Err(rejection)) = (self.stack_clients[version].release, &applied.outcome) {
            self.fail(format!("version {version} of {STACK} is rejected: {rejection}"));
        }
    }

    /// Deploys a version that works, if the last one has failed or a stop has cut it short. Returns whether it had.
    pub(in crate::cluster) fn repair_stack(&mut self) -> bool {
        let latest = self.raft.state.deployments(STACK).last();
        let has_failed = latest.is_some_and(|latest| {
            matches!(latest.result.outcome, DeploymentOutcome::Failed | DeploymentOutcome::Superseded)
        });
        if has_failed && self.stack_clients.iter().all(|client| !client.is_waiting) {
            self.start_stack_client(Some(Release::default()));
        }
        has_failed
    }

    pub(in crate::cluster) fn unconverged_stack(&self) -> Option<String> {
        let waiting = self.stack_clients.iter().any(|client| client.is_waiting);
        let open = self.raft.state.deployments(STACK).iter().find(|one| one.is_in_progress());
        let open = open.map(|deployment| format!("{deployment} is in progress"));
        open.or_else(|| waiting.then(|| format!("a client of {STACK} waits for a response")))
    }

    pub(in crate::cluster) fn check_stack(&mut self, before: &ClusterState, command: &Command) {
        let moves_traffic = match &command.kind {
            CommandKind::Plan(plan) => !plan.handovers.is_empty(),
            kind => matches!(kind, CommandKind::DeployStack(_) | CommandKind::ConcludeDeployment(_)),
        };
        let after = &self.raft.state;
        let is_at_risk = moves_traffic && has_target(before, true);
        if is_at_risk {
            self.coverage.check(Promise::TrafficMovesWithoutGap);
        }
        let has_gap = is_at_risk && !has_target(after, false);
        let gap = has_gap.then(|| format!("{STACK_HOST} has lost its last target"));
        let is_new = |one: &&Arc<Deployment>| {
            before.deployment(STACK, one.number).is_none_or(|old| old.result.outcome != one.result.outcome)
        };
        let outcome =
            after.deployments(STACK).iter().filter(is_new).find_map(|one| self.false_outcome(before, one));
        for (promise, violation) in [
            (Promise::DeploymentsAreAtomic, self.mixed_versions()),
            (Promise::TrafficMovesWithoutGap, gap),
            (Promise::OutcomesAreTrue, outcome),
        ] {
            violation.into_iter().for_each(|message| self.violate(promise, message));
        }
    }

    fn release_of(&self, spec: &ServiceSpec) -> Option<(u64, Release)> {
        let version: usize = spec.container.environment.get(VERSION)?.parse().ok()?;
        Some((version as u64, self.stack_clients[version].release?))
    }

    fn mixed_versions(&self) -> Option<String> {
        let state = &self.raft.state;
        let mut requests = BTreeSet::new();
        let mut messages = state.deployments(STACK).iter().map(|one| &one.info.message);
        if let Some(repeated) = messages.find(|message| !requests.insert(*message)) {
            return Some(format!("two deployments have the message {repeated:?}"));
        }
        let describe = |spec: &Arc<ServiceSpec>| {
            (
                spec.name.clone(),
                spec.container.environment[VERSION].clone(),
                spec.replicas(),
                spec.routes.len(),
            )
        };
        let stored: BTreeSet<_> = state.services_of_stack(STACK).map(|one| describe(&one.spec)).collect();
        let (version, release) = self.release_of(&state.services_of_stack(STACK).next()?.spec)?;
        self.coverage.check(Promise::DeploymentsAreAtomic);
        let deployed: BTreeSet<_> = release.specs(version).iter().map(describe).collect();
        (stored != deployed).then(|| format!("{STACK} has {stored:?} instead of {deployed:?}"))
    }

    fn false_outcome(&self, before: &ClusterState, deployment: &Deployment) -> Option<String> {
        let (_, release) = self.release_of(&deployment.services.first()?.spec)?;
        let outcome = deployment.result.outcome;
        if outcome == DeploymentOutcome::InProgress {
            return None;
        }
        self.coverage.check(Promise::OutcomesAreTrue);
        let is_false = match outcome {
            DeploymentOutcome::Failed => !self
                .coverage
                .excuses(Promise::OutcomesAreTrue, self.cause_of_failed_deployment(before, deployment)),
            DeploymentOutcome::Superseded => {
                let is_latest = self.raft.state.deployment(STACK, deployment.number + 1).is_none();
                is_latest && self.lifecycle.last_stop < Some(deployment.revision)
            }
            _ => release.defect.is_some(),
        };
        is_false.then(|| format!("{deployment} of {release} has the result {:?}", deployment.result))
    }

    /// Each service that the result names needs a cause, unless it depends on one that has.
    pub(in crate::cluster) fn cause_of_failed_deployment(
        &self,
        before: &ClusterState,
        deployment: &Deployment,
    ) -> Option<Excuse> {
        let cause_of = |name: &str| {
            let service = before.service_by_name(name)?;
            let deployed = deployment.services.iter().find(|one| one.id == service.id);
            let is_deployed =
                deployed.is_none_or(|one| service.spec == one.spec || service.spec.is_restart_of(&one.spec));
            // `FailuresHaveCauses` has judged the pause.
            let is_paused = service.rollout.as_ref().is_some_and(|one| one.phase == RolloutPhase::Paused);
            deployed
                .and_then(|one| self.cause_of_failure(one.id, one.generation))
                .or_else(|| self.cause_of_failure(service.id, service.generation).filter(|_| is_deployed))
                .or(is_paused.then_some(Excuse::GivenUp))
                .or((!service.spec.depends_on.is_empty()).then_some(Excuse::Dependency))
        };
        let causes: Option<Vec<_>> =
            failures(&deployment.result).iter().map(|one| cause_of(&one.service)).collect();
        causes?.into_iter().filter(|cause| *cause != Excuse::Dependency).min()
    }
}

/// An instance of a version without the route is a target only by chance, if its port has the right number.
fn has_target(state: &ClusterState, needs_route: bool) -> bool {
    state.services().filter_map(|service| state.endpoints_of(service.id)).any(|service| {
        let route = service.routes.iter().find(|route| route.host == STACK_HOST);
        let ports =
            service.ports.iter().filter(|port| route.is_some_and(|to| to.port == port.container_port));
        let mut specs = ports
            .flat_map(|port| &port.endpoints)
            .filter_map(|one| state.spec_of(state.instance(one.instance)?));
        specs.any(|spec| !needs_route || !spec.routes.is_empty())
    })
}

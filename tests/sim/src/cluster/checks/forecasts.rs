//! Compares the forecast of `skein explain availability` with the containers that run after the machine's loss.

use std::{collections::BTreeSet, sync::Arc};

use skein_common::{
    InstanceId, ServiceId,
    instance::Slot,
    service::{ContainerSpec, Mount, MountKind, MountOptions, PullPolicy, ServiceSpec},
};
use skein_master_planner::{
    loss_forecast::{LossForecaster, ReplicaFate, WaitCause},
    start_checks::{StartNeeds, StartSurvey, UnmetNeeds},
};

use crate::{
    cluster::{
        SimCluster,
        engine::{CERTIFICATES, LOADED_IMAGE},
        user::UserCommand,
    },
    coverage::Excuse,
    promise::Promise,
    story::listen_on,
};

/// A service that needs a host path and a loaded image.
const DEMANDING: &str = "demanding";

/// The time to elect a leader, to mark the node as down, and to start a container.
const REACTION: u64 = 90_000;
/// A replica that is said to wait is watched for this long, which is a multiple of the failover delay.
const OUTAGE: u64 = 240_000;

impl SimCluster {
    pub(in crate::cluster) fn deploy_demanding_service(&mut self) {
        let mut spec = ServiceSpec::new(DEMANDING, ContainerSpec::new(LOADED_IMAGE));
        spec.container.pull = PullPolicy::Never;
        spec.container.mounts.push(Mount {
            kind: MountKind::Bind,
            source: CERTIFICATES.to_owned(),
            target: "/certs".to_owned(),
            read_only: true,
            options: MountOptions::default(),
        });
        listen_on(&mut spec, 80);
        self.ask_and_wait(UserCommand::Create(Arc::new(spec)));
    }

    /// Takes the path or the image of that service from one or all of the other machines, and returns its own.
    fn deprive_other_machines(&mut self, number: usize) -> Option<usize> {
        let service = self.raft.state.service_by_name(DEMANDING)?.id;
        let (own, _) = self.container_of((service, Slot::Number(1)))?;
        let need = if number % 4 < 2 { CERTIFICATES } else { LOADED_IMAGE };
        let others: Vec<_> = self.machines().filter(|machine| *machine != own).collect();
        for machine in others.into_iter().take(if number % 8 < 4 { usize::MAX } else { 1 }) {
            self.narrate(&format!("{} lacks {need}", self.nodes[machine].name));
            self.nodes[machine].engine.lacks.insert(need);
        }
        Some(own)
    }

    /// What the agents would respond to the leader's question.
    fn survey_starts(&self) -> StartSurvey {
        let (state, mut survey) = (&self.raft.state, StartSurvey::default());
        for machine in self.machines().map(|machine| &self.nodes[machine]) {
            let Some(node) = state.node(machine.id) else { continue };
            let mut missing = StartNeeds::of(state, state.services().map(AsRef::as_ref));
            missing.paths.retain(|path| machine.engine.lacks.contains(path.as_str()));
            missing.images.retain(|image| machine.engine.lacks.contains(image.as_str()));
            missing.ports.clear();
            survey.insert(state, node, UnmetNeeds { missing, ..UnmetNeeds::default() });
        }
        survey
    }

    /// The cluster must have settled.
    pub(in crate::cluster) fn check_forecast(&mut self, number: usize) {
        let lost = self.deprive_other_machines(number).unwrap_or_else(|| self.select_machine(number));
        let state = self.raft.state.clone();
        let Some(node) = state.node(self.nodes[lost].id).filter(|_| !self.has_failed()) else { return };
        let voters: Vec<_> = self.master_health(0).into_iter().map(|master| master.host).collect();
        let stacks: BTreeSet<_> = state.services().map(|service| service.spec.stack()).collect();
        let forecast = |stack| {
            LossForecaster::new(&state, stack, &voters, self.wall(0))
                .with_starts(self.survey_starts())
                .forecast(node)
                .replicas
        };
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
                (ReplicaFate::Waits(WaitCause::CannotStart(_)), elapsed) => {
                    ("CannotStart", elapsed.is_none())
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

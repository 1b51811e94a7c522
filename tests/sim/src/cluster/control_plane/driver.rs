//! Drives the leader's controllers in virtual time, and models their inputs and effects.
//!
//! See `skein-master-leader` for the controllers, which are those of the master.

use std::{cell::RefCell, collections::BTreeMap, ops::Deref, sync::Arc, time::Duration};

use skein_agent_core::EngineAction;
use skein_common::{
    NodeId, Timestamp,
    instance::Instance,
    metric::{load::LoadReport, usage::InstanceUsage},
};
use skein_master_autoscaler::Autoscaler;
use skein_master_leader::{
    controller::{LeaderTime, Runner, Signal},
    effect::{Effect, Event},
    epoch::LeaderEpoch,
    inputs::{Contacts, Inputs, Load, Locked},
    pools,
    report_queue::ReportQueue,
};
use skein_master_metrics::{alerting::RecordingSince, series::SeriesStore};
use skein_master_planner::{
    disruption::DeletionPermit,
    monitored::MonitoredInstance,
    node_conditions::NodeChecks,
    node_pools::{NodeFailures, NodeOperation, ProviderCall},
    orchestrator::PullKey,
};
use skein_master_state::{CommandKind, StateChange};

use crate::{
    cluster::{ProposalOrigin, SimCluster, SimEvent, SimLeader, checks::plans, leader::SimController, rules},
    rng::SimRng,
};

/// Timers fire late, as on a busy master, because frequent idle passes would slow every run.
fn shortest_pause(controller: &str) -> u64 {
    if controller == pools::NAME { 2_000 } else { 500 }
}

impl SimCluster {
    pub(in crate::cluster) fn leader_time(&self, master: usize) -> LeaderTime {
        LeaderTime { now: self.master_time(master), elapsed: Duration::from_millis(self.now) }
    }

    pub(in crate::cluster) fn start_controllers(
        &mut self,
        master: usize,
        epoch: LeaderEpoch,
        runners: Vec<Runner>,
    ) {
        for runner in runners {
            let Some(leader) = self.leader(master, epoch) else { return };
            let index = leader.controllers.len();
            leader.controllers.push(SimController { runner: runner.into(), in_flight: 0, due_at: None });
            self.update_controller(master, epoch, index, |_| {});
        }
    }

    /// `changes` matter only for [`Signal::Changes`].
    pub(in crate::cluster) fn signal(
        &mut self,
        master: usize,
        epoch: LeaderEpoch,
        signal: Signal,
        changes: Option<&[StateChange]>,
    ) {
        let Some(leader) = self.leader(master, epoch) else { return };
        let listens = |one: &SimController| one.runner.borrow().policy.signal == Some(signal);
        let Some(index) = leader.controllers.iter().position(listens) else { return };
        self.update_controller(master, epoch, index, |one| match signal {
            Signal::Changes => one.runner.get_mut().observe(changes),
            _ => one.runner.get_mut().wake(),
        });
    }

    /// Runs the passes that wait for a timer, which they then reset.
    pub(in crate::cluster) fn wake_controllers(&mut self, master: usize, epoch: LeaderEpoch) {
        for index in 0..self.leader(master, epoch).map_or(0, |leader| leader.controllers.len()) {
            self.update_controller(master, epoch, index, |one| {
                if one.due_at.is_some() {
                    one.runner.get_mut().wake();
                }
            });
        }
    }

    /// Changes a controller, and schedules its next pass.
    fn update_controller(
        &mut self,
        master: usize,
        epoch: LeaderEpoch,
        index: usize,
        change: impl FnOnce(&mut SimController),
    ) {
        let now = self.now;
        let Some(leader) = self.leader(master, epoch) else { return };
        let controller = &mut leader.controllers[index];
        change(controller);
        let runner = controller.runner.get_mut();
        let Some(next) = runner.next_pass().filter(|_| controller.in_flight == 0) else { return };
        let at = u64::try_from(next.as_millis()).unwrap_or(u64::MAX).max(now);
        let is_timer = at > now && next > runner.not_before();
        let at = if is_timer { at.max(now + shortest_pause(runner.policy.name)) } else { at };
        if controller.due_at.is_none_or(|known| at < known) {
            controller.due_at = Some(at);
            self.at(at, SimEvent::RunController { master, epoch, index });
        }
    }

    pub(in crate::cluster) fn run_controller(&mut self, master: usize, epoch: LeaderEpoch, index: usize) {
        let (time, now) = (self.leader_time(master), self.now);
        let leader = self.masters[master].leads.as_deref().filter(|leader| leader.epoch == epoch);
        let Some(leader) = leader.filter(|leader| leader.controllers[index].due_at == Some(now)) else {
            return;
        };
        let inputs = SimInputs { cluster: self, leader, now: time.now, dice: self.dice.clone().into() };
        let output = leader.controllers[index].runner.borrow_mut().pass(&leader.state, time, &inputs);
        let policy = leader.controllers[index].runner.borrow().policy;
        self.dice = inputs.dice.into_inner();
        // The commit times out, and the next pass may run before it. Duplicate steps of a pool would order machines.
        let may_time_out = self.settings.mixed && !self.calm && policy.name != pools::NAME;
        let times_out = may_time_out && !output.commands.is_empty() && self.dice.percent(4);
        if times_out {
            self.raft.stall(now + self.dice.range(1..600));
        }
        let in_flight = if times_out { 0 } else { output.commands.len() };
        for kind in output.commands {
            self.check_command(master, &kind);
            let origin =
                if times_out { ProposalOrigin::Unawaited } else { ProposalOrigin::Controller { index } };
            self.propose_as(policy.name, master, epoch, kind, origin);
        }
        for effect in output.effects {
            self.start_effect(master, epoch, index, effect);
        }
        self.update_controller(master, epoch, index, |one| {
            (one.due_at, one.in_flight) = (None, in_flight);
            one.runner.get_mut().finish(!times_out, Duration::ZERO, time.elapsed);
        });
    }

    pub(in crate::cluster) fn controller_committed(
        &mut self,
        master: usize,
        epoch: LeaderEpoch,
        index: usize,
    ) {
        self.update_controller(master, epoch, index, |one| one.in_flight -= 1);
    }

    /// Checks a decision against the state that it was made for.
    fn check_command(&mut self, master: usize, kind: &CommandKind) -> Option<()> {
        let (state, now) = (&self.masters[master].leads.as_ref()?.state, self.master_time(master));
        let violation = match kind {
            CommandKind::Plan(plan) => {
                // A new leader's clock may be behind the times in the state.
                let now = now.max(state.time());
                let baseless = plans::disruption(state, plan, now)
                    .or_else(|| rules::released_too_early(state, plan))
                    .or_else(|| rules::repeated_lost_run(state, plan))
                    .or_else(|| rules::premature_rollout_step(state, plan, now))
                    .or_else(|| crate::cluster::checks::pace::unmonitored_rollout(state, plan, now));
                self.interruptions.record_plan(state, plan);
                self.check_stops_have_reasons(master, plan);
                self.check_extra_replicas(master, plan);
                baseless
            }
            CommandKind::JudgeNodes { verdicts } => self.premature_down_verdicts(master, verdicts),
            _ => None,
        };
        self.fail(violation?);
        Some(())
    }

    fn start_effect(&mut self, master: usize, epoch: LeaderEpoch, index: usize, effect: Effect) {
        let longest = match &effect {
            Effect::PublishHeldNodes(nodes) => {
                self.leader(master, epoch)
                    .into_iter()
                    .for_each(|one| one.held = nodes.iter().copied().collect());
                return;
            }
            Effect::PublishAlerts(facts) if !facts.problems.is_empty() => {
                return self.fail(format!("a default rule cannot be evaluated: {:?}", facts.problems));
            }
            Effect::PublishAlerts(_) | Effect::PublishPools(_) => return,
            Effect::Pull(_) | Effect::AttachLogs(_) => 3_000,
            _ => 300,
        };
        self.after(1, longest, SimEvent::LeaderEffect { master, epoch, index, effect: Box::new(effect) });
    }

    pub(in crate::cluster) fn finish_effect(
        &mut self,
        master: usize,
        epoch: LeaderEpoch,
        index: usize,
        effect: Effect,
    ) {
        if self.leader(master, epoch).is_none() {
            return;
        }
        let events = match effect {
            Effect::Pull(key) => vec![Event::Pulled(key, self.pull_image(key))],
            Effect::AttachLogs(draft) => vec![Event::LogsAttached(Box::new(draft.verdict))],
            Effect::QueryMasters => vec![Event::MastersQueried(self.master_health(master))],
            Effect::List(provider, at) if self.now < self.outages.offline_until => {
                vec![Event::Listed(provider.pool, at, Err("the network is unreachable".to_owned()))]
            }
            Effect::List(provider, at) => {
                vec![Event::Listed(provider.pool, at, Ok(Box::new(self.listing(at))))]
            }
            Effect::Call(provider, calls) => {
                let called = calls.into_iter().filter_map(|call| self.call_provider(master, epoch, call));
                called.chain([Event::CallsFinished(provider.pool)]).collect()
            }
            Effect::MoveEntryPoint(call) => {
                let result = self.move_entry_point(master, epoch, &call);
                vec![Event::EntryPointMoved(call, result)]
            }
            Effect::Notify(notice) => vec![Event::Notified(notice, Ok(()))],
            Effect::PublishHeldNodes(_) | Effect::PublishPools(_) | Effect::PublishAlerts(_) => return,
        };
        self.update_controller(master, epoch, index, |one| {
            events.into_iter().for_each(|event| one.runner.get_mut().send(event));
        });
    }

    /// Makes three attempts, as the master does.
    fn pull_image(&mut self, key: PullKey) -> Option<Result<(), String>> {
        let image = self.raft.state.spec(key.service, key.generation)?.container.image.clone();
        let node = self.nodes.iter().position(|node| node.id == key.node && node.is_connected())?;
        let (action, now) = (EngineAction::Pull { image, spares_own: false }, self.node_time(node));
        let mut attempt = || self.nodes[node].engine.perform(&action, now, &mut self.dice);
        let result = attempt().or_else(|_| attempt()).or_else(|_| attempt());
        if result.is_err() && !key.is_prefetch {
            self.record_failure_of((key.service, key.generation), None);
        }
        Some(result.map(drop).map_err(|error| error.to_string()))
    }

    fn call_provider(&mut self, master: usize, epoch: LeaderEpoch, call: ProviderCall) -> Option<Event> {
        if call.verb == NodeOperation::Create {
            call.nodes.iter().for_each(|record| self.create_machine(record.name.clone()));
        } else {
            self.raft.leader.filter(|leader| *leader == master && self.raft.epoch == epoch)?;
            let permit =
                DeletionPermit::issue(&self.raft.state, call.pool, &call.nodes, self.master_time(master))?;
            ProviderCall::from(permit).nodes.iter().for_each(|record| self.delete_machine(&record.name));
        }
        Some(Event::Called(call, NodeFailures::new()))
    }
}

struct SimInputs<'a> {
    cluster: &'a SimCluster,
    leader: &'a SimLeader,
    now: Timestamp,
    dice: RefCell<SimRng>,
}

impl Inputs for SimInputs<'_> {
    fn random(&self) -> u64 {
        self.dice.borrow_mut().bits()
    }

    fn usage(&self, instance: &Instance) -> Option<InstanceUsage> {
        self.cluster.usage_of(self.leader, instance, self.now)
    }

    fn node_checks(&self) -> BTreeMap<NodeId, NodeChecks> {
        self.cluster.node_checks(self.leader)
    }

    fn can_back_up(&self) -> bool {
        self.cluster.user.has_default_backups
    }

    fn take_contacts(&self) -> Contacts {
        self.leader.contacts.take()
    }

    fn take_load(&self) -> Load {
        self.cluster.load(self.leader, self.now, &mut self.dice.borrow_mut())
    }

    fn take_traffic(&self) -> Vec<Arc<LoadReport>> {
        self.leader.traffic.take()
    }

    fn confirm(&self, instances: &[MonitoredInstance]) -> bool {
        instances.iter().all(|(one, at)| self.reports().confirms(&self.leader.state, one, *at))
    }

    fn reports(&self) -> Locked<'_, ReportQueue> {
        Box::new(self.leader.reports.borrow_mut())
    }

    fn autoscaler(&self) -> Locked<'_, Autoscaler> {
        Box::new(self.leader.autoscaler.borrow_mut())
    }

    fn recording(&self) -> Option<(Timestamp, RecordingSince)> {
        self.leader.metrics.recording
    }

    fn series(&self) -> Box<dyn Deref<Target = SeriesStore> + '_> {
        Box::new(&self.leader.metrics.store)
    }
}

//! Simulates the autoscaler: an external metric that rises and falls, refused requests, and the invariants of scaling.
//!
//! Invariant: the real autoscaler (`skein_master_autoscaler`) makes the decisions. Its memory belongs to the leader and
//! is lost with it.
//! Policies and forecasts are tested in `skein-master-autoscaler`. Metric sources are not simulated.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use skein_common::{
    Revision, ServiceId, Timestamp,
    instance::Instance,
    metric::load::{FrontLoad, InstanceLoad, LatencyHistogram, LoadReport, PortLoad, RequestCounts},
    service::{
        AutoscaleMetric, AutoscaleMode, AutoscalePolicy, ContainerSpec, ExternalTargetType, Protocol,
        ServiceMode, ServiceSpec,
    },
};
use skein_master_leader::{LeaderSettings, inputs::Load};
use skein_master_state::{AppliedCommand, ClusterState, Command, CommandKind, state::Service};

use super::{SimCluster, SimEvent, SimLeader, user::UserCommand};
use crate::{rng::SimRng, story::AUTOSCALED as NAME};

const QUEUE: &str = "queue";
const MIN: u32 = 1;
const MAX: u32 = 6;
/// Target value of the external metric for each instance.
const EACH: u64 = 10;
/// At this demand, the external metric is unavailable, so only the requests that a balancer refuses show it.
const UNMEASURED: u64 = 4 * EACH;
/// Time after which rates and windows no longer contain the previous demand.
const STEADY: u64 = 60_000;

/// What the checks know about autoscaling in addition to the cluster state.
#[derive(Debug, Default)]
pub struct AutoscaleModel {
    pub(super) demand: u64,
    changed: u64,
    /// The share of its usual CPU usage that every instance has shed.
    pub(super) shed_percent: u64,
    /// Versions of services from which a decision has been applied.
    drawn: BTreeSet<(ServiceId, Revision)>,
}

impl SimCluster {
    pub(super) fn draw_scaling_command(&mut self) -> Option<UserCommand> {
        if !self.settings.mixed || !self.dice.percent(8) {
            return None;
        }
        let name = NAME.to_owned();
        let Some(known) = self.user.expected.get(NAME).cloned() else {
            return Some(UserCommand::Create(Arc::new(autoscaled_service_spec())));
        };
        Some(match self.dice.range(0..100) {
            0..45 => {
                let mut spec = ServiceSpec::clone(&known);
                spec.container.command = vec![format!("v{}", self.user.answered)];
                UserCommand::Update(Arc::new(spec))
            }
            45..85 => {
                let replicas = u32::try_from(self.dice.range(0..u64::from(MAX) + 2)).unwrap_or(1);
                UserCommand::Scale { name, replicas }
            }
            _ => UserCommand::Delete { name },
        })
    }

    /// Changes the demand on the service, sometimes by a large amount.
    pub(super) fn change_demand(&mut self) {
        if self.calm {
            return;
        }
        let replicas = self.dice.range(0..u64::from(MAX) + 2);
        self.set_demand(replicas);
        self.after(2_000, 25_000, SimEvent::DemandChanges);
    }

    pub(super) const fn set_demand(&mut self, replicas: u64) {
        (self.scaling.demand, self.scaling.changed) = (replicas * EACH, self.now);
    }

    /// Sometimes the external metric cannot be read.
    pub(super) fn load(&self, leader: &SimLeader, now: Timestamp, dice: &mut SimRng) -> Load {
        let service = leader.state.service_by_name(NAME).filter(|_| self.calm || !dice.percent(15));
        let metric = service
            .filter(|_| self.scaling.demand != UNMEASURED)
            .map(|service| ((service.id, QUEUE.to_owned()), self.scaling.demand * 1000));
        let report =
            Arc::new(LoadReport { at: now, interval: LeaderSettings::AUTOSCALE_EVERY, ports: Vec::new() });
        let mut reports: Vec<_> =
            leader.sessions.keys().map(|node| (self.nodes[*node].id, report.clone())).collect();
        if let Some((_, first)) = reports.first_mut().filter(|_| self.scaling.demand == UNMEASURED) {
            Arc::make_mut(first).ports.extend(overloaded_port(&leader.state));
        }
        Load { reports, external: metric.into_iter().collect(), has_clock_jumped: false }
    }

    /// Checks that only the autoscaler and the user change the replica count, that each decision is applied once, and
    /// that it respects the limits.
    pub(super) fn scaling_violation(
        &mut self,
        before: &ClusterState,
        command: &Command,
        applied: &AppliedCommand,
    ) -> Option<String> {
        let (old, new) = (before.service_by_name(NAME)?, self.raft.state.service_by_name(NAME)?);
        let (was, is) = (replicas(old), replicas(new));
        if old.id != new.id || was == is {
            return None;
        }
        let text = |what: &str| Some(format!("{NAME} goes from {was} to {is} instances {what}"));
        match &command.kind {
            CommandKind::Autoscale { decisions } => {
                let mine = decisions.iter().find(|decision| decision.service == new.id)?;
                if mine.drawn_from != old.modified_revision || applied.outcome.is_err() {
                    return text("by a decision of another state");
                }
                if !(MIN..=MAX).contains(&is) {
                    return text("out of its bounds");
                }
                (!self.scaling.drawn.insert((new.id, mine.drawn_from))).then(|| text("once more"))?
            }
            CommandKind::ScaleService { .. } | CommandKind::UpdateService { .. } => None,
            other => text(&format!("by {other:?}")),
        }
    }

    /// Checks that the replica count matches the demand once the demand has been stable for a while.
    pub(super) fn unconverged_scaling(&self, now: Timestamp) -> Option<String> {
        let service = self.raft.state.service_by_name(NAME).filter(|service| !service.deleting)?;
        if service.is_autoscaling_suspended() {
            return None;
        }
        let wanted = u32::try_from(self.scaling.demand / EACH).unwrap_or(MAX).clamp(MIN, MAX);
        let is = replicas(service);
        let floor =
            service.autoscale.as_ref().and_then(|state| state.floor).filter(|floor| floor.until > now);
        // Unserved demand adds instances until it is served, or until one of them cannot start.
        let never_started = |one: &Arc<Instance>| one.is_live() && !one.history.iter().any(|step| step.ready);
        let is_blocked = self.raft.state.instances_of(service.id).any(never_started);
        let fits = if self.scaling.demand == UNMEASURED { is >= wanted || is_blocked } else { is == wanted };
        (!fits || floor.is_some() || self.now < self.scaling.changed + STEADY)
            .then(|| format!("{NAME} has {is} instances, {wanted} are asked for ({floor:?})"))
    }
}

/// Each serving instance answers [`EACH`] requests per second, and the rest is refused.
fn overloaded_port(state: &ClusterState) -> Option<PortLoad> {
    let (service, seconds) = (state.service_by_name(NAME)?.id, LeaderSettings::AUTOSCALE_EVERY.as_secs());
    let mut refused = UNMEASURED * seconds;
    let instances =
        Vec::from_iter(state.instances_of(service).filter(|one| state.is_serving(one)).map(|one| {
            let tries = refused.min(EACH * seconds);
            refused -= tries;
            let latencies = LatencyHistogram::from_counts([(0, tries)]);
            InstanceLoad::new(one.id, RequestCounts { tries, latencies, ..RequestCounts::default() })
        }));
    let front = FrontLoad { refused, ..FrontLoad::default() };
    Some(PortLoad { service, container_port: 80, protocol: Protocol::Tcp, published: None, front, instances })
}

fn replicas(service: &Service) -> u32 {
    service.spec.replicas().unwrap_or_default()
}

/// Compares two specs, ignoring what the masters set: the network mode, and the replicas of an autoscaled service.
pub fn is_same(kept: &ServiceSpec, asked: &ServiceSpec) -> bool {
    let mut asked = asked.clone();
    asked.networking.routed = kept.networking.routed;
    if asked.autoscale.is_some() {
        asked.mode = kept.mode;
    }
    *kept == asked
}

pub fn policy() -> AutoscalePolicy {
    let metric = AutoscaleMetric::External { name: QUEUE.to_owned(), spread: ExternalTargetType::Each };
    let mut policy = AutoscalePolicy { min: MIN, mode: AutoscaleMode::Reactive, ..AutoscalePolicy::new(MAX) };
    policy = policy.with(metric, EACH);
    (policy.up.window, policy.down.window) = (Duration::ZERO, Duration::from_secs(15));
    policy.warm_up = Duration::from_secs(5);
    policy
}

fn autoscaled_service_spec() -> ServiceSpec {
    // With this grace period, a new replica takes another slot than one that is still stopping.
    let container = ContainerSpec { stop_grace: Duration::from_secs(11), ..ContainerSpec::new("plain:1") };
    let mut spec = ServiceSpec::new(NAME, container);
    spec.mode = ServiceMode::Replicated { replicas: 2 };
    spec.resources.reservation.cpu_millis = 50;
    spec.autoscale = Some(Box::new(policy()));
    spec
}

//! Runs the leader's metrics and default alert rules, and compares the alerts with what the containers really do.
//!
//! Invariant: outages and health are read from the simulated engines, never from the status that the rules use.

use std::{collections::BTreeMap, time::Duration};

use skein_common::{
    ServiceId,
    alert::{Alert, NO_SEVERITY, SEVERITY},
    service::ServiceMode,
};
use skein_master_leader::controller::Signal;
use skein_master_metrics::{
    alerting::RecordingSince,
    catalogue::{self, ClusterFacts},
    series::RECORD_EVERY,
};
use skein_master_planner::disruption::relief_blockers;
use skein_master_state::state::Service;

use crate::{
    cluster::{
        SimCluster, SimEvent,
        engine::is_seed,
        machines::pool::is_precious,
        sizing::{OVERLOAD_PERCENT, memory_of},
        user::is_bad,
    },
    coverage::Excuse,
    promise::Promise,
};

const PERIOD: u64 = RECORD_EVERY.as_secs() * 1_000;
const OUTAGE_LIMIT: u64 = 10 * 60_000;
const OUTAGE_RULE: &str = "ServiceUnavailable";
/// The five minutes of that rule, and the first few crashes of a new version.
const RULE_DELAY: u64 = 6 * 60_000;
const HOUR: u64 = 60 * 60_000;

#[derive(Debug, Default)]
pub struct AlertModel {
    unavailable_since: BTreeMap<ServiceId, u64>,
}

impl SimCluster {
    pub(in crate::cluster) fn watch_alerts(&mut self) {
        self.at(self.now + PERIOD, SimEvent::EvaluateAlerts);
        self.record_metrics();
        self.check_outages();
    }

    fn record_metrics(&mut self) {
        let Some(master) = self.raft.leader else { return };
        let now = self.master_time(master);
        let Some(leader) = self.masters[master].leads.as_deref_mut() else { return };
        let (state, epoch, metrics) = (&leader.state, leader.epoch, &mut leader.metrics);
        metrics.counters.update_from_state(state);
        let facts = ClusterFacts {
            now,
            state,
            sessions: &leader.sessions.keys().map(|node| self.nodes[*node].id).collect(),
            held: &leader.held,
            relief_blockers: &relief_blockers(state, now).map(|(node, one)| (node, one.service)).collect(),
            tally: &metrics.counters,
            // The alerts about services must not depend on measurements.
            hosts: &BTreeMap::new(),
            usage: &BTreeMap::new(),
            load: &Default::default(),
            degraded: &BTreeMap::new(),
            planner: &Default::default(),
            series: Default::default(),
            alerts: &Default::default(),
            backups: Default::default(),
            clock_set: Duration::ZERO,
            certificate_expiry: &BTreeMap::new(),
        };
        metrics.store.record(now, catalogue::of_cluster(&facts, 0));
        let since = metrics.recording.map_or(RecordingSince { recording_since: now }, |(_, since)| since);
        metrics.recording = Some((now, since));
        self.signal(master, epoch, Signal::Recording, None);
    }

    /// The working and the desired containers of a service. One that is about to crash does not work.
    fn containers(&self, service: &Service) -> (usize, usize) {
        let working = self.processes_of(service.id).filter(|one| !is_bad(&one.container.image)).count();
        let desired = match service.spec.mode {
            _ if service.deleting || service.is_stopped() || is_seed(&service.spec.container) => 0,
            ServiceMode::Replicated { replicas } => replicas as usize,
            ServiceMode::Global => {
                self.machines().filter(|node| !self.user.has_drained(self.nodes[*node].id)).count()
            }
            ServiceMode::Job { .. } | ServiceMode::GlobalJob => 0,
        };
        (working, desired)
    }

    fn check_outages(&mut self) {
        let (before, state) = (std::mem::take(&mut self.alerts.unavailable_since), self.raft.state.clone());
        for service in state.services() {
            let (0, 1..) = self.containers(service) else { continue };
            let (since, name) = (before.get(&service.id).copied().unwrap_or(self.now), &service.spec.name);
            self.alerts.unavailable_since.insert(service.id, since);
            if self.now - since < OUTAGE_LIMIT {
                continue;
            }
            self.coverage.check(Promise::OutagesRaiseAlerts);
            let mut firing = state.alerts().firing().filter(|alert| alert.rule() == OUTAGE_RULE);
            if !firing.any(|alert| alert.labels.get("service") == Some(name))
                && !self.coverage.excuses(Promise::OutagesRaiseAlerts, self.cause_of_late_alert(service))
            {
                let message = format!(
                    "{name} has been unavailable for {} s without {OUTAGE_RULE}",
                    (self.now - since) / 1_000
                );
                self.violate(Promise::OutagesRaiseAlerts, message);
            }
        }
    }

    /// Rules need a leader, and a new version counts as working until it has failed.
    fn cause_of_late_alert(&self, service: &Service) -> Option<Excuse> {
        if self.now < self.outages.masters_out_at + OUTAGE_LIMIT {
            return Some(Excuse::MastersOut);
        }
        let first_tries = self.raft.state.instances_of(service.id).filter(|one| one.failures == 0);
        let mut starts = first_tries.filter_map(|one| self.interruptions.started.get(&one.id));
        starts.any(|at| self.is_within(*at, RULE_DELAY)).then_some(Excuse::NewContainer)
    }

    /// Every node works, and every service has its containers.
    fn is_healthy(&self) -> bool {
        let state = &self.raft.state;
        state.nodes().all(|known| self.nodes.iter().any(|node| node.id == known.id && node.is_connected()))
            && state.services().map(|one| self.containers(one)).all(|(working, desired)| working >= desired)
    }

    /// All containers may work although their node is overloaded. The alert must name one of them.
    fn real_overload(&self, alert: &Alert) -> Option<Excuse> {
        let node = self.nodes.iter().find(|node| alert.labels.get("node") == Some(&node.name))?;
        let used: u64 = node.engine.processes().map(|(_, one)| memory_of(one.service)).sum();
        let is_there =
            node.engine.processes().any(|(_, one)| alert.labels.get("service") == Some(&one.service_name));
        let is_overloaded = used > self.settings.capacity.percent(OVERLOAD_PERCENT).memory_bytes;
        (alert.rule() == "NodeReliefBlocked" && is_there && is_overloaded).then_some(Excuse::Overload)
    }

    /// A pool keeps a machine that only the user may delete, and reports that.
    fn kept_machine(&self, alert: &Alert) -> Option<Excuse> {
        let mut machines = self.pool_machines().into_iter().map(|node| &self.nodes[node]);
        match alert.rule() {
            "PoolDrainBlocked" => {
                machines.any(|one| one.is_outdated && is_precious(one)).then_some(Excuse::PreciousMachine)
            }
            "PoolMachinesUnverified" => machines.any(|one| one.was_delisted).then_some(Excuse::Unlisted),
            _ => None,
        }
    }

    pub(in crate::cluster) fn check_quiet_hour(&mut self) {
        for _ in 0..HOUR / PERIOD {
            if !self.is_healthy() {
                return;
            }
            self.wait(PERIOD);
        }
        self.coverage.check(Promise::HealthyClustersAreQuiet);
        let firing = self.raft.state.alerts().firing().filter(|alert| {
            !self.coverage.excuses(
                Promise::HealthyClustersAreQuiet,
                self.real_overload(alert).or_else(|| self.kept_machine(alert)),
            )
        });
        let firing = firing.map(|alert| &alert.labels);
        // The heartbeat always fires.
        let firing: Vec<_> =
            firing.filter(|labels| labels.get(SEVERITY).is_none_or(|one| one != NO_SEVERITY)).collect();
        if !firing.is_empty() {
            self.violate(
                Promise::HealthyClustersAreQuiet,
                format!("after a healthy hour, these alerts fire: {firing:?}"),
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use skein_common::alert::{AlertConfig, AlertRule};
    use skein_master_state::{Command, CommandKind, command::Actor};

    use super::*;
    use crate::{
        SimSettings,
        cluster::{ProposalOrigin, user::UserCommand},
        story::LastingOutage,
    };

    fn cluster_with(config: AlertConfig) -> SimCluster {
        let mut cluster = SimCluster::new(1, SimSettings::of_story(1));
        cluster.wait(10_000);
        cluster.ask(UserCommand::ConfigureCluster);
        cluster.await_user();
        let master = cluster.raft.leader.unwrap();
        let kind = CommandKind::ConfigureAlerts { expected: None, config: config.into() };
        let command = Command { at: cluster.master_time(master), ..Command::by(Actor::User, kind) };
        cluster.propose(master, cluster.raft.epoch, command, ProposalOrigin::Unawaited);
        cluster.wait(10_000);
        cluster.watch_alerts();
        cluster
    }

    fn broken(cluster: SimCluster) -> Vec<Promise> {
        cluster.violations.into_keys().collect()
    }

    #[test]
    fn an_outage_breaks_the_promise_only_if_its_rule_is_disabled() {
        let outages =
            |is_global| [LastingOutage::CrashLoop { is_global }, LastingOutage::CleanExit { is_global }];
        for outage in [false, true].into_iter().flat_map(outages) {
            for (disabled, expected) in
                [(vec![], vec![]), (vec![OUTAGE_RULE.to_owned()], vec![Promise::OutagesRaiseAlerts])]
            {
                let mut cluster = cluster_with(AlertConfig { disabled, ..AlertConfig::default() });
                cluster.leave(outage).unwrap();
                cluster.wait(2 * OUTAGE_LIMIT);
                assert_eq!(broken(cluster), expected, "{outage:?}");
            }
        }
    }

    #[test]
    fn a_global_service_is_unavailable_when_its_only_machine_is_off() {
        let mut cluster = cluster_with(AlertConfig::default());
        cluster.create_server("proxy", "plain:1", true);
        cluster.wait(30_000);
        cluster.leave(LastingOutage::PowerOff { machine: 0, seconds: 1_000 }).unwrap();
        cluster.wait(900_000);
        assert!(cluster.coverage.checked(Promise::OutagesRaiseAlerts) > 0);
        assert_eq!(broken(cluster), []);
    }

    #[test]
    fn an_alert_that_never_resolves_breaks_the_quiet_hour() {
        let (name, expr) = ("Always".to_owned(), "vector(1)".to_owned());
        let rules = vec![AlertRule { name, expr, ..AlertRule::default() }];
        let mut cluster = cluster_with(AlertConfig { rules, ..AlertConfig::default() });
        cluster.check_quiet_hour();
        assert_eq!(broken(cluster), [Promise::HealthyClustersAreQuiet]);
    }
}

//! A cluster whose default rules are evaluated on the metrics that the catalogue computes for it.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use skein_common::{
    ClusterId, NodeId, PoolId, ServiceId, Timestamp,
    alert::{AlertConfig, AlertPhase},
    instance::{InstancePhase, ReportedStatus},
    metric::{
        SeriesSelector,
        usage::{HostUsage, InstanceUsage},
    },
    pool::Pool,
    service::{
        AutoscaleMetric, AutoscalePolicy, ConcurrencyPolicy, RestartCondition, STACK_LABEL, Schedule,
        ServiceMode,
    },
};
use skein_master_planner::testing::{self, Cluster, GIB, Planning as _};
use skein_master_state::{CommandKind, FeatureLevel, alerts::AlertPass, command::AgentInstanceReport};

use crate::{
    alerting::{AlertFacts, RecordingSince, RuleSet, evaluate_rules},
    catalogue::{self, BackupFacts, ClusterFacts, MasterFacts, MemberFacts, StoreFacts},
    instance_counters::InstanceCounters,
    series::{RECORD_EVERY, Sample, SeriesStore},
};

/// The inputs of the metrics.
#[derive(Clone, Default)]
pub struct World {
    pub cluster: Cluster,
    pub master: MasterFacts,
    pub host: HostUsage,
    pub oom_kills: u64,
    pub held: BTreeSet<NodeId>,
    pub degraded: BTreeMap<NodeId, String>,
    pub alerts: AlertFacts,
    pub backups: BackupFacts,
    pub series: StoreFacts,
    pub clock_set: Duration,
    /// Replaces or adds series whose causes are tested in `catalogue/tests.rs`.
    forced: BTreeMap<&'static str, f64>,
}

impl World {
    /// Three masters, three nodes, a pool, and the services `web`, `agent` (global) and `billing` (scheduled).
    pub fn healthy() -> Self {
        let mut cluster = Cluster::new(3);
        let (id, level) = (ClusterId::from_random(1), FeatureLevel::NEWEST);
        cluster.accept(CommandKind::FormCluster { id, level, routed: false });
        cluster.accept(CommandKind::CreatePool {
            id: PoolId::from_random(1),
            spec: testing::pool("burst", 0, 3).into(),
        });
        let mut web = testing::reserving(testing::replicated("web", 4), 100, 0);
        web.autoscale = Some(Box::new(AutoscalePolicy::new(6).with(AutoscaleMetric::Cpu, 80_000)));
        let (mut agent, mut job) = (testing::global("agent"), testing::spec("billing"));
        (agent.restart.condition, job.restart.condition) = (RestartCondition::None, RestartCondition::None);
        (job.mode, job.job.backoff_limit) = (ServiceMode::Job { completions: 1, parallelism: 0 }, 0);
        job.schedule = Some(Schedule {
            concurrency: ConcurrencyPolicy::Forbid,
            keep_completed: 0,
            keep_failed: 0,
            ..Schedule::new("*/5 * * * *")
        });
        for mut spec in [web, agent, job] {
            spec.labels.insert(STACK_LABEL.to_owned(), "shop".to_owned());
            cluster.create(spec);
        }
        cluster.settle();
        let member = |name: &str| MemberFacts {
            name: name.to_owned(),
            is_voter: true,
            is_up: true,
            ..Default::default()
        };
        let master = MasterFacts {
            name: "m1".to_owned(),
            is_leader: true,
            members: ["m1", "m2", "m3"].map(member).into(),
            disk_free_bytes: Some(GIB),
            ..MasterFacts::default()
        };
        let (disk_bytes, disk_total_bytes) = (60 * GIB, 100 * GIB);
        let host =
            HostUsage { disk_bytes, disk_total_bytes, memory_total_bytes: GIB, ..HostUsage::default() };
        Self { cluster, master, host, ..Self::default() }
    }

    pub fn service(&self, name: &str) -> ServiceId {
        self.cluster.state.service_by_name(name).unwrap().id
    }

    pub fn force(&mut self, series: &'static str, value: f64) {
        self.forced.insert(series, value);
    }

    pub fn change_pool(&mut self, change: impl FnOnce(&mut Pool)) {
        self.cluster.change_pool(PoolId::from_random(1), change);
    }

    /// Restarts this many containers of `web`.
    pub fn restart(&mut self, count: usize, is_interrupted: bool) {
        let reports = self.cluster.live(self.service("web")).into_iter().take(count).map(|one| {
            let mut observed = one.observed.clone();
            observed.progress.attempt += 1;
            observed.restarts.interrupted += u32::from(is_interrupted);
            observed.restarts.total += u32::from(!is_interrupted);
            AgentInstanceReport {
                node: one.node.unwrap(),
                instance: one.id,
                news: ReportedStatus::Observed(observed),
            }
        });
        self.cluster.accept(CommandKind::Observe { reports: reports.collect() });
    }

    /// Lets the active run of `billing` exit, if there is one.
    pub fn finish_run(&mut self, code: i64) {
        let runs = self.cluster.state.active_runs(self.service("billing"));
        let instances: Vec<_> = runs.flat_map(|run| self.cluster.live(run.id)).collect();
        let phase = if code == 0 { InstancePhase::Stopped } else { InstancePhase::Failed };
        for instance in instances {
            self.cluster.report_exit(instance.id, phase, Some(code), "");
        }
    }

    fn samples(&self, tally: &InstanceCounters) -> Vec<Sample> {
        let (state, now) = (&self.cluster.state, self.cluster.now);
        let usage = |id| InstanceUsage { oom_kills: Some(self.oom_kills), ..InstanceUsage::idle(id, now) };
        let facts = ClusterFacts {
            relief_blockers: &BTreeMap::new(),
            now,
            state,
            tally,
            hosts: &state.nodes().map(|node| (node.id, self.host)).collect(),
            usage: &state.instances().map(|one| (one.id, usage(one.id))).collect(),
            load: &Default::default(),
            sessions: &state.nodes().map(|node| node.id).collect(),
            held: &self.held,
            degraded: &self.degraded,
            planner: &Default::default(),
            series: self.series,
            alerts: &self.alerts,
            backups: self.backups,
            clock_set: self.clock_set,
            certificate_expiry: &BTreeMap::new(),
        };
        let mut samples = catalogue::of_cluster(&facts, usize::MAX);
        samples.extend(catalogue::of_master(&self.master));
        for (series, value) in &self.forced {
            let selector: SeriesSelector = series.parse().unwrap();
            samples.retain(|sample| !selector.selects(sample.name, &sample.labels));
            let labels = selector.matchers.iter().map(|one| (one.label(), one.value())).collect();
            samples.push(Sample {
                name: catalogue::find(&selector.name).unwrap().name,
                labels,
                value: *value,
            });
        }
        samples
    }
}

/// The leader of a [`World`]. It stores the alerts separately, so that a test can replace the world.
pub struct Monitor {
    pub world: World,
    pub rules: RuleSet,
    alerts: Cluster,
    store: SeriesStore,
    tally: InstanceCounters,
    recording_since: Timestamp,
}

impl Monitor {
    pub fn new() -> Self {
        let (world, mut rules) = (World::healthy(), RuleSet::of(&AlertConfig::default()));
        rules.rules.retain(|rule| rule.spec.name != "Heartbeat");
        let (store, tally, recording_since) =
            (SeriesStore::default(), InstanceCounters::default(), world.cluster.now);
        Self { world, rules, alerts: Cluster::new(0), store, tally, recording_since }
    }

    pub fn fail_over(&mut self) {
        (self.store, self.tally) = Default::default();
        self.recording_since = self.alerts.now;
        self.world.master.name = "m2".to_owned();
        self.world.master.recent_elections += 1;
    }

    /// Advances to the next recording. Returns the rules that then have a pending or firing alert.
    pub fn pass(&mut self) -> BTreeMap<String, AlertPhase> {
        self.alerts.pass(RECORD_EVERY);
        let now = self.alerts.now;
        self.world.cluster.now = now;
        self.world.cluster.settle();
        self.tally.update_from_state(&self.world.cluster.state);
        let is_needed = |sample: &Sample| !sample.name.starts_with("kube_pod");
        self.store.record(now, self.world.samples(&self.tally).into_iter().filter(is_needed));
        let since = RecordingSince { recording_since: self.recording_since };
        let result = evaluate_rules(self.alerts.state.alerts(), &self.rules, &self.store, now, since);
        assert_eq!(result.problems, []);
        self.alerts.accept(CommandKind::Alerts(AlertPass { steps: result.steps, ..AlertPass::default() }));
        let active = self.alerts.state.alerts().alerts().filter(|alert| alert.phase != AlertPhase::Resolved);
        active.map(|alert| (alert.rule().to_owned(), alert.phase)).collect()
    }
}

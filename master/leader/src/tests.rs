//! Checks what follows a command or an effect that has failed. The simulator covers the controllers as a whole.

use std::{cell::RefCell, time::Duration};

use skein_common::{
    PoolId, Timestamp,
    alert::{AlertConfig, AlertReceiverSpec, AlertRouteSpec, AlertRule, ReceiverKind},
    instance::{Instance, ReportedStatus},
    metric::usage::InstanceUsage,
    node::maintenance::{MachineStatus, RebootOptions, RebootStep},
};
use skein_master_metrics::alerting::RecordingSince;
use skein_master_planner::{reboots::MasterHealth, testing::*};
use skein_master_state::{
    CommandKind, FeatureLevel, command::AgentInstanceReport, maintenance::MaintenanceCommand,
};

use crate::{
    alerts,
    controller::{LeaderTime, Runner},
    effect::{Effect, Event},
    inputs::{Inputs, Locked},
    observer, planner, pools, reboots,
    report_queue::ReportQueue,
};

#[derive(Default)]
struct TestInputs(RefCell<ReportQueue>);

impl Inputs for TestInputs {
    fn random(&self) -> u64 {
        7
    }

    fn usage(&self, _: &Instance) -> Option<InstanceUsage> {
        None
    }

    fn recording(&self) -> Option<(Timestamp, RecordingSince)> {
        Some((EPOCH, RecordingSince { recording_since: Timestamp::default() }))
    }

    fn reports(&self) -> Locked<'_, ReportQueue> {
        Box::new(self.0.borrow_mut())
    }
}

/// Runs the next pass without applying its commands. Returns its time in milliseconds.
fn pass(
    runner: &mut Runner,
    cluster: &Cluster,
    queue: &TestInputs,
    is_committed: bool,
) -> (u128, Vec<CommandKind>) {
    let elapsed = runner.next_pass().unwrap();
    let output = runner.pass(&cluster.state, LeaderTime { now: cluster.now, elapsed }, queue);
    runner.finish(is_committed, Duration::ZERO, elapsed);
    (elapsed.as_millis(), output.commands)
}

#[test]
fn a_failed_plan_is_followed_by_a_full_pass() {
    let (mut cluster, queue) = (Cluster::new(1), TestInputs::default());
    cluster.create(spec("web"));
    let mut runner = planner::runner(Duration::from_secs(30), |normal, _| normal);
    let passes = [false, true, true].map(|is_committed| pass(&mut runner, &cluster, &queue, is_committed));
    assert_eq!(passes.map(|(at, commands)| (at, commands.len())), [(0, 1), (200, 1), (30_200, 1)]);
}

#[test]
fn reports_are_retried_until_they_are_committed() {
    let (mut cluster, queue, mut runner) = (Cluster::new(1), TestInputs::default(), observer::runner());
    let web = cluster.create(spec("web"));
    cluster.settle();
    let (node, instance) = (cluster.node("n1"), cluster.live(web)[0].id);
    let report = AgentInstanceReport { node, instance, news: ReportedStatus::Gone };
    queue.reports().push(&cluster.state, report.clone());
    let observe = vec![CommandKind::Observe { reports: vec![report] }];
    let passes =
        [false, true, true, true].map(|is_committed| pass(&mut runner, &cluster, &queue, is_committed));
    assert_eq!(passes, [(0, observe.clone()), (100, observe), (100, vec![]), (100, vec![])]);
    assert_eq!(runner.next_pass(), None);
}

/// Runs and applies all passes until `end`. `respond` receives each effect with its time in milliseconds.
fn drive(
    runner: &mut Runner,
    cluster: &mut Cluster,
    (commits_from, end): (u128, u128),
    mut respond: impl FnMut(u128, Effect) -> Option<Event>,
) {
    let start = cluster.now;
    while let Some(elapsed) = runner.next_pass().filter(|at| at.as_millis() < end) {
        cluster.now = cluster.now.max(start + elapsed);
        let output =
            runner.pass(&cluster.state, LeaderTime { now: cluster.now, elapsed }, &TestInputs::default());
        let is_committed = output.commands.is_empty() || elapsed.as_millis() >= commits_from;
        output.commands.into_iter().filter(|_| is_committed).for_each(|kind| _ = cluster.accept(kind));
        runner.finish(is_committed, Duration::ZERO, elapsed);
        let events = output.effects.into_iter().filter_map(|effect| respond(elapsed.as_millis(), effect));
        events.for_each(|event| runner.send(event));
    }
}

#[test]
fn a_notification_waits_for_its_log_entry_and_is_retried_until_it_is_delivered() {
    let (mut cluster, name, mut runner) = (Cluster::new(1), "hook".to_owned(), alerts::runner());
    let kind =
        ReceiverKind::Webhook { format: None, url: "http://hook/".to_owned(), headers: Default::default() };
    let config = AlertConfig {
        disabled: vec!["*".to_owned()],
        rules: vec![AlertRule {
            name: "Always".to_owned(),
            expr: "vector(1)".to_owned(),
            ..AlertRule::default()
        }],
        route: AlertRouteSpec {
            receiver: name.clone(),
            group_wait: Some(Duration::ZERO),
            ..Default::default()
        },
        receivers: vec![AlertReceiverSpec { name, kind, send_resolved: true, timeout: None }],
        ..AlertConfig::default()
    };
    cluster.accept(CommandKind::ConfigureAlerts { expected: None, config: config.into() });
    let (_, firing) = pass(&mut runner, &cluster, &TestInputs::default(), true);
    firing.into_iter().for_each(|kind| _ = cluster.accept(kind));
    let mut attempts = Vec::new();
    drive(&mut runner, &mut cluster, (1_000, 60_000), |at, effect| {
        let Effect::Notify(notice) = effect else { return None };
        attempts.push(at);
        Some(Event::Notified(
            notice,
            [0, 0, 30]
                .get(attempts.len() - 1)
                .map_or(Ok(()), |wait| Err(("refused".to_owned(), Duration::from_secs(*wait)))),
        ))
    });
    assert_eq!(attempts, [1_000, 3_000, 7_000, 37_000]);
}

#[test]
fn no_alert_fires_for_a_sealed_copy() {
    use skein_master_state::{
        seal::Seal,
        storage::volume_tasks::{VolumeEffect, VolumeUpdate},
    };
    let mut cluster = Cluster::routed(1);
    let seal = Seal { stack: "review".to_owned(), source: "shop".to_owned(), ..Seal::default() };
    let effects = vec![VolumeEffect::Seal(seal.into())];
    cluster.accept(CommandKind::VolumeTask(VolumeUpdate { sequence: 0, task: None, effects }));
    let rule = |stack: &str| AlertRule {
        name: stack.to_owned(),
        expr: "vector(1)".to_owned(),
        labels: [("stack".to_owned(), stack.to_owned())].into(),
        ..AlertRule::default()
    };
    let rules = vec![rule("review"), rule("shop")];
    let config = AlertConfig { disabled: vec!["*".to_owned()], rules, ..AlertConfig::default() };
    cluster.accept(CommandKind::ConfigureAlerts { expected: None, config: config.into() });
    let (_, firing) = pass(&mut alerts::runner(), &cluster, &TestInputs::default(), true);
    firing.into_iter().for_each(|kind| _ = cluster.accept(kind));
    assert_eq!(Vec::from_iter(cluster.state.alerts().alerts().map(|alert| alert.rule())), ["shop"]);
}

#[test]
fn a_machine_is_ordered_only_after_its_record_is_committed() {
    let (mut cluster, id, mut orders) = (Cluster::new(1), PoolId::from_random(1), Vec::new());
    cluster.accept(CommandKind::CreatePool { id, spec: pool("cloud", 1, 1).into() });
    drive(&mut pools::runner(cluster.now, Duration::ZERO), &mut cluster, (5_000, 20_000), |at, effect| {
        match effect {
            Effect::List(_, listed_at) => Some(Event::Listed(id, listed_at, Ok(Box::default()))),
            Effect::Call(..) => {
                orders.push(at);
                Some(Event::CallsFinished(id))
            }
            _ => None,
        }
    });
    assert!(matches!(orders[..], [5_000..8_000]), "{orders:?}");
}

#[test]
fn a_slow_commit_does_not_shorten_the_pause_between_withdrawal_passes() {
    let (cluster, second) = (Cluster::new(1), Duration::from_secs(1));
    let time = LeaderTime { now: cluster.now, elapsed: second };
    let mut runner = crate::withdrawal::runner(time);
    runner.pass(&cluster.state, time, &TestInputs::default());
    runner.finish(false, Duration::ZERO, 10 * second);
    assert_eq!(runner.next_pass(), Some(11 * second));
}

#[test]
fn a_machine_reboots_only_when_all_masters_have_caught_up() {
    let mut cluster = Cluster::new(1);
    let node = cluster.node("n1");
    cluster.accept(CommandKind::RaiseLevel { level: FeatureLevel::NEWEST });
    let status = MachineStatus { boot: "first".to_owned(), ..MachineStatus::default() };
    cluster.accept(CommandKind::Maintenance(MaintenanceCommand::Report { node, incarnation: 1, status }));
    let queue = MaintenanceCommand::Queue { nodes: vec![node], options: RebootOptions::default() };
    cluster.accept(CommandKind::Maintenance(queue));
    for (is_caught_up, step) in [(false, RebootStep::Queued), (true, RebootStep::Rebooting)] {
        let master =
            MasterHealth { name: "m1".to_owned(), host: "m1".to_owned(), is_leader: true, is_caught_up };
        drive(&mut reboots::runner(), &mut cluster, (0, 300_000), |_, effect| {
            matches!(effect, Effect::QueryMasters).then(|| Event::MastersQueried(vec![master.clone()]))
        });
        assert_eq!(cluster.state.node(node).unwrap().reboot().unwrap().step, step);
    }
}

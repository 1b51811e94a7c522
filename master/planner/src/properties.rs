//! Property tests over random histories of users, agents and planners. The invariants hold after each command, and
//! plans are deterministic. Once the faults stop, the cluster converges to the desired state.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use proptest::{collection::vec, prelude::*, sample::Index};
use skein_common::{
    InstanceId, ServiceId,
    cluster::RebalanceGoal,
    instance::{AttemptProgress, DesiredState, InstancePhase, ObservedState, ReportedStatus},
    node::{Availability, Liveness},
    service::{
        FailureAction, PortPublishing, RestartCondition, ServiceMode, ServiceSpec, UpdateOrder, UpdatePolicy,
        rollout::{RolloutControl, RolloutPhase},
    },
};
use skein_master_state::{
    ClusterState, CommandKind,
    command::{AgentInstanceReport, Plan},
    invariant,
    state::{AppliedCommand, Service},
};

use crate::{
    PlanScope,
    orchestrator::{self, KEPT, PlannerOutput},
    testing::{Cluster, GIB, Planning, global, mix, node, publishing, replicated, reserving, with_image},
};

const PHASES: [InstancePhase; 11] = [
    InstancePhase::Assigned,
    InstancePhase::Pulling,
    InstancePhase::Creating,
    InstancePhase::Starting,
    InstancePhase::Running,
    InstancePhase::Ready,
    InstancePhase::Draining,
    InstancePhase::Stopping,
    InstancePhase::Stopped,
    InstancePhase::Failed,
    InstancePhase::Rejected,
];

/// One step of a history. Indexes choose among the objects that exist at that moment.
#[derive(Debug, Clone)]
enum HistoryAction {
    Create {
        name: u8,
        spec: SpecShape,
    },
    Update {
        service: Index,
        spec: SpecShape,
    },
    Scale {
        service: Index,
        replicas: u32,
    },
    Delete {
        service: Index,
    },
    Control {
        service: Index,
        control: u8,
    },
    AddNode {
        name: u8,
        host: u8,
        zone: bool,
    },
    Judge {
        node: Index,
        liveness: u8,
    },
    Avail {
        node: Index,
        availability: u8,
    },
    Label {
        node: Index,
        zone: bool,
    },
    RemoveNode {
        node: Index,
        force: bool,
    },
    Report {
        instance: Index,
        attempt: u32,
        phase: Index,
        exit: Option<i64>,
    },
    Gone {
        instance: Index,
    },
    /// An instance that occupies its node terminates.
    End {
        instance: Index,
        phase: InstancePhase,
    },
    Rebalance {
        consolidate: bool,
    },
    /// Agents carry out their assignments.
    Obey,
    /// A planner pass that is applied immediately.
    Plan,
    /// A pass whose command is delayed …
    Draft,
    /// … and arrives now.
    Deliver,
    Pass {
        seconds: u64,
    },
}

/// The parts of a spec that decisions depend on.
#[derive(Debug, Clone)]
struct SpecShape {
    global: bool,
    replicas: u32,
    memory: u64,
    image: u8,
    port: u8,
    condition: u8,
    zone: bool,
    priority: u8,
    update: UpdatePolicy,
}

impl SpecShape {
    fn spec(&self, name: &str) -> ServiceSpec {
        let spec = if self.global { global(name) } else { replicated(name, self.replicas) };
        let spec = with_image(spec, &format!("image:{}", self.image));
        let mut spec = reserving(spec, self.memory * 250, self.memory * GIB);
        spec.restart.condition = match self.condition {
            0 => RestartCondition::Any,
            1 => RestartCondition::OnFailure,
            _ => RestartCondition::None,
        };
        spec.update = self.update;
        spec.placement.priority = self.priority;
        if self.zone {
            spec.placement.constraints = vec!["node.labels.zone == a".parse().expect("a constraint")];
        }
        match self.port {
            0 => publishing(spec, 80, PortPublishing::Host { port: 8080 }),
            1 => publishing(spec, 80, PortPublishing::Ingress { port: None }),
            2 => publishing(spec, 80, PortPublishing::Ingress { port: Some(80) }),
            _ => spec,
        }
    }
}

fn updates() -> impl Strategy<Value = UpdatePolicy> {
    (0..3u32, any::<bool>(), 0..3u8, prop::bool::weighted(0.2), any::<bool>(), 0..20u64).prop_map(
        |(parallelism, start_first, action, canary, auto_promote, delay)| UpdatePolicy {
            parallelism,
            order: if start_first { UpdateOrder::StartFirst } else { UpdateOrder::StopFirst },
            delay: Duration::from_secs(delay / 4),
            failure_action: match action {
                0 => FailureAction::Pause,
                1 => FailureAction::Continue,
                _ => FailureAction::Rollback,
            },
            canary: u32::from(canary),
            auto_promote,
            ..UpdatePolicy::default()
        },
    )
}

fn shapes() -> impl Strategy<Value = SpecShape> {
    let rest =
        (prop::bool::weighted(0.2), prop_oneof![2 => Just(50), 1 => Just(20), 1 => Just(80)], updates());
    (prop::bool::weighted(0.25), 0..6u32, 0..5u64, 0..3u8, 0..6u8, 0..4u8, rest).prop_map(
        |(global, replicas, memory, image, port, condition, (zone, priority, update))| SpecShape {
            update,
            priority,
            global,
            replicas,
            memory,
            image,
            port,
            // The default is twice as likely.
            condition: condition.saturating_sub(1),
            zone,
        },
    )
}

fn actions() -> impl Strategy<Value = HistoryAction> {
    let index = any::<Index>;
    prop_oneof![
        3 => (0..4u8, shapes()).prop_map(|(name, spec)| HistoryAction::Create { name, spec }),
        2 => (index(), shapes()).prop_map(|(service, spec)| HistoryAction::Update { service, spec }),
        2 => (index(), 0..6u32).prop_map(|(service, replicas)| HistoryAction::Scale { service, replicas }),
        1 => index().prop_map(|service| HistoryAction::Delete { service }),
        2 => (index(), 0..5u8).prop_map(|(service, control)| HistoryAction::Control { service, control }),
        3 => (0..5u8, 0..3u8, any::<bool>()).prop_map(|(name, host, zone)| HistoryAction::AddNode { name, host, zone }),
        4 => (index(), 0..3u8).prop_map(|(node, liveness)| HistoryAction::Judge { node, liveness }),
        2 => (index(), 0..3u8).prop_map(|(node, availability)| HistoryAction::Avail { node, availability }),
        1 => (index(), any::<bool>()).prop_map(|(node, zone)| HistoryAction::Label { node, zone }),
        1 => (index(), any::<bool>()).prop_map(|(node, force)| HistoryAction::RemoveNode { node, force }),
        8 => (index(), 1..4u32, index(), prop::option::of(0..2i64))
            .prop_map(|(instance, attempt, phase, exit)| HistoryAction::Report { instance, attempt, phase, exit }),
        1 => index().prop_map(|instance| HistoryAction::Gone { instance }),
        4 => Just(HistoryAction::Obey),
        8 => Just(HistoryAction::Plan),
        2 => Just(HistoryAction::Draft),
        2 => Just(HistoryAction::Deliver),
        1 => any::<bool>().prop_map(|consolidate| HistoryAction::Rebalance { consolidate }),
        3 => (0..400u64).prop_map(|seconds| HistoryAction::Pass { seconds }),
    ]
}

/// Actions that free capacity. In this case a narrow scope must look beyond its services.
fn endings() -> impl Strategy<Value = HistoryAction> {
    let ended = (any::<Index>(), 8..11usize).prop_map(|(instance, phase)| (instance, PHASES[phase]));
    prop_oneof![
        ended.prop_map(|(instance, phase)| HistoryAction::End { instance, phase }),
        any::<Index>().prop_map(|instance| HistoryAction::Gone { instance }),
        any::<Index>().prop_map(|service| HistoryAction::Delete { service }),
    ]
}

/// A small cluster that fills up quickly, with a delayed command in flight.
struct PropertyCluster {
    cluster: Cluster,
    delayed: Option<Plan>,
}

impl PropertyCluster {
    fn new() -> Self {
        let mut world = Self { cluster: Cluster::new(0), delayed: None };
        for (name, zone) in [(0, true), (1, false)] {
            world.act(&HistoryAction::AddNode { name, host: 0, zone });
        }
        world
    }

    fn act(&mut self, action: &HistoryAction) -> Option<AppliedCommand> {
        match action {
            HistoryAction::Obey => {
                self.cluster.run_agents();
                None
            }
            HistoryAction::Plan => {
                self.cluster.step();
                None
            }
            HistoryAction::Draft => {
                self.delayed = Some(self.cluster.plan().plan);
                None
            }
            HistoryAction::Pass { seconds } => {
                self.cluster.pass(Duration::from_secs(*seconds));
                None
            }
            other => self.command(other).map(|kind| self.cluster.apply(kind)),
        }
    }

    /// The command of an action; `None` when its object does not exist.
    fn command(&mut self, action: &HistoryAction) -> Option<CommandKind> {
        match action {
            HistoryAction::Create { name, spec } => {
                let id = ServiceId::from_random(self.cluster.bits());
                let spec = spec.spec(&format!("s{name}")).into();
                Some(CommandKind::CreateService { id, spec })
            }
            HistoryAction::Update { service, spec } => {
                let service = pick(self.cluster.state.services(), service)?;
                let mut spec = spec.spec(&service.spec.name);
                if service.spec.mode == ServiceMode::Global {
                    spec.mode = ServiceMode::Global;
                } else if spec.mode == ServiceMode::Global {
                    spec.mode = service.spec.mode;
                }
                Some(CommandKind::UpdateService { id: service.id, expected: None, spec: spec.into() })
            }
            HistoryAction::Scale { service, replicas } => {
                let id = pick(self.cluster.state.services(), service)?.id;
                Some(CommandKind::ScaleService { id, expected: None, replicas: *replicas, stops: true })
            }
            HistoryAction::Delete { service } => {
                let id = pick(self.cluster.state.services(), service)?.id;
                Some(CommandKind::DeleteService { id, expected: None })
            }
            HistoryAction::Rebalance { consolidate } => {
                let goal = if *consolidate { RebalanceGoal::Consolidate } else { RebalanceGoal::Even };
                Some(CommandKind::Rebalance { goal, service: None })
            }
            HistoryAction::Control { service, control } => {
                let service = pick(self.cluster.state.services(), service)?;
                let control = match control {
                    0 => RolloutControl::Pause,
                    1 => RolloutControl::Resume,
                    2 => RolloutControl::Promote,
                    3 => RolloutControl::Undo { to: None },
                    _ => RolloutControl::Undo { to: service.kept.first().copied() },
                };
                Some(CommandKind::ControlRollout { id: service.id, expected: None, control })
            }
            HistoryAction::AddNode { .. }
            | HistoryAction::Judge { .. }
            | HistoryAction::Avail { .. }
            | HistoryAction::Label { .. }
            | HistoryAction::RemoveNode { .. } => self.node_command(action),
            HistoryAction::Report { .. } | HistoryAction::End { .. } | HistoryAction::Gone { .. } => {
                self.report(action)
            }
            HistoryAction::Deliver => self.delayed.take().map(CommandKind::Plan),
            HistoryAction::Obey | HistoryAction::Plan | HistoryAction::Draft | HistoryAction::Pass { .. } => {
                None
            }
        }
    }

    fn node_command(&mut self, action: &HistoryAction) -> Option<CommandKind> {
        let labels = |zone: bool| [("zone".to_owned(), if zone { "a" } else { "b" }.to_owned())].into();
        let state = &self.cluster.state;
        Some(match action {
            HistoryAction::AddNode { name, host, zone } => {
                let mut description = node(&format!("n{name}"));
                description.capacity.memory_bytes = 6 * GIB;
                // A node keeps its address, so that it does not get an address whose ports another node uses.
                description.address = format!("host{host}");
                description.labels = labels(*zone);
                let known = state.node_by_name(&description.name).map(|n| (n.id, n.incarnation + 1));
                if let Some(known) = state.node_by_name(&description.name) {
                    description.address.clone_from(&known.description.address);
                }
                let (id, incarnation) = known.unwrap_or_else(|| {
                    (skein_common::NodeId::from_random(mix(1_000 + state.revision().0)), 1)
                });
                CommandKind::RegisterNode { id, description: description.into(), incarnation, replaces: None }
            }
            HistoryAction::Judge { node, liveness } => {
                let liveness = [Liveness::Ready, Liveness::Unknown, Liveness::Down][usize::from(*liveness)];
                let node = pick(state.nodes(), node)?.id;
                self.cluster.verdict(node, liveness, &format!("{liveness:?}"))
            }
            HistoryAction::Avail { node, availability } => {
                let all = [Availability::Active, Availability::Paused, Availability::Drained];
                let availability = Some(all[usize::from(*availability)]);
                CommandKind::UpdateNode {
                    id: pick(state.nodes(), node)?.id,
                    expected: None,
                    availability,
                    labels: None,
                    drain_within: None,
                }
            }
            HistoryAction::Label { node, zone } => CommandKind::UpdateNode {
                id: pick(state.nodes(), node)?.id,
                expected: None,
                availability: None,
                labels: Some(labels(*zone)),
                drain_within: None,
            },
            HistoryAction::RemoveNode { node, force } => {
                CommandKind::DeleteNode { id: pick(state.nodes(), node)?.id, expected: None, force: *force }
            }
            _ => return None,
        })
    }

    fn report(&self, action: &HistoryAction) -> Option<CommandKind> {
        let state = &self.cluster.state;
        let (instance, news) = match action {
            HistoryAction::Report { instance, attempt, phase, exit } => {
                let instance = pick(state.instances(), instance)?;
                let progress = AttemptProgress { attempt: *attempt, phase: *phase.get(&PHASES) };
                let observed =
                    ObservedState { exit_code: *exit, ..ObservedState::of(progress, self.cluster.now) };
                (instance, ReportedStatus::Observed(observed))
            }
            HistoryAction::End { instance, phase } => {
                let instance = pick(state.instances().filter(|i| i.occupies().is_some()), instance)?;
                let progress = AttemptProgress { phase: *phase, ..instance.observed.progress };
                let observed = ObservedState { progress, at: self.cluster.now, ..instance.observed.clone() };
                (instance, ReportedStatus::Observed(observed))
            }
            HistoryAction::Gone { instance } => (pick(state.instances(), instance)?, ReportedStatus::Gone),
            _ => return None,
        };
        let report = AgentInstanceReport { node: instance.node?, instance: instance.id, news };
        Some(CommandKind::Observe { reports: vec![report] })
    }

    /// Ends all faults: all nodes are Ready and active, backoffs pass, and agents carry out their assignments.
    fn heal(&mut self) {
        self.delayed = None;
        let nodes: Vec<_> = self.cluster.state.nodes().map(|node| node.id).collect();
        for node in nodes {
            self.cluster.judge(node, Liveness::Ready);
            self.cluster.set_availability(node, Availability::Active);
        }
        for _ in 0..100 {
            self.cluster.settle();
            self.resume_waiting_rollouts();
            let Some(wake_at) = self.cluster.plan().wake_at else { return };
            assert!(wake_at > self.cluster.now, "a back-off lies in the future");
            self.cluster.now = wake_at;
        }
    }

    /// Users continue every rollout that waits for them.
    fn resume_waiting_rollouts(&mut self) {
        let waiting = |service: &&Arc<Service>| {
            let phase = service.rollout.as_ref().map(|rollout| rollout.phase);
            matches!(phase, Some(RolloutPhase::Paused | RolloutPhase::AwaitingPromotion))
        };
        let waiting: Vec<_> =
            self.cluster.state.services().filter(waiting).map(|service| service.id).collect();
        for id in waiting {
            self.cluster.apply(CommandKind::ControlRollout {
                id,
                expected: None,
                control: RolloutControl::Promote,
            });
        }
        self.cluster.settle();
    }
}

fn pick<T: Clone>(all: impl Iterator<Item = T>, index: &Index) -> Option<T> {
    let all: Vec<_> = all.collect();
    (!all.is_empty()).then(|| index.get(&all).clone())
}

fn assert_invariants(state: &ClusterState) {
    assert_eq!(invariant::check(state), []);
    assert_eq!(invariant::check_capacity(state), []);
}

/// An instance that the planner has just placed is alone in its slot.
fn stops_first(before: &ClusterState, after: &ClusterState) {
    let placed = |state: &ClusterState, id| state.instance(id).is_some_and(|i| i.node.is_some());
    for new in after.instances().filter(|i| placed(after, i.id) && !placed(before, i.id)) {
        let others = after.instances_in(new.service, new.slot).filter(|other| other.id != new.id);
        let others = others.filter(|other| !other.lost && new.beside != Some(other.id));
        assert!(others.into_iter().all(|other| other.occupies().is_none()));
    }
}

fn plan_with(state: &ClusterState, cluster: &Cluster, scope: &PlanScope) -> PlannerOutput {
    let mut counter = 1 << 32;
    let mut ids = || {
        counter += 1;
        InstanceId::from_random(mix(counter))
    };
    orchestrator::plan(state, scope, cluster.now, &mut ids)
}

/// A healed cluster runs only what is wanted, and gives a reason for what is missing.
fn converged(cluster: &Cluster) {
    let state = &cluster.state;
    assert!(state.services().all(|service| !service.deleting));
    for service in state.services() {
        let live = cluster.live(service.id);
        // An instance that should run now does not fit on any node, and its explanation reports that.
        let stuck = live.iter().any(|instance| instance.node.is_none());
        let done = service.rollout.as_ref().is_none_or(|rollout| rollout.phase == RolloutPhase::Completed);
        assert!(done || stuck || live.is_empty(), "{:?}", service.rollout);
        if !stuck {
            assert!(live.iter().all(|instance| state.is_current(instance)));
        }
        let mut records = BTreeMap::new();
        for instance in state.instances_of(service.id) {
            let (held, ended): &mut (usize, usize) = records.entry(instance.slot).or_default();
            *(if instance.desired == DesiredState::Run { held } else { ended }) += 1;
        }
        for (slot, (held, ended)) in records {
            let most = if stuck { 2 } else { 1 };
            assert!((1..=most).contains(&held) && ended <= KEPT, "slot {slot}: {held} held, {ended} kept");
        }
        let completed =
            state.instances_of(service.id).filter(|i| !i.is_live() && i.desired == DesiredState::Run);
        if let Some(replicas) = service.spec.replicas() {
            let holders = live.iter().filter(|i| i.beside.is_none_or(|b| live.iter().all(|o| o.id != b)));
            assert_eq!(holders.count() + completed.count(), usize::try_from(replicas).expect("fits"));
        }
        for instance in live {
            let phase = instance.observed.progress.phase;
            if instance.node.is_none() {
                assert!(!instance.explanation.is_empty(), "pending without a reason");
            } else {
                assert_eq!(phase, InstancePhase::Ready);
            }
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 256, max_shrink_iters: 4_000, ..ProptestConfig::default() })]

    #[test]
    fn invariants_hold_after_every_command(history in vec(actions(), 1..80)) {
        let mut world = PropertyCluster::new();
        for action in &history {
            let before = world.cluster.state.clone();
            world.act(action);
            assert_invariants(&world.cluster.state);
            prop_assert_eq!(invariant::check_step(&before, &world.cluster.state), []);
            if matches!(action, HistoryAction::Plan) {
                stops_first(&before, &world.cluster.state);
            }
        }
        world.heal();
        assert_invariants(&world.cluster.state);
        converged(&world.cluster);
    }

    #[test]
    fn plans_are_deterministic(history in vec(actions(), 1..40)) {
        let mut world = PropertyCluster::new();
        history.iter().for_each(|action| { world.act(action); });
        let cluster = &world.cluster;
        let loaded = cluster.state.reloaded();
        prop_assert_eq!(&loaded, &cluster.state);
        let plan = plan_with(&cluster.state, cluster, &PlanScope::All);
        prop_assert_eq!(plan_with(&loaded, cluster, &PlanScope::All), plan);
    }

    #[test]
    fn plans_reach_a_fixed_point(history in vec(actions(), 1..60)) {
        let mut world = PropertyCluster::new();
        history.iter().for_each(|action| { world.act(action); });
        // One pass decides. A second and a third may react to what the first one removed or placed.
        for _ in 0..4 {
            world.cluster.step();
        }
        prop_assert_eq!(world.cluster.plan().plan, Plan::default());
    }

    #[test]
    fn narrow_scope_matches_the_full_plan(history in vec(actions(), 1..40), last in prop_oneof![actions(), endings()]) {
        let mut world = PropertyCluster::new();
        history.iter().for_each(|action| { world.act(action); });
        world.cluster.plan_out();
        world.delayed = None;
        let Some(applied) = world.command(&last).map(|kind| world.cluster.apply(kind)) else { return Ok(()) };
        let cluster = &world.cluster;
        let narrow = plan_with(&cluster.state, cluster, &PlanScope::of(&applied.changes)).plan;
        let whole = plan_with(&cluster.state, cluster, &PlanScope::All).plan;
        // The narrow plan does not update the explanations of instances that cannot be placed.
        let told = |plan: &Plan| plan.explain.clone();
        prop_assert!(told(&narrow).iter().all(|explanation| whole.explain.contains(explanation)));
        prop_assert_eq!(Plan { explain: told(&whole), ..narrow }, whole);
    }
}

//! Property tests: arbitrary events in arbitrary order, followed by a period without events.

use std::time::Duration;

use crate::model::{EngineFault, IMAGE, TestNode, assignment, exited, instance};
use proptest::prelude::*;
use skein_agent_core::{Assignments, ContainerHealth, ContainerStatus, RuntimeError, UpdateOutcome};
use skein_common::{
    instance::{
        DesiredState, InstancePhase, ReportedStatus,
        assignment::{AssignmentContent, AssignmentUpdate},
    },
    service::{RestartCondition, RestartPolicy},
};

const INSTANCES: u64 = 3;

/// An event on a node.
#[derive(Debug, Clone)]
enum NodeEvent {
    /// The desired state of each instance; `None` = not assigned.
    Told([Option<DesiredState>; 3]),
    Pass,
    /// One of the steps in flight completes.
    Step(usize),
    Exit(u64, i64),
    Unhealthy(u64),
    Vanish(u64),
    TimePasses(u64),
    List,
    /// A stale container list arrives late.
    LateLook,
    Fault(EngineFault),
    ImageRemoved,
    AgentRestart {
        done: bool,
    },
}

fn desired() -> impl Strategy<Value = Option<DesiredState>> {
    prop_oneof![
        4 => Just(Some(DesiredState::Run)),
        1 => Just(Some(DesiredState::Stop)),
        1 => Just(Some(DesiredState::Remove)),
        1 => Just(None),
    ]
}

fn error() -> impl Strategy<Value = RuntimeError> {
    prop_oneof![
        Just(RuntimeError::Unavailable("away".to_owned())),
        Just(RuntimeError::Failed("broken".to_owned())),
        Just(RuntimeError::Rejected("never".to_owned())),
        Just(RuntimeError::NotFound("it".to_owned())),
        Just(RuntimeError::Image { image: "alias".to_owned(), reason: "denied".to_owned() }),
    ]
}

fn fault() -> impl Strategy<Value = EngineFault> {
    prop_oneof![
        error().prop_map(EngineFault::Create),
        error().prop_map(EngineFault::Start),
        error().prop_map(EngineFault::Stop),
        error().prop_map(EngineFault::Pull),
    ]
}

fn happening() -> impl Strategy<Value = NodeEvent> {
    let number = 1..=INSTANCES;
    prop_oneof![
        2 => [desired(), desired(), desired()].prop_map(NodeEvent::Told),
        8 => Just(NodeEvent::Pass),
        8 => (0usize..4).prop_map(NodeEvent::Step),
        3 => (number.clone(), 0i64..3).prop_map(|(number, code)| NodeEvent::Exit(number, code)),
        1 => number.clone().prop_map(NodeEvent::Unhealthy),
        1 => number.prop_map(NodeEvent::Vanish),
        3 => (1u64..20_000).prop_map(NodeEvent::TimePasses),
        2 => Just(NodeEvent::List),
        2 => Just(NodeEvent::LateLook),
        2 => fault().prop_map(NodeEvent::Fault),
        1 => Just(NodeEvent::ImageRemoved),
        1 => any::<bool>().prop_map(|done| NodeEvent::AgentRestart { done }),
    ]
}

fn policy() -> impl Strategy<Value = RestartPolicy> {
    let condition = prop_oneof![
        Just(RestartCondition::Any),
        Just(RestartCondition::OnFailure),
        Just(RestartCondition::None)
    ];
    let delay = prop_oneof![Just(None), Just(Some(Duration::ZERO)), Just(Some(Duration::from_secs(3)))];
    let max_attempts = proptest::option::of(0u32..4);
    let window = prop_oneof![Just(Duration::ZERO), Just(Duration::from_secs(20))];
    let max_delay = proptest::option::of(Just(Duration::from_secs(5)));
    (condition, delay, max_attempts, window, max_delay).prop_map(
        |(condition, delay, max_attempts, window, max_delay)| {
            let reset_after = max_delay.map(|longest| longest * 2);
            RestartPolicy {
                condition,
                delay,
                max_attempts,
                window,
                max_delay,
                reset_after,
                ..RestartPolicy::default()
            }
        },
    )
}

struct PropertyRun {
    world: TestNode,
    policy: RestartPolicy,
    /// The desired state only advances while an instance is assigned.
    wishes: [Option<DesiredState>; 3],
    late: Option<skein_agent_core::ContainerList>,
}

impl PropertyRun {
    fn set_desired(&mut self, told: [Option<DesiredState>; 3]) {
        for (wish, told) in self.wishes.iter_mut().zip(told) {
            // An instance that was taken off the node does not come back.
            *wish = match (*wish, told) {
                (Some(before), Some(told)) => Some(before.max(told)),
                (_, None) => Some(DesiredState::Remove),
                (None, told) => told,
            };
        }
        let set = (1..).zip(&self.wishes);
        let set = set.filter_map(|(number, wish)| wish.map(|wish| assignment(number, wish, self.policy)));
        self.world.set(set.collect());
    }

    fn apply_event(&mut self, happening: NodeEvent) {
        let world = &mut self.world;
        let now = world.now;
        match happening {
            NodeEvent::Told(told) => self.set_desired(told),
            NodeEvent::Pass => drop(world.pass()),
            NodeEvent::Step(number) if number < world.under_way.len() => world.step(number),
            NodeEvent::Step(_) => {}
            NodeEvent::Exit(number, code) => self.change(number, exited(code, now)),
            NodeEvent::Unhealthy(number) => {
                let health = ContainerHealth::Unhealthy { output: "no".to_owned() };
                self.change(number, ContainerStatus::Running { health, started_at: now });
            }
            NodeEvent::Vanish(number) => {
                world.engine.containers.retain(|_, each| each.instance != instance(number));
            }
            NodeEvent::TimePasses(ms) => world.now = now + Duration::from_millis(ms),
            NodeEvent::List => {
                self.late = Some(world.look(None));
                world.list();
            }
            NodeEvent::LateLook => {
                if let Some(look) = self.late.take() {
                    world.state.observe_containers(look);
                }
            }
            NodeEvent::Fault(fault) => world.engine.faults.push(fault),
            NodeEvent::ImageRemoved => drop(world.engine.images.remove(IMAGE)),
            NodeEvent::AgentRestart { done } => {
                world.restart_agent(done);
                world.list();
            }
        }
    }

    /// Changes a container's status without the agent's involvement.
    fn change(&mut self, number: u64, status: ContainerStatus) {
        let id = instance(number);
        let mut containers = self.world.engine.containers.values_mut();
        if let Some(running) = containers.find(|each| each.instance == id && each.status.is_running()) {
            running.status = status;
        }
    }

    /// Stops injecting faults, and delivers the periodic container list.
    fn heal(&mut self) {
        self.world.engine.faults.clear();
        self.set_desired(self.wishes.map(|wish| wish.or(Some(DesiredState::Run))));
        while !self.world.under_way.is_empty() {
            self.world.step(0);
        }
        for _ in 0..3 {
            self.world.list();
            self.world.settle();
            self.world.pass_time(Duration::from_secs(400));
        }
    }

    fn check_converged(&self) -> Result<(), TestCaseError> {
        for (number, wish) in (1..).zip(self.wishes) {
            let shown = self.world.shown(number);
            let running = shown.iter().filter(|shown| shown.ends_with("running")).count();
            match wish {
                Some(DesiredState::Run) if !self.world.progress(number).1.is_terminal() => {
                    let (attempt, phase) = self.world.progress(number);
                    prop_assert_eq!(phase, InstancePhase::Ready);
                    prop_assert!(shown.contains(&format!("{attempt}:running")), "{:?}", shown);
                    prop_assert!(running == 1 && shown.len() <= 2, "{:?}", shown);
                }
                Some(DesiredState::Run | DesiredState::Stop) => {
                    prop_assert!(self.world.progress(number).1.is_terminal());
                    prop_assert_eq!(running, 0);
                }
                Some(DesiredState::Remove) | None => {
                    prop_assert_eq!(
                        self.world.state.status_report(instance(number)),
                        Some(ReportedStatus::Gone)
                    );
                    prop_assert_eq!(shown.len(), 0);
                }
            }
        }
        Ok(())
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 512, ..ProptestConfig::default() })]

    /// Progress is monotonic and each instance has at most one step in flight (both are checked in every pass). Once
    /// faults stop, the observed state converges to the desired state.
    #[test]
    fn every_history_converges(policy in policy(), history in proptest::collection::vec(happening(), 0..80)) {
        let mut run = PropertyRun { world: TestNode::default(), policy, wishes: [None; 3], late: None };
        for happening in history {
            run.apply_event(happening);
        }
        run.heal();
        run.check_converged()?;
        prop_assert_eq!(run.world.pass().actions, vec![], "a fixed point");
    }

    /// The accepted term and generation never decrease, and a duplicate update changes nothing.
    #[test]
    fn updates_are_accepted_in_order(updates in proptest::collection::vec((0u64..4, 0u64..6, proptest::option::of(0u64..6)), 1..40)) {
        let mut assignments = Assignments::default();
        let mut obeyed = (0, 0);
        for (term, generation, from) in updates {
            let content = match from {
                None => AssignmentContent::Full(vec![assignment(generation, DesiredState::Run, RestartPolicy::default())]),
                Some(from) => AssignmentContent::Delta { from, upserts: Vec::new(), removals: Vec::new() },
            };
            let update = AssignmentUpdate { term, generation, content };
            let before = assignments.clone();
            let verdict = assignments.apply(update.clone());
            match verdict {
                UpdateOutcome::Accepted => {
                    prop_assert!(obeyed <= (term, generation));
                    obeyed = (term, generation);
                    prop_assert_eq!(assignments.generation(), generation);
                    let after = assignments.clone();
                    prop_assert_ne!(assignments.apply(update), UpdateOutcome::Gap { held: generation, from: generation });
                    prop_assert_eq!(&assignments, &after, "a duplicate changes nothing");
                }
                UpdateOutcome::LowerTerm { .. } => {
                    prop_assert!(term < before.term());
                    prop_assert_eq!(&assignments, &before);
                }
                UpdateOutcome::Known | UpdateOutcome::Gap { .. } => {
                    prop_assert!(assignments.iter().eq(before.iter()), "nothing is obeyed");
                }
            }
        }
    }
}

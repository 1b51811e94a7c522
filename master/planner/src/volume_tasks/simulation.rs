//! Runs the real state machine, planner and volume tasks against models of machines and a repository. Leaders, agents
//! and machines fail between any two steps, and a seed repeats a run exactly.
//!
//! See `machines` for the invariants on data, `choices` for those on restore points, and `user` for the scenario.

mod choices;
mod machines;
mod user;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use skein_common::{ClusterId, NodeId, Timestamp, VolumeTaskId, random::SplitMix64, service::ServiceSpec};
use skein_master_state::{
    CommandKind, FeatureLevel,
    storage::{
        volume_backups::VolumeChange,
        volume_tasks::{TaskStep, VolumeEffect, VolumeTask, VolumeTasks, VolumeUpdate, VolumeWork},
    },
};

use self::machines::Machine;
use super::{Transition, VolumePlanner, catalog::Snapshot};
use crate::testing::{Cluster, Planning as _};

const SEEDS: u64 = 2_000;
const STEPS: usize = 120;

/// A safeguard that a run can do without, to show that the simulation notices.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Safeguard {
    FailedLoadsAreRecorded,
    BootedMachinesAreFenced,
    NewVolumesAreNotSaved,
    RecoveriesCancelRestores,
    OriginalsAreRestorePoints,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Violation {
    TwoWriters,
    StartedOnStaleData,
    UsedPartialData,
    DeletedLastGoodBackup,
    RepeatedRestore,
    RestoredOlderPoint,
    NeverResumed,
    RejectedTransition,
}

type Checked = Result<(), Violation>;

struct Simulation {
    random: SplitMix64,
    without: Option<Safeguard>,
    cluster: Cluster,
    spec: ServiceSpec,
    machines: BTreeMap<NodeId, Machine>,
    /// Oldest first, each with the lineage of its data.
    repository: Vec<(Snapshot, u64)>,
    /// The copies on nodes that restores have uploaded, which are no backups of the replica.
    uploads: Vec<(Snapshot, u64)>,
    /// The machine with the original of the last move, and the time of its data.
    original: Option<(NodeId, Timestamp)>,
    /// The lineages that the user wants to keep.
    wanted: BTreeSet<u64>,
    /// The leader's memory.
    calls: BTreeMap<VolumeTaskId, Arc<VolumeTask>>,
    /// An update that may reach the log late, or a second time.
    delayed: Option<VolumeUpdate>,
    has_faults: bool,
    /// The steps in which a leader has crashed.
    crashed_in: BTreeSet<TaskStep>,
}

impl Simulation {
    fn new(seed: u64, without: Option<Safeguard>) -> Self {
        let (mut random, mut cluster) = (SplitMix64::new(seed), Cluster::new(3));
        let level = FeatureLevel::NEWEST;
        cluster.accept(CommandKind::FormCluster { id: ClusterId::from_random(1), level, routed: false });
        let spec = user::set_up(&mut cluster, &mut random);
        let machines = cluster.state.nodes().map(|node| (node.id, Machine::default())).collect();
        let (repository, wanted, calls, delayed, has_faults, crashed_in) = Default::default();
        Self {
            random,
            without,
            cluster,
            spec,
            machines,
            repository,
            uploads: Vec::new(),
            original: None,
            wanted,
            calls,
            delayed,
            has_faults,
            crashed_in,
        }
    }

    fn run(&mut self) -> Checked {
        self.settle()?;
        self.has_faults = true;
        for _ in 0..STEPS {
            let node = self.any_node();
            match self.random.below(24) {
                0..=3 => self.act(node)?,
                4 | 5 => self.disturb(node)?,
                6 => self.crash_leader()?,
                7 => {
                    let minutes = [1, 11, 61, 25 * 60][self.random.index(4)];
                    self.cluster.pass(Duration::from_mins(minutes));
                }
                8 => {
                    if let Some(update) = self.delayed.take() {
                        self.apply(update)?;
                    }
                }
                turn => drop(self.work(turn)?),
            }
            self.check_traffic()?;
        }
        self.has_faults = false;
        self.heal();
        self.settle()?;
        self.check_resumed()?;
        self.recover_during_a_restore()
    }

    /// Lets one kind of process take a step. Returns whether it had anything to do.
    fn work(&mut self, turn: u64) -> Result<bool, Violation> {
        self.cluster.pass(Duration::from_secs(1));
        match turn % 4 {
            0 => self.lead(),
            1 => self.respond(),
            2 => Ok(self.cluster.step()),
            _ => self.run_agents(),
        }
    }

    fn settle(&mut self) -> Checked {
        for _ in 0..100 {
            if !(self.work(0)? | self.work(1)? | self.work(2)? | self.work(3)?) {
                return Ok(());
            }
        }
        Err(Violation::NeverResumed)
    }

    fn any_node(&mut self) -> NodeId {
        *self.machines.keys().nth(self.random.index(self.machines.len())).unwrap()
    }

    fn fault(&mut self, one_in: u64) -> bool {
        self.has_faults && self.random.below(one_in) == 0
    }

    fn tasks(&self) -> &VolumeTasks {
        self.cluster.state.volume_tasks()
    }

    fn planner(&self) -> VolumePlanner {
        VolumePlanner {
            state: Arc::new(self.cluster.state.clone()),
            tasks: self.tasks().clone(),
            agents: self.machines.iter().filter(|(_, one)| one.is_connected()).map(|(id, _)| *id).collect(),
            calls: self.calls.keys().copied().collect(),
            starts: Arc::default(),
            now: self.cluster.now,
        }
    }

    fn lead(&mut self) -> Result<bool, Violation> {
        let (id, planner) = (VolumeTaskId::from_random(self.cluster.bits()), self.planner());
        let Some(next) = planner.next(id).or_else(|| planner.next_due(id)) else { return Ok(false) };
        self.commit(next).map(|()| true)
    }

    fn respond(&mut self) -> Result<bool, Violation> {
        let Some((id, task)) = self.calls.pop_first() else { return Ok(false) };
        let result = self.perform(&task)?;
        // Without a fault, the response reaches the leader.
        if !self.fault(8)
            && let Some(next) = self.planner().report(id, task.version, result)
        {
            if task.work.source().is_none() {
                self.check_choice(next.update.task.as_ref().and_then(|next| next.work.source()))?;
            }
            self.commit(next)?;
        }
        Ok(true)
    }

    fn commit(&mut self, Transition { mut update, calls_agent }: Transition) -> Checked {
        if self.without == Some(Safeguard::FailedLoadsAreRecorded) {
            update.effects.retain(|effect| !matches!(effect, VolumeEffect::Replica(one) if matches!(&one.change, VolumeChange::Loaded { problem } if !problem.is_empty())));
        }
        self.delayed = Some(update.clone()).filter(|one| one.task.is_some());
        if update.task.is_some() && self.fault(16) {
            return self.crash_leader();
        }
        if !self.apply(update.clone())? {
            return Err(Violation::RejectedTransition);
        }
        self.calls.extend(update.task.filter(|_| calls_agent).map(|task| (task.id, task)));
        Ok(())
    }

    /// Returns whether the masters accepted the update.
    fn apply(&mut self, update: VolumeUpdate) -> Result<bool, Violation> {
        let task = update.task.clone();
        let moved_to = update.effects.iter().find_map(|effect| match effect {
            VolumeEffect::Moved(moved) | VolumeEffect::MovedBack(moved) => Some(moved.to),
            _ => None,
        });
        let original = self.original_after(&update);
        let is_accepted = self.cluster.apply(CommandKind::VolumeTask(update)).outcome.is_ok();
        self.original = if is_accepted { original } else { self.original };
        if let Some(task) = task.filter(|_| is_accepted) {
            self.close_calls(|call| call.id == task.id)?;
            if let Some(node) = moved_to {
                self.supersede_other_copies(node, true);
            } else if matches!(
                (&task.work, task.step),
                (VolumeWork::Restore(_), TaskStep::Starting | TaskStep::Succeeded)
            ) {
                self.supersede_other_copies(task.node, task.adopts_copy());
            }
        }
        Ok(is_accepted)
    }

    /// An agent may have finished its work just before its call is closed.
    fn close_calls(&mut self, is_closed: impl Fn(&VolumeTask) -> bool) -> Checked {
        for task in self.calls.clone().into_values().filter(|task| is_closed(task)) {
            self.calls.remove(&task.id);
            if self.fault(2) {
                self.perform(&task)?;
            }
        }
        Ok(())
    }

    fn crash_leader(&mut self) -> Checked {
        let steps: Vec<_> = self.tasks().active().map(|task| task.step).collect();
        self.crashed_in.extend(steps);
        self.close_calls(|_| true)
    }
}

#[test]
#[expect(clippy::disallowed_methods, reason = "only selects the number of seeds")]
fn invariants_hold_under_random_faults() {
    let seeds = if std::env::var("SKEIN_TEST_ALL").is_ok() { SEEDS } else { SEEDS / 5 };
    let (mut crashed_in, mut failures) = (BTreeSet::new(), Vec::new());
    for seed in 0..seeds {
        let mut simulation = Simulation::new(seed, None);
        if let Err(violation) = simulation.run() {
            let state = &simulation.cluster.state;
            let events: Vec<_> = state.events().map(|event| &event.message).collect();
            failures.push(format!("seed {seed}: {violation:?} after {events:#?}"));
        }
        crashed_in.append(&mut simulation.crashed_in);
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
    assert_eq!(
        crashed_in.len(),
        TaskStep::Succeeded as usize,
        "a leader crashed in every step: {crashed_in:?}"
    );
}

#[test]
fn each_missing_safeguard_is_found() {
    for (safeguard, violation) in [
        (Safeguard::FailedLoadsAreRecorded, Violation::UsedPartialData),
        (Safeguard::BootedMachinesAreFenced, Violation::TwoWriters),
        (Safeguard::NewVolumesAreNotSaved, Violation::DeletedLastGoodBackup),
        (Safeguard::RecoveriesCancelRestores, Violation::RepeatedRestore),
        (Safeguard::OriginalsAreRestorePoints, Violation::RestoredOlderPoint),
    ] {
        let is_found = (0..SEEDS).any(|seed| Simulation::new(seed, Some(safeguard)).run() == Err(violation));
        assert!(is_found, "no seed shows {violation:?} without {safeguard:?}");
    }
}

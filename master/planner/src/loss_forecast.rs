//! Predicts what the loss of a node does to a stack, by marking the node as down in a copy of the state.
//!
//! Invariant: placement is never estimated. The real planner decides which replicas restart, and the rules for lost
//! nodes decide which are restored. A pool that would add a machine is not considered.
//!
//! See `reboots::impact` for planned outages.

#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use skein_common::{
    InstanceId, NodeId, ServiceId, Timestamp,
    instance::{Instance, InstancePhase, Slot},
    node::{Liveness, Node},
};
use skein_master_state::{
    ClusterState, CommandKind,
    command::LivenessChange,
    state::{DataKind, Service},
    status::RunState,
};

use crate::{
    data_placement::{PlannedNodes, Replica},
    disruption::{LostWriter, waiting_replacement},
    node_loss::lost_replicas,
    orchestrator::dry_run::DryRun,
    start_checks::StartSurvey,
    volume_backups::protection::{BackupGap, backup_copies, protection_on, replica_named},
    volume_tasks::{sharers, whole_restore},
};

type ReplicaKey = (ServiceId, Slot);

/// A rejected replica tries one more node after each backoff. After this many, the planner forgets the first
/// rejections, and returns to those nodes.
const MAX_BACKOFFS: usize = 6;

/// What happens to a running replica.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ReplicaFate {
    Stays,
    /// It starts on another node, this long after the loss has been detected.
    Restarts {
        after: Duration,
        data: RestartData,
    },
    Waits(WaitCause),
}

/// The data with which a replica restarts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum RestartData {
    NoneNeeded,
    /// The standby has every acknowledged write.
    Replicated,
    Backup,
    /// It has written to a host path or an anonymous volume, and starts without those files.
    LeftBehind,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WaitCause {
    /// The remaining masters are no majority, so nothing is scheduled.
    NoQuorum,
    /// The replica of a global service belongs to the node.
    GlobalService,
    /// Its data, or that of a service with which it must run, is on the node.
    Data,
    /// Its only data is in an anonymous volume at this path, which no backup contains.
    AnonymousVolume(String),
    /// The standby of its replicated volumes has this name, and is not in sync.
    SingleCopy(String),
    /// Its restore on node loss is refused for this reason.
    NotRestored(String),
    /// Its project's home ties it to the node. The text includes the remedy.
    Home(String),
    /// It must not run twice, and the node may only be unreachable.
    RunsOnce,
    /// It is the only writer of files on shared storage, which the node may still reach.
    SharedStorage,
    /// No other node stores its pushed image.
    Image,
    /// The nodes on which it may run would reject it. This is the reason of one of them.
    CannotStart(String),
    /// The scheduler's explanation.
    NoNode(String),
}

/// A volume or host path of the stack on the node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DataAtRisk {
    pub source: String,
    /// The latest backup that would survive the node. `None` = all of the data would be lost.
    pub last_backup: Option<Timestamp>,
    /// The time between the next two scheduled backups.
    pub backup_interval: Option<Duration>,
    pub gap: Option<BackupGap>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LossForecast {
    pub node: NodeId,
    pub loses_quorum: bool,
    /// The running replicas of the stack. Jobs are omitted.
    pub replicas: BTreeMap<ReplicaKey, ReplicaFate>,
    pub data: Vec<DataAtRisk>,
}

/// Predicts losses for one stack.
#[derive(Debug)]
pub struct LossForecaster<'a> {
    /// The cluster after the changes in progress, which would otherwise look like consequences of a loss.
    settled: DryRun,
    /// The simulated agents start every instance, including those that keep failing.
    failing: BTreeSet<InstanceId>,
    stack: &'a str,
    /// The hosts of the voting masters' API addresses.
    voters: &'a [String],
}

impl<'a> LossForecaster<'a> {
    #[must_use]
    pub fn new(state: &ClusterState, stack: &'a str, voters: &'a [String], now: Timestamp) -> Self {
        let mut settled = DryRun::new(state, now);
        settled.settle();
        let instances = state.services_of_stack(stack).flat_map(|one| state.instances_of(one.id));
        let failing = instances.filter(|one| RunState::of(state, one) == RunState::Failing).map(|one| one.id);
        Self { settled, failing: failing.collect(), stack, voters }
    }

    /// Lets the nodes reject the replicas whose needs they do not meet.
    #[must_use]
    pub fn with_starts(mut self, starts: StartSurvey) -> Self {
        self.settled.starts = Some(Arc::new(starts));
        self
    }

    /// The nodes that are not down: first those with replicas or data of the stack, and then by name.
    #[must_use]
    pub fn nodes(&self) -> Vec<&Arc<Node>> {
        let state = &self.settled.state;
        let slots = self.services().flat_map(|one| {
            state
                .volumes()
                .known_slots(one.id)
                .into_iter()
                .filter_map(|slot| state.volumes().data_node(one.id, slot))
        });
        let used: BTreeSet<_> = self.running().filter_map(|one| one.node).chain(slots).collect();
        let mut nodes: Vec<_> = state.nodes().filter(|node| node.liveness != Liveness::Down).collect();
        nodes.sort_by_key(|node| (!used.contains(&node.id), &node.description.name));
        nodes
    }

    #[must_use]
    pub fn forecast(&self, node: &Node) -> LossForecast {
        let loses_quorum = self.loses_quorum(node);
        let mut replicas = self.fates(node);
        for before in self.running().filter(|_| loses_quorum) {
            // Nothing is scheduled or preempted. A replica that would wait anyway keeps that cause.
            let Some(fate) = replicas.get_mut(&(before.service, before.slot)) else { continue };
            if before.node != Some(node.id) {
                *fate = ReplicaFate::Stays;
            } else if !matches!(fate, ReplicaFate::Waits(_)) {
                *fate = ReplicaFate::Waits(WaitCause::NoQuorum);
            }
        }
        LossForecast { node: node.id, loses_quorum, replicas, data: self.data_at_risk(node.id) }
    }

    fn services(&self) -> impl Iterator<Item = &Service> {
        let state = &self.settled.state;
        let own = state.services_of_stack(self.stack).map(AsRef::as_ref);
        own.filter(|one: &&Service| one.owner.is_none() && !one.spec.mode.is_job() && !state.is_retired(one))
    }

    fn running(&self) -> impl Iterator<Item = &Instance> {
        let state = &self.settled.state;
        let instances = self.services().flat_map(|one| state.instances_of(one.id)).map(AsRef::as_ref);
        instances.filter(|one| state.is_serving(one) && !self.failing.contains(&one.id))
    }

    fn loses_quorum(&self, lost: &Node) -> bool {
        let is_node =
            |host: &String| self.settled.state.nodes().any(|node| node.description.address == *host);
        let has_unmatched = !self.voters.iter().all(is_node);
        let masters_on = |node: &Node| {
            let by_address = self.voters.iter().filter(|host| **host == node.description.address).count();
            // A voter may advertise another address than the agent of its machine. Otherwise, that master has no vote.
            by_address.max((has_unmatched && node.maintenance.machine.has_master).into())
        };
        let down = self.settled.state.nodes().filter(|node| node.liveness == Liveness::Down);
        let missing = masters_on(lost) + down.map(|node| masters_on(node)).sum::<usize>();
        masters_on(lost) > 0 && 2 * missing >= self.voters.len()
    }

    fn fates(&self, node: &Node) -> BTreeMap<ReplicaKey, ReplicaFate> {
        let (mut run, lost_at) = (self.settled.clone(), self.settled.now());
        let verdict = LivenessChange {
            node: node.id,
            liveness: Liveness::Down,
            reason: String::new(),
            drawn_from: run.state.node(node.id).map(|node| node.modified_revision).unwrap_or_default(),
        };
        // A verdict is never rejected.
        drop(run.command(CommandKind::JudgeNodes { verdicts: vec![verdict] }));

        // Nothing changes between the delays that the services have declared.
        let delays = self.services().flat_map(|one| {
            let restore = one.spec.backup.as_ref().and_then(|policy| policy.on_node_loss);
            [Duration::ZERO]
                .into_iter()
                .chain(one.spec.failover_after())
                .chain(restore.map(|rule| rule.after))
        });
        let mut fates = BTreeMap::new();
        for after in delays.collect::<BTreeSet<_>>() {
            run.pass_time(lost_at + after);
            run.settle();
            let (restores, mut retried) = (restores(&run, node.id), None);
            for before in self.running() {
                let key = (before.service, before.slot);
                // The first restart counts, whereas a later one of another replica may still preempt one that stays.
                if !matches!(fates.get(&key), Some(ReplicaFate::Restarts { .. })) {
                    let mut fate = self.fate(&run, before, restores.get(&key), after);
                    if let (ReplicaFate::Waits(_), Some(cause)) = (&fate, self.rejection(&run, key)) {
                        let retried = retried.get_or_insert_with(|| after_backoffs(&run));
                        fate = match self.fate(retried, before, None, after) {
                            ReplicaFate::Waits(_) => ReplicaFate::Waits(WaitCause::CannotStart(cause)),
                            restart => restart,
                        };
                    }
                    fates.insert(key, fate);
                }
            }
        }
        fates
    }

    /// Why a node has rejected the replica since the loss.
    fn rejection(&self, run: &DryRun, (service, slot): ReplicaKey) -> Option<String> {
        let mut new =
            run.state.instances_in(service, slot).filter(|one| self.settled.state.instance(one.id).is_none());
        let rejected = new.find(|one| one.observed.progress.phase == InstancePhase::Rejected)?;
        Some(rejected.observed.message.clone())
    }

    fn fate(
        &self,
        run: &DryRun,
        before: &Instance,
        restore: Option<&Result<(), String>>,
        after: Duration,
    ) -> ReplicaFate {
        let state = &run.state;
        let Some(now) = state.instances_in(before.service, before.slot).find(|one| state.is_serving(one))
        else {
            return match restore {
                Some(Ok(())) => ReplicaFate::Restarts { after, data: RestartData::Backup },
                Some(Err(reason)) => ReplicaFate::Waits(WaitCause::NotRestored(reason.clone())),
                None => ReplicaFate::Waits(wait_cause(run, before)),
            };
        };
        if now.id == before.id {
            return ReplicaFate::Stays;
        }
        let images = state.spec_of(now).into_iter().flat_map(|spec| spec.pushed_references());
        let is_up = |id: &NodeId| state.node(*id).is_some_and(|node| node.liveness != Liveness::Down);
        if images.filter_map(|one| state.image(one)).any(|image| !image.holders.iter().any(is_up)) {
            return ReplicaFate::Waits(WaitCause::Image);
        }
        let records = self.settled.state.volumes().data_of(before);
        let data = match records.iter().all(|one| state.volumes().mirror_with(&one.source).is_some()) {
            _ if records.is_empty() || now.node == before.node => RestartData::NoneNeeded,
            true => RestartData::Replicated,
            false => RestartData::LeftBehind,
        };
        ReplicaFate::Restarts { after, data }
    }

    fn data_at_risk(&self, node: NodeId) -> Vec<DataAtRisk> {
        let (state, now) = (&self.settled.state, self.settled.now());
        let mut data = state.volumes().data_on(node, now);
        let is_in_sync = |volume: &str| {
            state.volumes().mirror_with(volume).is_some_and(|one| state.volumes().is_in_sync(one))
        };
        data.retain(|one| {
            !matches!(one.kind, DataKind::Image | DataKind::Backups) && !is_in_sync(&one.source)
        });
        // A service of another stack may back up the same data, so the protection considers all of them.
        let mut protection = protection_on(state, node, &data, now);
        let own = data.iter().filter_map(|one| {
            let (service, _) = replica_named(state, node, &one.owner)?;
            (service.spec.stack() == self.stack).then_some(())?;
            let protection = protection.remove(one.source.as_str())?;
            let last_backup = protection.last_backup.filter(|at| backup_copies(state, node, *at) > 0);
            let backup_interval = state
                .backup_policy(service)
                .and_then(|policy| Some(policy.overdue(now)?.since(policy.due(Some(now), now)?)));
            Some(DataAtRisk { source: one.source.clone(), last_backup, backup_interval, gap: protection.gap })
        });
        own.collect()
    }
}

fn after_backoffs(run: &DryRun) -> DryRun {
    let mut run = run.clone();
    for _ in 0..MAX_BACKOFFS {
        let next = run.state.pending().map(|one| one.not_before).filter(|at| *at > run.now()).max();
        let Some(next) = next else { break };
        run.pass_time(next);
        run.settle();
    }
    run
}

/// The replicas that the masters restore by now, with those that share their volumes, and those that they refuse to.
fn restores(run: &DryRun, lost: NodeId) -> BTreeMap<ReplicaKey, Result<(), String>> {
    let (state, mut found) = (&run.state, BTreeMap::new());
    let starts = run.starts.clone().unwrap_or_default();
    for replica in lost_replicas(state, &starts, run.now()).into_iter().filter(|one| one.origin == lost) {
        let (service, slot) = (replica.service, replica.slot);
        let last = state.volumes().backups_of(service, slot).last;
        let target = replica.target.and_then(|target| match last.map(|at| backup_copies(state, lost, at)) {
            Some(1..) => Ok(target),
            _ => Err("no other node has its backup".to_owned()),
        });
        if let Some((target, own)) = target.as_ref().ok().zip(state.service(service)) {
            let volumes = state.volumes().volume_names(own, slot);
            let work = whole_restore((service, slot), None, volumes, Some(lost));
            // A sharer with a volume of its own still waits for that one.
            let is_covered = |(other, slot): &ReplicaKey| {
                let names = state.service(*other).map(|other| state.volumes().volume_names(other, *slot));
                names.unwrap_or_default().iter().all(|name| work.volumes.contains(name))
            };
            found.extend(
                sharers(state, &work, *target).into_iter().filter(is_covered).map(|key| (key, Ok(()))),
            );
        }
        found.entry((service, slot)).or_insert(target.map(drop));
    }
    found
}

fn wait_cause(run: &DryRun, before: &Instance) -> WaitCause {
    let state = &run.state;
    let Some(service) = state.service(before.service).filter(|one| !one.spec.mode.is_per_node()) else {
        return WaitCause::GlobalService;
    };
    if let Some(mirror) = state
        .volumes()
        .mirror_of(&service.spec)
        .filter(|one| !state.volumes().is_attached(one, one.record.primary))
    {
        return WaitCause::SingleCopy(state.node_name(mirror.record.standby));
    }
    let replica = Replica { state, service, slot: before.slot };
    let pin = replica.pin(service.generation, &PlannedNodes::new(), run.now());
    if pin.and_then(|pin| state.node(pin.node)).is_some_and(|node| node.liveness == Liveness::Down) {
        let data = state.volumes().data_of(before);
        return match (data.first(), service.spec.home_tie()) {
            (None, Some(tie)) => WaitCause::Home(tie.to_string()),
            (Some(first), _) if data.iter().all(|one| one.kind == DataKind::AnonymousVolume) => {
                WaitCause::AnonymousVolume(first.target.clone())
            }
            _ => WaitCause::Data,
        };
    }
    if state.instance(before.id).is_some_and(|lost| waiting_replacement(state, lost).is_some()) {
        return WaitCause::RunsOnce;
    }
    if LostWriter::of(state, service, before.slot, run.now()).is_some() {
        return WaitCause::SharedStorage;
    }
    let pending = state.instances_in(before.service, before.slot).find(|one| one.is_live());
    WaitCause::NoNode(pending.map(|one| one.explanation.clone()).unwrap_or_default())
}

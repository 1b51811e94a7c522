//! Compares a state restored from a backup with the running containers, and decides what to do with each container.
//!
//! Invariant: a running instance is removed only for a listed reason, and a slot gets one live instance.
//!
//! The leader's sessions collect the agents' instances, and `apply` changes the state.

mod ended_work;
mod moved_volumes;
mod reopened;
mod schedules;

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use skein_common::{
    InstanceId, NodeId, Revision, ServiceId,
    instance::{DesiredState, Instance, InstancePhase, ObservedState, Slot, assignment::Assignment},
    node::{Liveness, Node},
    placeholder::PlaceholderValues,
    service::{ContainerSpec, Generation, RESTARTED_LABEL, ServiceSpec},
};

use self::ended_work::MAY_HAVE_RUN;
pub(crate) use self::ended_work::unaccounted_runs;
pub use self::{reopened::reopened, schedules::skipped_runs};
use crate::{
    assignment_sync::pull_policy,
    command::{AdoptedInstance, RecoveryCommand, UNKNOWN_VERSION},
    state::{ClusterState, Service},
    storage::data_locations::VolumeMove,
};

const UNKNOWN: &str =
    "its version is unknown to the masters, which would replace it: deploy its Compose file first";
const DEPLOYED: &str = "it will then be updated to the version that you deployed";

/// An instance that an agent holds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HeldInstance {
    pub node: NodeId,
    pub id: InstanceId,
    pub observed: ObservedState,
    /// The assignment that the agent received. `None` = it has not arrived in time.
    pub assignment: Option<Arc<Assignment>>,
}

/// An action taken when the recovery finishes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum RecoveryAction {
    /// The running instance becomes part of its service.
    Adopt,
    /// The running instance is stopped and removed.
    Remove,
    /// The recorded instance runs nowhere and is started again.
    Start,
    /// The node has not connected, so nothing is known of its instances.
    GiveUp,
}

/// A difference between the state and what runs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecoveryDifference {
    pub action: RecoveryAction,
    /// `None` for a node.
    pub instance: Option<InstanceId>,
    /// `web.2`; empty for a node.
    pub name: String,
    pub node: NodeId,
    /// Empty = there is nothing to add.
    pub reason: String,
    /// Something would be lost, so the user has to confirm it.
    pub needs_discard: bool,
}

/// All differences, and the command that finishes the recovery.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct RecoveryComparison {
    pub findings: Vec<RecoveryDifference>,
    adopt: Vec<AdoptedInstance>,
    /// Specs for services whose instances run a version that is not in the state.
    specs: BTreeMap<ServiceId, Arc<ServiceSpec>>,
    forget: Vec<InstanceId>,
    moves: Vec<VolumeMove>,
}

/// The instance that has each slot.
type SlotOwners = BTreeMap<(ServiceId, Slot), InstanceId>;

/// How the version that an instance runs compares with the service.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum VersionMatch {
    Current,
    /// The user has deployed another one during the recovery.
    Outdated,
    /// The service was updated after the backup, and not deployed again.
    Unknown,
}

/// Why a running instance is not adopted.
struct AdoptionRejection {
    reason: String,
    needs_discard: bool,
}

impl HeldInstance {
    /// Whether the previous masters wanted it to run.
    fn is_wanted(&self) -> bool {
        self.assignment.as_ref().is_none_or(|assignment| assignment.desired == DesiredState::Run)
    }

    /// Whether its process has exited with 0 without being stopped; `None` = not known.
    fn has_completed(&self) -> Option<bool> {
        if (self.observed.progress.phase, self.observed.exit_code) != (InstancePhase::Stopped, Some(0)) {
            return Some(false);
        }
        let assignment = self.assignment.as_ref()?;
        if assignment.desired == DesiredState::Run { Some(true) } else { assignment.known.completed }
    }

    fn runs(&self) -> bool {
        self.is_wanted() && !self.observed.progress.phase.is_terminal()
    }
}

impl RecoveryComparison {
    /// Compares the state with the agents' instances. `connected` lists the nodes whose agents have reported them.
    #[must_use]
    pub fn new(state: &ClusterState, connected: &BTreeSet<NodeId>, held: &[HeldInstance]) -> Self {
        let mut found = Self::default();
        // An instance that was still pending in the backup is adopted like an unknown one.
        let recorded = |one: &&HeldInstance| state.instance(one.id).filter(|known| known.node.is_some());
        let present: BTreeSet<InstanceId> = held
            .iter()
            .filter(|one| one.is_wanted() || one.has_completed() == Some(true))
            .filter_map(|one| Some(recorded(&one)?.id))
            .collect();
        let running = held.iter().filter(|one| one.runs());
        let (known, mut unknown): (Vec<_>, Vec<_>) = running.partition(|one| recorded(one).is_some());
        let holders = known.iter().filter_map(recorded).filter(|instance| instance.is_live());
        let mut taken: SlotOwners = holders.map(|one| ((one.service, one.slot), one.id)).collect();
        // Of two instances in one slot, the newer one stays.
        unknown.sort_by_key(|one| {
            let generation = one.assignment.as_ref().map(|assignment| assignment.generation);
            Reverse((generation, one.observed.is_ready(), one.id))
        });
        for one in unknown {
            found.judge(state, one, &mut taken);
        }
        for one in held.iter().filter(|one| !one.runs()) {
            found.judge_ended(state, one, &mut taken, connected);
        }
        for instance in state.instances().filter(|one| one.is_live() && !present.contains(&one.id)) {
            found.record_missing(state, instance, &mut taken, connected);
        }
        found.follow_moved_volumes(state, held);
        found.record_stopped_data(state, held);
        let absent = state.nodes().filter(|node| !connected.contains(&node.id));
        found.findings.extend(absent.map(|node| give_up(node)));
        found.findings.sort_by(|a, b| (a.action, &a.name, a.node).cmp(&(b.action, &b.name, b.node)));
        found
    }

    /// The command that applies all findings.
    #[must_use]
    pub fn finish(self) -> RecoveryCommand {
        let specs = self.specs.into_iter().collect();
        RecoveryCommand::Finish { adopt: self.adopt, specs, forget: self.forget, moves: self.moves }
    }

    fn judge(&mut self, state: &ClusterState, held: &HeldInstance, taken: &mut SlotOwners) {
        let service = held.assignment.as_ref().map(|assignment| assignment.service_name.as_str());
        let slot = held.assignment.as_ref().map_or(0, |assignment| assignment.slot);
        let slot = if slot == 0 { Slot::Node(held.node) } else { Slot::Number(slot) };
        let name = service.map_or_else(String::new, |service| state.named(service, slot));
        let (action, reason, needs_discard) = match place(state, held, taken) {
            Ok((new, version)) => {
                taken.insert((new.service, new.slot), new.id);
                if new.generation == UNKNOWN_VERSION {
                    self.keep_spec(state, new.service, held);
                }
                let (reason, needs_discard) = match (version, reverted_setting(state, new.service, held)) {
                    (VersionMatch::Unknown, _) => (UNKNOWN.to_owned(), true),
                    (_, Some(reason)) => (reason, true),
                    (VersionMatch::Outdated, None) => (DEPLOYED.to_owned(), false),
                    (VersionMatch::Current, None) => (String::new(), false),
                };
                self.adopt.push(new);
                (RecoveryAction::Adopt, reason, needs_discard)
            }
            Err(AdoptionRejection { reason, needs_discard }) => {
                (RecoveryAction::Remove, reason, needs_discard)
            }
        };
        let (instance, node) = (Some(held.id), held.node);
        self.findings.push(RecoveryDifference { action, instance, name, node, reason, needs_discard });
    }

    /// Keeps a completion that is newer than the backup, and discards an exit that only looks like one.
    fn judge_ended(
        &mut self,
        state: &ClusterState,
        held: &HeldInstance,
        taken: &mut SlotOwners,
        connected: &BTreeSet<NodeId>,
    ) {
        let is_news = |known: &Instance| {
            state.recovery().is_some_and(|open| known.history.iter().any(|one| one.revision > open.since))
        };
        match (state.instance(held.id).filter(|known| known.node.is_some()), held.has_completed()) {
            (Some(known), Some(false)) if known.has_completed() && is_news(known) => {
                self.record_missing(state, known, taken, connected);
            }
            (None, Some(true)) => {
                if let Ok((new, VersionMatch::Current)) = place(state, held, taken) {
                    taken.insert((new.service, new.slot), new.id);
                    self.adopt.push(AdoptedInstance { address: None, ..new });
                }
            }
            _ => {}
        }
    }

    /// Stores the spec that the instance runs, so that its agent can restart it until it is replaced. The most recent
    /// instance is evaluated first.
    fn keep_spec(&mut self, state: &ClusterState, service: ServiceId, held: &HeldInstance) {
        let (Some(service), Some(assignment)) = (state.service(service), &held.assignment) else { return };
        let spec = || ServiceSpec {
            container: assignment.container.clone(),
            resources: assignment.resources,
            restart: assignment.restart,
            ..ServiceSpec::clone(&service.spec)
        };
        self.specs.entry(service.id).or_insert_with(|| Arc::new(spec()));
    }

    /// Records a live instance of the state that no agent holds.
    fn record_missing(
        &mut self,
        state: &ClusterState,
        instance: &Instance,
        taken: &mut SlotOwners,
        connected: &BTreeSet<NodeId>,
    ) {
        let slot = (instance.service, instance.slot);
        let is_replaced = taken.contains_key(&slot);
        let node = instance.node.filter(|node| connected.contains(node));
        if is_replaced || node.is_some() {
            self.forget.push(instance.id);
        }
        let node = node.filter(|_| !is_replaced && wants_another(state, instance.service, taken));
        if let Some(node) = node {
            taken.insert(slot, instance.id);
            let (action, reason) = match state.service(instance.service) {
                Some(job) if ended_work::is_single_attempt(state, job) => {
                    (RecoveryAction::Remove, MAY_HAVE_RUN)
                }
                _ => (
                    RecoveryAction::Start,
                    "it was running when the backup was taken, but is not running now",
                ),
            };
            self.findings.push(RecoveryDifference {
                action,
                instance: Some(instance.id),
                name: state.instance_name(instance),
                node,
                reason: reason.to_owned(),
                needs_discard: false,
            });
        }
    }
}

/// The names of nodes that count as up but have not yet reported their instances to the leader. Within seconds of a
/// leader change, they have either reported or no longer count as up.
#[must_use]
pub fn late_nodes(state: &ClusterState, reported: &BTreeSet<NodeId>) -> Vec<String> {
    let is_late = |node: &&Arc<Node>| node.liveness == Liveness::Ready && !reported.contains(&node.id);
    state.nodes().filter(is_late).map(|node| node.description.name.clone()).collect()
}

/// Whether the planner will start another instance of the service. A user may have scaled or deleted it in the
/// meantime.
fn wants_another(state: &ClusterState, id: ServiceId, taken: &SlotOwners) -> bool {
    let Some(service) = state.service(id).filter(|service| service.is_active()) else {
        return false;
    };
    let held = taken.range((id, Slot::Number(0))..).take_while(|((owner, _), _)| *owner == id).count();
    service.spec.replicas().is_none_or(|replicas| u32::try_from(held).is_ok_and(|held| held < replicas))
}

fn give_up(node: &Node) -> RecoveryDifference {
    let name = &node.description.name;
    RecoveryDifference {
        action: RecoveryAction::GiveUp,
        instance: None,
        name: String::new(),
        node: node.id,
        reason: format!(
            "it has not connected: start its agent, or remove it with skein node rm {name} --force"
        ),
        needs_discard: true,
    }
}

/// Finds the slot and the generation of an instance that the state does not know.
fn place(
    state: &ClusterState,
    held: &HeldInstance,
    taken: &SlotOwners,
) -> Result<(AdoptedInstance, VersionMatch), AdoptionRejection> {
    let lost = |reason| AdoptionRejection { reason, needs_discard: true };
    let settled = |reason| AdoptionRejection { reason, needs_discard: false };
    let Some(assignment) = &held.assignment else {
        return Err(lost(
            "its agent does not report which service it belongs to: upgrade the agent".to_owned(),
        ));
    };
    let name = &assignment.service_name;
    // A service that was deployed again has a new id.
    let service = state.service(assignment.service).or_else(|| state.service_by_name(name));
    let Some(service) = service else {
        return Err(lost(format!(
            "the service {name} is newer than the backup: deploy its Compose file first"
        )));
    };
    if service.deleting {
        return Err(settled(format!("the service {name} is being deleted")));
    }
    let Some(node) = state.node(held.node) else {
        return Err(settled("its node was removed".to_owned()));
    };
    let slot = match service.spec.mode.is_per_node() {
        true => Slot::Node(held.node),
        false => Slot::Number(assignment.slot.max(1)),
    };
    if taken.contains_key(&(service.id, slot)) {
        return Err(settled("another instance has replaced it".to_owned()));
    }
    if let Some(address) =
        assignment.network.address().filter(|address| held.runs() && !state.can_keep_address(node, *address))
    {
        return Err(lost(format!("the backup does not allow its address {address} on this node")));
    }
    let generation = generation(state, service, node, slot, assignment, !held.runs());
    let version = match generation {
        Some(generation) if generation == service.generation => VersionMatch::Current,
        _ if was_deployed(state, service) => VersionMatch::Outdated,
        _ => VersionMatch::Unknown,
    };
    let new = AdoptedInstance {
        id: held.id,
        service: service.id,
        slot,
        generation: generation.unwrap_or(UNKNOWN_VERSION),
        node: held.node,
        ports: assignment.ports.clone(),
        address: assignment.network.address(),
        lineage: assignment.lineage,
        devices: assignment.devices.clone(),
        observed: held.observed.clone(),
    };
    Ok((new, version))
}

/// What the restore has reverted outside the instance's spec, if that would stop the instance or change its secrets.
fn reverted_setting(state: &ClusterState, service: ServiceId, held: &HeldInstance) -> Option<String> {
    let (service, node, open) = (state.service(service)?, state.node(held.node)?, state.recovery()?);
    if !node.suits(&service.spec) {
        return Some(format!(
            "the labels of {} exclude it, so it would be stopped: set them with skein node label, or deploy its \
             Compose file",
            node.description.name
        ));
    }
    let mut secrets = held.assignment.as_ref()?.container.configs.iter().filter(|mount| mount.secret);
    let newer = secrets.find(|mount| {
        state.access().secrets.get(&mount.config).is_some_and(|secret| {
            // A version that was set again during the recovery has another ID.
            secret.versions.iter().all(|one| Some(one.id) != mount.id && one.set_at <= open.backup_created_at)
        })
    })?;
    Some(format!(
        "its version of the secret {} is newer than the backup, and would be reverted: set the secret again",
        newer.config
    ))
}

/// Whether a user has created or updated the service during the recovery.
fn was_deployed(state: &ClusterState, service: &Service) -> bool {
    let changed = service.rollout.as_ref().map_or(Revision::default(), |rollout| rollout.since);
    state.recovery().is_some_and(|open| service.created_revision.max(changed) > open.since)
}

/// The latest generation that matches the agent's assignment. The generation number from the previous masters is
/// meaningless, because the service may have been redeployed.
fn generation(
    state: &ClusterState,
    service: &Service,
    node: &Node,
    slot: Slot,
    assignment: &Assignment,
    has_ended: bool,
) -> Option<Generation> {
    let comparable = |container| {
        let mut container = without_ids(container);
        // Every `up` gives a completed service another label, which neither the backup nor the files have.
        container.labels.retain(|name, _| !has_ended || name != RESTARTED_LABEL);
        container.pull = pull_policy(&container, false);
        // A path at home is created only until its first use.
        for options in container.mounts.iter_mut().map(|mount| &mut mount.options) {
            options.create &= options.home.is_none();
        }
        container
    };
    let runs = |generation: &Generation| {
        state.spec(service.id, *generation).is_some_and(|spec| {
            let names = PlaceholderValues {
                node,
                service: assignment.service,
                spec,
                instance: assignment.instance,
                slot,
            };
            // A job's assignment has the restarts that its backoff limit leaves.
            let mut restart = assignment.restart;
            if spec.mode.is_job() {
                (restart.max_attempts, restart.window) = (spec.restart.max_attempts, spec.restart.window);
            }
            let mut container = names.container();
            state.volumes().bind_mirrors(&mut container.mounts);
            state.volumes().bind_home_paths(&mut container.mounts, &service.spec, node.id);
            comparable(container) == comparable(assignment.container.clone())
                && spec.resources == assignment.resources
                && spec.restart.fixed_part() == restart.fixed_part()
        })
    };
    let mut generations: Vec<_> = service.stored_generations().collect();
    generations.sort_unstable();
    generations.into_iter().rev().find(runs)
}

/// A config that was created again has a new id. Its name has a hash of its content.
fn without_ids(mut container: ContainerSpec) -> ContainerSpec {
    container.configs.iter_mut().for_each(|mount| mount.id = None);
    container
}

#[cfg(test)]
mod tests;

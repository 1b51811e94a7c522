//! Chooses the backups that a copy receives and their nodes, and finds the data that none of them has.
//!
//! Invariant: data that shares a node in the source shares one in the copy, and no other data does. Replicas whose
//! volumes have the same names therefore stay apart.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    path::Path,
    sync::Arc,
};

use skein_common::{NodeId, instance::Slot, node::Node, service::ServiceSpec};
use skein_master_state::{
    seal::{CopyPurpose, Seal},
    state::{
        DataKind, DataRecord, Service,
        volumes::{HostPath, anonymous_name},
    },
    storage::{
        copies::CopyStep,
        operations::{OperationState, OperationStep, StepWork},
        volume_tasks::BackupSource,
    },
    workloads::deployments::DeployStack,
};

use super::{CopyRequest, CopySurvey, step, upkeep::MEMORY_RESERVE};
use crate::volume_tasks::{ReplicaKey, VolumePlanner, catalog::Snapshot, shortened, stack_points};

/// A replica of the source, with its service in the copy unless that is omitted.
type CopiedReplica<'a> = (&'a Service, Slot, Option<&'a ServiceSpec>);

pub(super) struct DataPlan {
    pub steps: Vec<OperationStep>,
    pub writes: Vec<(NodeId, BackupSource)>,
    pub uncovered: Vec<String>,
}

/// A replica of the source that has a backup, or is about to get one.
struct SavedReplica<'a> {
    service: &'a Service,
    slot: Slot,
    origin: Option<NodeId>,
    latest: Option<BackupSource>,
    /// The names in the backup; empty = it is a dump.
    volumes: Vec<String>,
    /// The copy's service that receives the backup.
    into: &'a ServiceSpec,
}

impl VolumePlanner {
    pub(super) fn plan_data(
        &self,
        request: &CopyRequest,
        survey: &CopySurvey,
        seal: &Seal,
        copy: &DeployStack,
    ) -> Result<DataPlan, String> {
        let mut steps = if request.takes_backup() { self.backup_steps(&seal.source) } else { Vec::new() };
        let backups = stack_points::choose(&self.state, &seal.source, &survey.backups, request.at);
        let replicas = self.copied_replicas(seal, copy);
        let fresh = request.takes_backup().then_some(&steps[..]);
        let mut saved: Vec<_> = replicas
            .iter()
            .filter_map(|one| self.saved_replica(*one, fresh, &backups, (seal, copy)))
            .collect();
        // Dumps come last. A shared volume is restored once, from the latest backup that has it.
        saved.sort_by_key(|one| {
            (one.volumes.is_empty(), Reverse(one.latest.as_ref().map(|one| one.created_at)))
        });
        let copied = replicas.iter().filter(|(.., into)| into.is_some());
        let lacking = copied.flat_map(|&(service, slot, _)| {
            self.unsaved(service, slot, &saved).into_iter().map(move |text| ((service, slot), text))
        });
        // A user who has turned a service's backups off expects it to come back empty.
        let (failing, uncovered): (Vec<_>, Vec<_>) = lacking.partition(|((service, _), _)| {
            request.purpose == CopyPurpose::Drill && service.spec.accepts_backups()
        });
        if let Some(&((service, slot), _)) = failing.first() {
            let work = CopyStep::Restore { service: service.id, slot, backup: None, into: String::new() };
            let all = Vec::from_iter(failing.iter().map(|(_, text)| text.as_str())).join("; ");
            let message = shortened(&format!("{all}: back it up, or list it in x-skein.data.disposable"));
            let failed = step(&self.state.slot_name(service, slot), work);
            steps.push(OperationStep { state: OperationState::Failed, message, ..failed });
        } else if saved.is_empty() && !request.takes_backup() {
            let source = &seal.source;
            return Err(format!("no backup of {source} can be restored into a copy: see skein volume ls"));
        }
        let (nodes, mut writes) = (self.choose_nodes(survey, seal, copy, &saved)?, Vec::new());
        let first_dump = saved.iter().position(|one| one.volumes.is_empty());
        for (position, one) in saved.into_iter().enumerate() {
            let (node, slot, into) = (nodes[&one.origin], one.slot, one.into.name.clone());
            self.check_subpaths(copy, one.into, node)?;
            writes.extend(one.latest.clone().map(|backup| (node, backup)));
            steps.extend((first_dump == Some(position)).then(|| step(&seal.stack, CopyStep::StartLoaders)));
            let backup = one.latest.filter(|_| !request.takes_backup());
            let work = CopyStep::Restore { service: one.service.id, slot, backup, into };
            steps.push(OperationStep {
                node: Some(node),
                ..step(&self.state.slot_name(one.service, slot), work)
            });
        }
        Ok(DataPlan { steps, writes, uncovered: uncovered.into_iter().map(|(_, text)| text).collect() })
    }

    /// An older engine would reject the container, and a drill would blame the backups.
    fn check_subpaths(&self, copy: &DeployStack, into: &ServiceSpec, node: NodeId) -> Result<(), String> {
        let engine = self.state.node(node).map(|one| one.description.runtime_version.as_str());
        let major =
            engine.and_then(|text| text.strip_prefix("docker ")?.split('.').next()?.parse::<u32>().ok());
        let mut mounts = copy.services.iter().flat_map(|spec| &spec.container.mounts);
        let nested = mounts.find(|one| {
            !one.options.subpath.is_empty() && into.local_volumes().any(|own| own.source == one.source)
        });
        nested.filter(|_| major.is_some_and(|major| major < 26)).map_or(Ok(()), |mount| {
            Err(format!(
                "the source of the mount at {} is inside another writable path, so a copy needs Docker 26 or newer: \
                 upgrade Docker on {}, or move that path out",
                mount.target,
                self.state.node_name(node)
            ))
        })
    }

    fn copied_replicas<'a>(&'a self, seal: &'a Seal, copy: &'a DeployStack) -> Vec<CopiedReplica<'a>> {
        let mut found = Vec::new();
        for service in self.state.services_of_stack(&seal.source) {
            let name = seal.own_name(&service.spec.name);
            let own = copy.services.iter().find(|spec| spec.name == name).map(AsRef::as_ref);
            let last =
                Slot::Number(own.unwrap_or(&service.spec).replicas().map_or(u32::MAX, |count| count.max(1)));
            let slots = self.state.volumes().known_slots(service.id).into_iter();
            let slots = slots.filter(|slot| matches!(slot, Slot::Node(_)) || *slot <= last);
            found.extend(slots.map(|slot| (&**service, slot, own)));
        }
        found
    }

    /// `fresh` = the steps that take new backups. The backup of an omitted service goes to one that shares its volumes.
    fn saved_replica<'a>(
        &self,
        (service, slot, own): CopiedReplica<'a>,
        fresh: Option<&[OperationStep]>,
        backups: &[Snapshot],
        (seal, copy): (&Seal, &'a DeployStack),
    ) -> Option<SavedReplica<'a>> {
        let latest = backups.iter().find(|one| one.is_of_replica(&self.state, (service.id, slot)));
        let origin = self.state.volumes().content_node(service.id, slot);
        let volumes = match fresh {
            Some(steps) => {
                steps.iter().find(|step| backs_up(step, (service.id, slot)))?;
                self.state.volumes().backup_contents(service, slot, origin?)
            }
            None => latest?.volumes.clone(),
        };
        let targets: Vec<_> =
            volumes.iter().filter_map(|name| seal.volume_for(&service.spec, name)).collect();
        let shares = |spec: &&Arc<ServiceSpec>| spec.local_volumes().any(|one| targets.contains(&one.source));
        let into = own.or_else(|| copy.services.iter().find(shares).map(AsRef::as_ref))?;
        let latest = latest.map(Snapshot::source);
        let is_usable = into.replicas() != Some(0) || !volumes.is_empty();
        is_usable.then_some(SavedReplica { service, slot, origin, latest, volumes, into })
    }

    /// Describes the replica's data that no backup has. A dump stands for one volume only.
    fn unsaved(&self, service: &Service, slot: Slot, saved: &[SavedReplica<'_>]) -> Vec<String> {
        let (index, stack) = (self.state.volumes(), service.spec.stack());
        let is_in_files = |owner: &Service, slot, data: &DataRecord| {
            let names = match data.kind {
                DataKind::AnonymousVolume => vec![anonymous_name(owner, slot, &data.target)],
                DataKind::BindMount => {
                    Path::new(&data.source).ancestors().map(|path| HostPath::new(stack, path).name).collect()
                }
                _ => vec![data.source.clone()],
            };
            let near = saved.iter().filter(|one| one.origin == Some(data.node));
            near.flat_map(|one| &one.volumes).any(|name| names.contains(name))
        };
        let is_in_dump = |data: &DataRecord| {
            saved.iter().filter(|one| one.volumes.is_empty()).any(|dump| {
                let mut rest = index.data_in_use(dump.service, dump.slot);
                rest.retain(|one| !is_in_files(dump.service, dump.slot, one));
                rest.iter().filter(|one| one.kind == DataKind::Volume).count() <= 1
                    && rest.iter().any(|one| (one.node, &one.source) == (data.node, &data.source))
            })
        };
        let name = self.state.slot_name(service, slot);
        let data = index.data_in_use(service, slot).into_iter();
        data.filter(|one| !is_in_files(service, slot, one) && !is_in_dump(one))
            .map(|one| format!("no backup has {} of {name} ({} {})", one.target, one.kind, one.source))
            .collect()
    }

    /// The copy's node for each node of the source. That node itself comes first, because it has the images and meets the
    /// constraints.
    fn choose_nodes(
        &self,
        survey: &CopySurvey,
        seal: &Seal,
        copy: &DeployStack,
        saved: &[SavedReplica<'_>],
    ) -> Result<BTreeMap<Option<NodeId>, NodeId>, String> {
        let state = &*self.state;
        let is_copied = |name: &str| copy.services.iter().any(|spec| spec.name == seal.own_name(name));
        let services = state.services_of_stack(&seal.source).filter(|one| is_copied(&one.spec.name));
        let live = services.flat_map(|one| state.instances_of(one.id)).filter(|one| one.is_live());
        let mut needs = BTreeMap::<_, u64>::new();
        for one in live {
            let measured = survey.memory.get(&one.id).copied().unwrap_or_default();
            *needs.entry(one.node).or_default() += measured.max(state.expected_size(one).memory_bytes);
        }
        let free = |node: &Node| {
            let unreserved = node
                .allocatable()
                .memory_bytes
                .saturating_sub(state.occupancy(node.id).reserved.memory_bytes);
            survey.hosts.get(&node.id).map_or(unreserved, |host| {
                unreserved.min(host.memory_total_bytes.saturating_sub(host.memory_bytes + 2 * MEMORY_RESERVE))
            })
        };
        let mut nodes: Vec<_> =
            state.nodes().map(AsRef::as_ref).filter(|node| node.takes_instances()).collect();
        let lack = |need: u64, place: &str| {
            let (source, need) = (&seal.source, need >> 20);
            format!("a copy of {source} needs {need} MiB of memory {place}: free some, or add a node")
        };
        if nodes.iter().map(|node| free(node)).sum::<u64>() < needs.values().sum() {
            return Err(lack(needs.values().sum(), "besides what the nodes use"));
        }
        let (origins, mut chosen) =
            (BTreeSet::from_iter(saved.iter().map(|one| one.origin)), BTreeMap::new());
        for origin in &origins {
            let need = needs.get(origin).copied().unwrap_or_default();
            let suits = |node: &Node| {
                let mut there = saved.iter().filter(|one| one.origin == *origin);
                there
                    .all(|one| node.suits(one.into) && !matches!(one.slot, Slot::Node(own) if own != node.id))
            };
            nodes.sort_by_key(|node| {
                (Some(node.id) != *origin, origins.contains(&Some(node.id)), Reverse(free(node)))
            });
            let fits =
                |node: &&Node| suits(node) && free(node) >= need && !survey.full.contains_key(&node.id);
            let position = nodes.iter().position(fits).ok_or_else(|| {
                let full = survey.full.values().next().cloned();
                full.unwrap_or_else(|| lack(need, "on a node that is up and suits its data"))
            })?;
            chosen.insert(*origin, nodes.remove(position).id);
        }
        Ok(chosen)
    }
}

pub(super) fn backs_up(step: &OperationStep, replica: ReplicaKey) -> bool {
    matches!(&step.work, StepWork::BackUp(work) if (work.service, work.slot) == replica)
}

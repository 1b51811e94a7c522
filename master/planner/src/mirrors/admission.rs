//! Turns the requests in a command's specs into the next definitions of mirrors, and checks their requirements.
//!
//! Invariant: a volume that a spec does not mention stays as it is. A service never has data both on a mirror and
//! elsewhere, because a failover would leave the rest behind.

use std::collections::{BTreeMap, BTreeSet};

use skein_common::{
    NodeId,
    cluster::NetworkMode,
    service::{MountOptions, ServiceSpec, VolumeReplication},
};
use skein_master_state::{
    ClusterState, CommandKind,
    state::Service,
    storage::{
        data_locations::FoundData,
        mirrors::{Mirror, MirrorCommand, MirrorDefinition, MirrorPhase, MirroredVolume, NUMBERS},
    },
};

use super::nodes::{Requirements, SupportSurvey};
use crate::data_placement::keeps_replicas_together;

/// One block group of ext4, which grows only by whole groups.
const SIZE_STEP_MIB: u64 = 128;

/// The next definition of a stack's mirror.
#[derive(Debug, Clone)]
pub struct MirrorChange<'a> {
    state: &'a ClusterState,
    known: Option<&'a Mirror>,
    definition: MirrorDefinition,
    /// The node that has the data of the users now.
    home: Option<NodeId>,
}

/// The changes that a command requires, and its warnings by the names of services.
pub type MirrorChanges<'a> = (Vec<MirrorChange<'a>>, Vec<(String, String)>);

/// See `StorageAdmission::mirror_changes`. The state and the services are those after the command.
pub(crate) fn changes<'a>(
    state: &'a ClusterState,
    services: impl Iterator<Item = &'a Service>,
    is_deployment: bool,
    adopted: &[FoundData],
) -> Result<MirrorChanges<'a>, String> {
    let (mut changes, mut warnings) = (BTreeMap::new(), Vec::new());
    for service in services {
        for mount in service.spec.named_volumes() {
            let (volume, stack) = (&mount.source, service.spec.stack());
            let request =
                service.spec.replication_requests().find(|(name, _)| *name == volume).map(|(_, one)| *one);
            let known = state.volumes().mirrors().find(|one| one.definition.volumes.contains_key(volume));
            if known.is_none() && !request.is_some_and(|one| one.replicated) {
                continue;
            }
            let stack = known.map_or(stack, |known| &known.definition.stack);
            let change = changes.entry(stack).or_insert_with(|| MirrorChange::unchanged(state, stack));
            let home =
                service.spec.named_volumes().find_map(|own| ordinary_node(state, &own.source, adopted));
            change.home = change.home.or(home).or_else(|| previous_node(state, service));
            let notice = change.follow(volume, request, home.is_some());
            let notice = notice.filter(|_| is_deployment || request.is_some());
            warnings.extend(notice.map(|text| (service.spec.name.clone(), text)));
        }
    }
    for change in changes.values() {
        change.users().iter().try_for_each(|user| check_user(state, &user.spec, &change.definition))?;
    }
    // Each service that mounts a volume repeats its request.
    let mut seen = BTreeSet::new();
    warnings.retain(|(_, text)| seen.insert(text.clone()));
    let changed =
        changes.into_values().filter(|one| one.known.is_none_or(|known| known.definition != one.definition));
    Ok((changed.collect(), warnings))
}

/// The node with the current data of a volume that is not on a mirror.
pub(crate) fn ordinary_node(state: &ClusterState, volume: &str, adopted: &[FoundData]) -> Option<NodeId> {
    let (volumes, names) = (state.volumes(), [volume.to_owned()]);
    let users = state.services().filter(|one| one.spec.named_volumes().any(|mount| mount.source == volume));
    // A pin may be left from another volume, so it counts only together with a record.
    let is_recorded = volumes.all_data().any(|(_, record)| record.source == volume);
    let pins = users.flat_map(|one| {
        volumes.known_slots(one.id).into_iter().filter_map(|slot| volumes.active_pin(one, slot))
    });
    let in_use =
        state.nodes().map(|node| node.id).filter(|node| volumes.instance_using(*node, &names).is_some());
    let found = adopted.iter().filter(|one| one.source == volume).map(|one| one.node);
    let retained = volumes.retained_nodes(skein_common::instance::Slot::Number(1), &names);
    let node = in_use.chain(pins.filter(|_| is_recorded)).chain(found).chain(retained).next();
    node.filter(|_| volumes.mirror_with(volume).is_none())
}

/// A rollback to other volumes expects the service on the node that it runs on.
fn previous_node(state: &ClusterState, service: &Service) -> Option<NodeId> {
    let volumes = state.volumes();
    volumes.known_slots(service.id).into_iter().find_map(|slot| volumes.pinned_node(service.id, slot))
}

/// Checks that the service could fail over with the mirror, both now and after the conversions.
pub(crate) fn check_user(
    state: &ClusterState,
    spec: &ServiceSpec,
    definition: &MirrorDefinition,
) -> Result<(), String> {
    let phase = |source: &str| definition.phase(source).filter(|phase| *phase != MirrorPhase::Retired);
    let Some(own) = spec.named_volumes().find(|mount| phase(&mount.source).is_some()) else { return Ok(()) };
    let is_plain = |options: &MountOptions| {
        *options
            == MountOptions {
                no_copy: options.no_copy,
                labels: options.labels.clone(),
                ..MountOptions::default()
            }
    };
    let special = spec.named_volumes().filter(|mount| phase(&mount.source).is_some()).find(|mount| {
        !is_plain(&mount.options) || !spec.protects(&mount.target) || mount.source.contains("{{")
    });
    let other = spec.data_group().find(|source| phase(source) != phase(&own.source));
    let is_single = spec.replicas().is_none_or(|count| count <= 1) && spec.autoscale.is_none();
    let problem = if let Some(mount) = special {
        format!(
            "the mount at {} has a driver, a subpath, a placeholder or a mark in x-skein.data",
            mount.target
        )
    } else if let Some(source) =
        other.filter(|source| state.volumes().mirror_with(source).is_some() || phase(source).is_some())
    {
        format!(
            "{source} must be converted at the same time, or in a deployment of its own before both are mounted"
        )
    } else if let Some(source) = other {
        let target =
            spec.data_mounts().find(|mount| mount.source == source).map_or(source, |mount| &mount.target);
        format!(
            "a failover would leave {target} behind: keep that in a replicated volume as well, or list it in \
             x-skein.data.disposable or x-skein.data.shared"
        )
    } else if spec.mode.is_per_node() {
        "it is a global service".to_owned()
    } else if !is_single && !keeps_replicas_together(spec) {
        "each of its replicas needs a volume of its own: run one replica".to_owned()
    } else if let Some(tie) = spec.home_tie() {
        format!("it cannot leave the project's home, because {tie}")
    } else {
        return Ok(());
    };
    Err(format!("{} cannot use the replicated volume {}: {problem}", spec.name, own.source))
}

impl<'a> MirrorChange<'a> {
    fn unchanged(state: &'a ClusterState, stack: &str) -> Self {
        let mut mirrors = state.volumes().mirrors();
        let known = mirrors.find(|one| one.definition.stack == stack && !one.definition.volumes.is_empty());
        let (stack, volumes) = (stack.to_owned(), BTreeMap::new());
        let new = MirrorDefinition { stack, version: 0, minor: 0, port: 0, size_mib: 0, volumes };
        Self { state, known, definition: known.map_or(new, |known| known.definition.clone()), home: None }
    }

    /// Returns what the user should know.
    fn follow(&mut self, volume: &str, request: Option<VolumeReplication>, has_data: bool) -> Option<String> {
        use MirrorPhase::{Current, Joining, Leaving, Retired};
        let known = self.definition.volumes.get(volume).copied();
        let Some(VolumeReplication { replicated, size_bytes }) = request else {
            return matches!(known?.phase, Joining | Current).then(|| {
                format!("volume {volume} stays replicated; to convert it back, set x-skein: {{ replicated: false }} on it")
            });
        };
        let phase = match (known.map(|one| one.phase), replicated) {
            (None, true) if !has_data => Current,
            (None | Some(Joining | Retired), true) => Joining,
            (Some(Current | Leaving), true) => Current,
            (Some(Current | Leaving), false) if self.known.is_some_and(Mirror::is_blank) => Retired,
            (Some(Current | Leaving), false) => Leaving,
            (None | Some(Joining | Retired), false) => Retired,
        };
        let (asked, before) = (size_bytes.div_ceil(1 << 20), known.map_or(0, |one| one.size_mib));
        let size_mib = if replicated { asked.max(before) } else { before };
        self.definition.volumes.insert(volume.to_owned(), MirroredVolume { size_mib, phase });
        let sum: u64 = self.definition.volumes.values().map(|one| one.size_mib).sum();
        self.definition.size_mib = self.definition.size_mib.max(sum.next_multiple_of(SIZE_STEP_MIB));
        match phase {
            Joining | Leaving => Some(format!(
                "volume {volume} is converted in the background, which stops its services once; see skein volume ls"
            )),
            Current if asked < before => {
                Some(format!("volume {volume} cannot shrink, and keeps {before} MiB"))
            }
            Current | Retired => None,
        }
    }

    fn users(&self) -> Vec<&'a Service> {
        let is_mounted =
            |volume: &str| self.definition.phase(volume).is_some_and(|phase| phase != MirrorPhase::Retired);
        let active = self
            .state
            .services()
            .map(AsRef::as_ref)
            .filter(|one: &&Service| !one.deleting && one.owner.is_none());
        active.filter(|one| one.spec.named_volumes().any(|mount| is_mounted(&mount.source))).collect()
    }

    /// The state after the command, and the services that must be able to start on the nodes of a new mirror.
    #[must_use]
    pub fn first_users(&self) -> (&'a ClusterState, Vec<&'a Service>) {
        (self.state, if self.known.is_none() { self.users() } else { Vec::new() })
    }

    /// The nodes whose support [`Self::command`] needs.
    #[must_use]
    pub fn nodes(&self) -> Vec<NodeId> {
        match self.known {
            None => self.state.nodes().filter(|node| node.takes_instances()).map(|node| node.id).collect(),
            Some(known) if known.definition.size_mib == self.definition.size_mib => Vec::new(),
            Some(known) => vec![known.record.primary, known.record.standby],
        }
    }

    /// # Errors
    /// The requirement that the cluster does not meet, and its remedy.
    pub fn command(&self, survey: &SupportSurvey, voters: usize, random: u32) -> Result<CommandKind, String> {
        let (state, users) = (self.state, self.users());
        let requirements = Requirements { state, survey, users: &users, size_mib: self.definition.size_mib };
        let definition = MirrorDefinition { version: self.definition.version + 1, ..self.definition.clone() };
        let names = Vec::from_iter(definition.volumes.keys().map(String::as_str)).join(", ");
        if let Some(known) = self.known {
            for node in self.nodes() {
                let checked = requirements.check_disk(node, definition.size_mib - known.definition.size_mib);
                checked.map_err(|problem| format!("cannot grow {names}: {problem}"))?;
            }
            return Ok(super::command(&known.name, MirrorCommand::Define { definition, nodes: None }));
        }
        let start = NUMBERS.cycle().nth(random as usize % NUMBERS.len()).unwrap_or_default();
        let chosen = self.choose(requirements, voters).and_then(|nodes| {
            Ok((nodes, state.volumes().free_mirror_number(start).ok_or("the cluster has too many already")?))
        });
        let (nodes, number) = chosen.map_err(|problem| format!("cannot replicate {names}: {problem}"))?;
        let readable = definition.stack.chars().filter(char::is_ascii_alphanumeric).take(32);
        let name = format!("{}-{random:08x}", String::from_iter(readable));
        let definition = MirrorDefinition { minor: number, port: number, ..definition };
        Ok(super::command(
            name.trim_start_matches('-'),
            MirrorCommand::Define { definition, nodes: Some(nodes) },
        ))
    }

    fn choose(&self, requirements: Requirements<'_>, voters: usize) -> Result<(NodeId, NodeId), String> {
        let state = self.state;
        if voters < 3 {
            return Err(
                "a failover needs three masters: add them with skein cluster join-token master".to_owned()
            );
        } else if state.network_mode() != NetworkMode::Routed {
            return Err("it needs routed networks: run skein network switch".to_owned());
        } else if state.recovery().is_some() {
            return Err("a recovery is open: run skein recovery finish first".to_owned());
        }
        let lacking = |problems: String| format!("it needs two suitable nodes, but {problems}");
        let primary = match self.home.and_then(|node| state.node(node)) {
            Some(node) => requirements.check(node, true).map(|()| node.id)?,
            None => requirements.choose(&[]).map_err(lacking)?,
        };
        Ok((primary, requirements.choose(&[primary]).map_err(lacking)?))
    }
}

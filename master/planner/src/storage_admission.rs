//! Decides whether a user's command may start services with the storage that they mount.
//!
//! Invariant: the absence of a record is no evidence that data does not exist. Storage that a service does not have open
//! is first looked up on the nodes.
//!
//! See `docs/design/data.md` for the rationale, and `grpc/request/storage.rs` in the `master` crate for the survey.

mod changed_mounts;
mod devices;
mod empty_paths;
mod first_use;
mod home_paths;
mod other_names;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use skein_common::{
    NodeId,
    instance::Slot,
    node::Liveness,
    service::{FOREIGN_WRITERS_LABEL, Mount, ServiceSpec},
};
use skein_master_state::{
    ClusterState, CommandKind, Rejection,
    authorization::resulting_spec,
    command::Precondition,
    state::{DataKind, Service},
    storage::data_locations::{DataCommand, FoundData},
    workloads::lifecycle::StackAction,
};

pub use self::home_paths::HomeQuery;
use crate::{
    data_placement::{has_project_data, keeps_replicas_together},
    mirrors,
};

/// Replicas with higher numbers are placed without a survey of their own volumes.
const MAX_SLOTS: u32 = 64;

/// What a request states about storage.
#[derive(Debug, Clone, Default)]
pub struct StorageIntent {
    /// Services may start without their data.
    pub accepts_change: bool,
    /// The volumes that must exist.
    pub external: Vec<String>,
    /// The sources that are single files at a home, and may therefore lose their mounts.
    pub single_files: Vec<String>,
}

impl StorageIntent {
    /// For a request that states nothing else.
    #[must_use]
    pub fn accepting(accepts_change: bool) -> Self {
        Self { accepts_change, ..Self::default() }
    }
}

/// What one node has of a volume or host path.
#[derive(Debug, Clone, Default)]
pub struct StorageReport {
    pub exists: bool,
    pub has_data: bool,
    pub foreign_writers: Vec<String>,
    /// For [`HomeQuery::original`]: its anonymous volumes, by their targets.
    pub compose_volumes: BTreeMap<String, String>,
}

/// The reports of the nodes that responded, by source.
pub type StorageSurvey = BTreeMap<NodeId, BTreeMap<String, StorageReport>>;

/// A mount of one replica, without placeholders in its source.
#[derive(Debug, Clone)]
pub struct StorageUse<'a> {
    pub service: &'a Service,
    pub slot: u32,
    pub mount: &'a Mount,
    pub source: String,
}

impl<'a> StorageUse<'a> {
    fn of_first_replica(service: &'a Service, mount: &'a Mount) -> Self {
        Self { service, slot: 1, mount, source: mount.source.clone() }
    }
}

/// What an accepted command requires.
#[derive(Debug, Default)]
pub struct AdmittedStorage {
    /// Must be committed before the command.
    pub adopted: Vec<FoundData>,
    /// Likewise: the volumes and paths at home that start empty again.
    pub recreated: Vec<(NodeId, String)>,
    /// Likewise: the services whose constraints exclude a node with their data.
    pub released: Vec<(String, NodeId)>,
    /// Likewise: the device files that nodes lack, where that has changed.
    pub devices: Vec<(NodeId, BTreeSet<String>)>,
    /// Each with the name of its service.
    pub warnings: Vec<(String, String)>,
}

/// A command, with the state before it and the state that it would leave.
#[derive(Debug, Clone, Copy)]
pub struct StorageAdmission<'a> {
    /// The result of [`ClusterState::without_recreated`].
    pub before: &'a ClusterState,
    pub after: &'a ClusterState,
    pub command: &'a CommandKind,
    pub intent: &'a StorageIntent,
}

/// The names of the services that the command may start or change, and that have or had storage or devices.
#[must_use]
pub fn affected_services(state: &ClusterState, command: &CommandKind) -> Vec<String> {
    let specs = match command {
        CommandKind::ScaleService { replicas: 0, .. } => Vec::new(),
        CommandKind::ControlStack(command) if let StackAction::Create(instances) = &command.action => {
            let services = state.services().filter(|one| instances.iter().any(|new| new.service == one.id));
            services.map(|one| one.spec.clone()).collect()
        }
        CommandKind::ControlStack(command) => {
            state.started_by(command).into_iter().map(|(_, spec)| spec).collect()
        }
        CommandKind::DeployStack(deploy) => deploy.services.clone(),
        CommandKind::RunOneOff { one_off, .. } if one_off.spec.is_some() => {
            Vec::from_iter(one_off.spec.clone())
        }
        CommandKind::RunOneOff { id, .. } | CommandKind::RunJob { id, .. } => {
            Vec::from_iter(state.service(*id).map(|service| service.spec.clone()))
        }
        _ => Vec::from_iter(resulting_spec(state, command)),
    };
    let has_storage = |spec: &ServiceSpec| {
        !spec.container.mounts.is_empty()
            || spec.placement.home.is_some()
            || spec.host_devices().next().is_some()
            || state.volumes().data_by_name(&spec.name).next().is_some()
    };
    specs.iter().filter(|spec| has_storage(spec)).map(|spec| spec.name.clone()).collect()
}

/// A run uses the data of the service that it belongs to.
fn data_owner<'a>(state: &'a ClusterState, service: &'a Service) -> &'a Service {
    service.owner.and_then(|id| state.service(id)).map_or(service, AsRef::as_ref)
}

fn conflict(message: String) -> Rejection {
    Rejection::FailedPrecondition { message, precondition: Precondition::StorageConflict }
}

fn unconfirmed(problem: &str) -> Rejection {
    let message = format!("{problem}; to start it anyway, deploy with --accept-storage-change");
    Rejection::FailedPrecondition { message, precondition: Precondition::StorageChanged }
}

/// `volume shop_data` or `host path /srv/data`.
fn describe(source: &str) -> String {
    format!("{} {source}", if source.starts_with('/') { "host path" } else { "volume" })
}

/// The results of a check, each with the name of its service. Replicas can have the same one.
fn findings(
    uses: &[StorageUse<'_>],
    check: impl Fn(&StorageUse<'_>) -> Option<String>,
) -> BTreeSet<(String, String)> {
    uses.iter().filter_map(|one| Some((one.service.spec.name.clone(), check(one)?))).collect()
}

impl AdmittedStorage {
    /// What must be committed before the command.
    #[must_use]
    pub fn commands(&self) -> Vec<CommandKind> {
        let Self { adopted, recreated, released, devices, warnings: _ } = self;
        let commands = [
            (!adopted.is_empty()).then(|| DataCommand::Adopt(adopted.clone())),
            (!recreated.is_empty()).then(|| DataCommand::Recreate(recreated.clone())),
            (!released.is_empty()).then(|| DataCommand::Release(released.clone())),
            (!devices.is_empty()).then(|| DataCommand::MissingDevices(devices.clone())),
        ];
        commands.into_iter().flatten().map(CommandKind::Data).collect()
    }
}

impl<'a> StorageAdmission<'a> {
    /// `adopted` is the data that the survey for the same command has found.
    ///
    /// # Errors
    /// Why a service cannot use a replicated volume, and what the user can do.
    pub fn mirror_changes(
        self,
        adopted: &[FoundData],
    ) -> Result<mirrors::admission::MirrorChanges<'a>, String> {
        mirrors::admission::changes(self.after, self.services(), self.is_deployment(), adopted)
    }

    fn services(self) -> impl Iterator<Item = &'a Service> {
        let names = affected_services(self.before, self.command).into_iter();
        let started = move |name: String| match self.command {
            CommandKind::RunOneOff { run, one_off, .. } if one_off.spec.is_some() => self.after.service(*run),
            _ => self.after.service_by_name(&name),
        };
        names.filter_map(started).map(AsRef::as_ref)
    }

    /// Everything that the nodes are asked about.
    #[must_use]
    pub fn surveyed(self) -> Vec<StorageUse<'a>> {
        [self.required(), self.open_uses()].concat()
    }

    /// The storage without whose reports the command is not accepted.
    #[must_use]
    pub fn required(self) -> Vec<StorageUse<'a>> {
        let uses = self.uses();
        let full_names = uses.iter().filter_map(|one| other_names::under_full_name(self, one)).collect();
        let dropped = self
            .new_specs()
            .flat_map(|spec| changed_mounts::unreported(self.before, &spec))
            .map(|(one, ..)| one)
            .collect();
        [uses, full_names, dropped, empty_paths::added_readers(self), self.device_uses()].concat()
    }

    /// The specs that the command starts, each under the name that its data is recorded for.
    fn new_specs(self) -> impl Iterator<Item = ServiceSpec> {
        self.services().map(move |service| {
            let name = data_owner(self.after, service).spec.name.clone();
            ServiceSpec { name, ..ServiceSpec::clone(&service.spec) }
        })
    }

    /// The storage that the command may open.
    fn uses(self) -> Vec<StorageUse<'a>> {
        self.services().flat_map(|service| self.uses_of(service, false)).collect()
    }

    /// The volumes on a node's own device that the command may open. They are checked only for other writers.
    fn device_uses(self) -> Vec<StorageUse<'a>> {
        let mut uses = Vec::new();
        for service in self.services() {
            let own = || self.before.instances_of(data_owner(self.after, service).id);
            let is_open = |mount: &Mount| {
                let specs =
                    own().filter(|one| one.occupies().is_some()).filter_map(|one| self.before.spec_of(one));
                specs.flat_map(|spec| &spec.container.mounts).any(|open| open.source == mount.source)
            };
            let new = service.spec.device_volumes().filter(|mount| !is_open(mount));
            uses.extend(new.map(|mount| StorageUse::of_first_replica(service, mount)));
        }
        uses
    }

    /// The volumes and host paths with which a deployment lets a project continue.
    fn open_uses(self) -> Vec<StorageUse<'a>> {
        let services = self.services().filter(|one| self.is_deployment() && has_project_data(&one.spec));
        let open = services.flat_map(|service| self.uses_of(service, true));
        open.filter(|one| one.mount.options.files.is_none() && self.recorded_node(one).is_some()).collect()
    }

    /// The storage that the service's instances have `already_open`, or else the rest.
    fn uses_of(self, service: &'a Service, already_open: bool) -> Vec<StorageUse<'a>> {
        let (spec, owner, mut uses) = (&service.spec, data_owner(self.after, service), Vec::new());
        let replicas = spec.replicas().filter(|_| !keeps_replicas_together(&service.spec));
        for slot in 1..=replicas.unwrap_or(1).clamp(1, MAX_SLOTS) {
            let is_open = |mount: &Mount| {
                let own = self.before.instances_of(owner.id).filter(|one| one.occupies().is_some());
                let own = own.filter(|one| owner.spec.mode.is_per_node() || one.slot == Slot::Number(slot));
                let mut mounts =
                    own.filter_map(|one| self.before.spec_of(one)).flat_map(|spec| &spec.container.mounts);
                mounts.any(|open| open.source == mount.source && (mount.read_only || !open.read_only))
            };
            // Names that depend on the node or the instance cannot be known in advance.
            let volumes =
                spec.local_volumes().zip(self.after.volumes().volume_names(service, Slot::Number(slot)));
            let volumes = volumes.filter(|(mount, _)| !mount.source.contains(".Node."));
            let volumes = volumes.filter(|(mount, _)| self.path_at_home(mount).is_none());
            // The mirror decides where such a volume is, whatever the nodes have of that name.
            let volumes = volumes.filter(|(_, name)| self.after.volumes().mirror_with(name).is_none());
            let paths = spec
                .data_mounts()
                .filter(|mount| mount.storage().is_host_path() && !mount.source.contains("{{"));
            let marked = spec.container.mounts.iter().filter(|mount| !spec.protects(&mount.target));
            let others = paths.chain(marked.filter(|mount| self.intent.external.contains(&mount.source)));
            let all = volumes.chain(others.map(|mount| (mount, mount.source.clone())));
            let selected = all.filter(|(mount, _)| is_open(mount) == already_open);
            uses.extend(selected.map(|(mount, source)| StorageUse { service, slot, mount, source }));
        }
        uses
    }

    /// The nodes whose reports are needed.
    #[must_use]
    pub fn nodes(self) -> BTreeSet<NodeId> {
        let homes = self.home_queries().into_iter().map(|query| query.node);
        homes.chain(self.nodes_for_volumes()).chain(self.nodes_for_devices()).collect()
    }

    fn nodes_for_volumes(self) -> BTreeSet<NodeId> {
        let required = self.required();
        if required.is_empty() {
            // A running service does not wait for a node that is unresponsive.
            let open = self.open_uses();
            let ready = self.after.nodes().filter(|node| node.liveness == Liveness::Ready);
            let suiting = ready.filter(|node| open.iter().any(|one| node.suits(&one.service.spec)));
            return suiting.map(|node| node.id).collect();
        }
        let known: Option<_> =
            required.iter().map(|one| self.recorded_node(one).filter(|_| !self.is_deployment())).collect();
        known.unwrap_or_else(|| self.after.nodes().map(|node| node.id).collect())
    }

    /// Only a deployment looks for other copies of recorded data, so that a start needs no other node.
    const fn is_deployment(self) -> bool {
        matches!(self.command, CommandKind::DeployStack(_))
    }

    /// The node on which the replica has already stored data there, and will start again.
    fn recorded_node(self, one: &StorageUse<'_>) -> Option<NodeId> {
        let (state, slot) = (self.after, Slot::Number(one.slot));
        let pinned = state.volumes().active_pin(one.service, slot);
        let records = state
            .volumes()
            .data_records(one.service, slot)
            .iter()
            .filter(|record| record.source == one.source && record.kind != DataKind::AnonymousVolume);
        let latest = records.max_by_key(|record| record.instance)?;
        pinned.or_else(|| {
            state.node(latest.node).filter(|node| node.suits(&one.service.spec)).map(|node| node.id)
        })
    }

    /// # Errors
    /// Why a service must not start, and what the user can do.
    pub fn decide(self, survey: &StorageSurvey) -> Result<AdmittedStorage, Rejection> {
        let mut admitted = AdmittedStorage { devices: self.missing_devices(survey), ..Default::default() };
        let mut harmless = Vec::new();
        for spec in self.new_specs() {
            for (text, is_harmless) in changed_mounts::find(self, &spec, survey) {
                let list = if is_harmless { &mut harmless } else { &mut admitted.warnings };
                list.push((spec.name.clone(), text));
            }
        }
        self.admit_homes(survey, &mut admitted)?;
        let all = self.uses();
        for uses in all.chunk_by(|one, next| (one.service.id, one.slot) == (next.service.id, next.slot)) {
            uses.iter().try_for_each(|one| self.check_conflicts(one, survey))?;
            first_use::locate(self, uses, survey, &mut admitted)?;
        }
        self.device_uses().iter().try_for_each(|one| self.check_conflicts(one, survey))?;
        let ignored_options = self.new_specs().flat_map(|spec| {
            let ignored = changed_mounts::ignored_options(self.before, &spec, self.intent, survey);
            ignored.into_iter().map(move |text| (spec.name.clone(), text))
        });
        // Only a deployment must confirm them.
        let (to_confirm, to_report): (Vec<_>, Vec<_>) = ignored_options.partition(|_| self.is_deployment());
        admitted.warnings.extend(to_confirm);
        for one in &all {
            admitted.adopted.extend(empty_paths::prepared(self.after, one, survey, &admitted.adopted));
        }
        admitted.warnings.extend(findings(&all, |one| {
            other_names::shortened_project(self, one, survey)
                .or_else(|| other_names::renamed_service(self, one, survey))
        }));
        admitted.warnings.extend(findings(&empty_paths::added_readers(self), |one| {
            empty_paths::empty_elsewhere(self.after, one, survey, &admitted.adopted)
        }));
        let (taken_over, others): (Vec<_>, Vec<_>) =
            self.open_uses().into_iter().partition(|one| first_use::may_be_taken_over(self, one, survey));
        admitted.warnings.extend(findings(&taken_over, |one| first_use::unused_copy(self, one, survey)));
        // One flag confirms them all, so the error lists them all.
        let problems: Vec<_> = admitted.warnings.iter().map(|(_, text)| text.as_str()).collect();
        if !(problems.is_empty() || self.intent.accepts_change) {
            return Err(unconfirmed(&problems.join(";\n")));
        }
        admitted.warnings.extend(harmless);
        for spec in self
            .services()
            .filter(|one| self.intent.accepts_change && one.owner.is_none())
            .map(|one| &one.spec)
        {
            let records = self.after.volumes().data_by_name(&spec.name).flat_map(|(_, records)| records);
            let nodes: BTreeSet<_> = records
                .filter(|one| one.kind != DataKind::Volume && self.after.volumes().ties(one, spec))
                .map(|one| one.node)
                .collect();
            let excluded =
                nodes.into_iter().filter(|id| self.after.node(*id).is_some_and(|node| !node.suits(spec)));
            admitted.released.extend(excluded.map(|node| (spec.name.clone(), node)));
        }
        // A rejection would block a host path that all nodes have, an old leftover, or an unrelated project.
        admitted.warnings.extend(findings(&others, |one| first_use::unused_copy(self, one, survey)));
        admitted.warnings.extend(findings(&all, |one| other_names::renamed_project(self, one, survey)));
        admitted.warnings.extend(to_report);

        Ok(admitted)
    }

    fn check_conflicts(self, one: &StorageUse<'_>, survey: &StorageSurvey) -> Result<(), Rejection> {
        let (spec, source, recorded) = (&one.service.spec, &one.source, self.recorded_node(one));
        let name = &spec.name;
        let nodes = self
            .after
            .nodes()
            .filter(|node| recorded.is_none_or(|id| id == node.id) || one.mount.options.files.is_some());
        let reports: Vec<_> =
            nodes.map(|node| (node, survey.get(&node.id).and_then(|all| all.get(source)))).collect();
        if self.intent.external.contains(source)
            && reports.iter().all(|(_, found)| found.is_some_and(|one| !one.exists))
        {
            return Err(conflict(format!(
                "the external volume {source} of {name} does not exist: correct its name, or run docker volume create \
                 {source} on its node"
            )));
        }
        if spec.exclusive_mounts().all(|mount| mount != one.mount) {
            return Ok(());
        }
        // Project files are copied from the machine of that container, wherever the service runs.
        let mut relevant =
            reports.iter().filter(|(node, _)| node.suits(spec) || one.mount.options.files.is_some());
        let Some((node, writer)) =
            relevant.find_map(|(node, found)| Some((node, (*found)?.foreign_writers.first()?)))
        else {
            return Ok(());
        };
        Err(foreign_writer(writer, &node.description.name, one))
    }
}

fn foreign_writer(writer: &str, node: &str, one: &StorageUse<'_>) -> Rejection {
    conflict(format!(
        "container {writer} on {node} does not belong to the cluster, and can write to the data that {} mounts at {} \
         ({}): run docker compose down there, or stop and remove the container; if both may write, add \
         {FOREIGN_WRITERS_LABEL}=true to deploy.labels",
        one.service.spec.name,
        one.mount.target,
        describe(&one.source)
    ))
}

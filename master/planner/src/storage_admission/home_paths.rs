//! Checks the paths that services mount at their project's home, and takes over Docker Compose's anonymous volumes.

use std::path::Path;

use skein_common::{
    NodeId,
    node::Liveness,
    service::{HomePath, Mount},
};
use skein_master_state::{
    Rejection,
    state::{DataKind, Service},
    storage::data_locations::FoundData,
};

use super::{
    AdmittedStorage, StorageAdmission, StorageSurvey, StorageUse, conflict, data_owner, foreign_writer,
};

/// A question for the node of a home.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct HomeQuery {
    pub node: NodeId,
    /// The key of the report: a path, unless there is an `original`.
    pub source: String,
    /// The project and the service of a container of Docker Compose.
    pub original: Option<(String, String)>,
}

/// Only a tool that mounts a directory above the project, such as an editor or a CI runner, can write to this path.
fn next_to_project(home: &HomePath) -> String {
    Path::new(&home.project.directory).with_file_name(".skein-probe").display().to_string()
}

impl<'a> StorageAdmission<'a> {
    /// `None` = the mount has no data, or has it in a volume.
    pub(super) fn path_at_home(self, mount: &'a Mount) -> Option<&'a HomePath> {
        mount.home_volume().filter(|_| self.before.volumes().moved_to(mount).is_none())
    }

    fn paths_at_home(self, service: &'a Service) -> impl Iterator<Item = (NodeId, &'a Mount, &'a HomePath)> {
        service.spec.data_mounts().filter_map(move |mount| {
            let home = self.path_at_home(mount)?;
            Some((self.after.volumes().node_of(&home.project)?, mount, home))
        })
    }

    /// A new service continues with the anonymous volumes of Docker Compose's container, as a recreated one would.
    fn original(self, service: &Service) -> Option<HomeQuery> {
        let spec = &service.spec;
        let node = self.after.volumes().node_of(spec.placement.home.as_deref()?)?;
        let key = spec.name.strip_prefix(spec.stack())?.strip_prefix('_')?;
        (spec.replicas().is_some() && self.before.service(service.id).is_none()).then(|| HomeQuery {
            node,
            source: format!("service {}", spec.name),
            original: Some((spec.project_name().to_owned(), key.to_owned())),
        })
    }

    /// What the responsive nodes with a home are asked, besides [`Self::surveyed`].
    #[must_use]
    pub fn home_queries(self) -> Vec<HomeQuery> {
        let paths =
            self.services().flat_map(|service| self.paths_at_home(service)).flat_map(|(node, _, home)| {
                [home.path.clone(), home.project.directory.clone(), next_to_project(home)]
                    .map(|source| HomeQuery { node, source, original: None })
            });
        let mut all: Vec<_> = paths.chain(self.services().filter_map(|one| self.original(one))).collect();
        all.retain(|one| self.after.node(one.node).is_some_and(|node| node.liveness == Liveness::Ready));
        all.sort();
        all.dedup();
        all
    }

    /// Adds a warning for each service that would start without its data.
    pub(super) fn admit_homes(
        self,
        survey: &StorageSurvey,
        admitted: &mut AdmittedStorage,
    ) -> Result<(), Rejection> {
        // First, because the other errors suggest `docker compose down`, which detaches anonymous volumes.
        self.services().for_each(|service| self.take_over(service, survey, admitted));
        if let Some(FoundData { service, target, .. }) = admitted.adopted.first() {
            let originals = self.services().filter_map(|one| self.original(one));
            let reports = originals.filter_map(|one| survey.get(&one.node)?.get(&one.source));
            let writers = Vec::from_iter(reports.flat_map(|one| one.foreign_writers.clone())).join(" ");
            if !writers.is_empty() {
                return Err(conflict(format!(
                    "containers of Docker Compose can still write to the project's data: run docker update --restart no \
                     {writers}, then docker compose stop; down would detach the volume that {service} has at {target}"
                )));
            }
        }
        for service in self.services().filter(|one| one.spec.placement.home.is_some()) {
            self.check_reaches_paths(service)?;
            self.check_paths(service, survey, admitted)?;
        }
        Ok(())
    }

    /// A replica that is pinned elsewhere would count as moved, and get an empty volume.
    fn check_reaches_paths(self, service: &Service) -> Result<(), Rejection> {
        let (spec, volumes) = (&service.spec, self.after.volumes());
        let Some(id) = self.before.volumes().node_with_paths(spec) else { return Ok(()) };
        let staying =
            || spec.container.mounts.iter().filter_map(|mount| Some((mount, mount.only_at_home()?)));
        let slots = volumes.known_slots(service.id).into_iter().filter(|_| spec.has_local_volumes());
        let pinned = slots.filter_map(|slot| volumes.pinned_node(service.id, slot)).find(|node| *node != id);
        for (mount, home) in staying() {
            let own = self.before.volumes().moved_to(mount).or_else(|| volumes.node_of(&home.project));
            let problem = match own.and_then(|own| self.after.node(own)) {
                // A rebuilt cluster receives its deployments before its restores.
                None if self.before.recovery().is_some() => continue,
                None => "that node has left the cluster: restore a backup, or run skein compose up --move-home in a copy \
                         of the project on another node".to_owned(),
                Some(node) if spec.mode.is_per_node() || !node.suits(spec) => {
                    "it is global, or its constraints exclude that node: change that, or run skein volume move first".to_owned()
                }
                Some(node) if node.id != id || pinned.is_some() => format!(
                    "it has volumes on {}: bring them together with skein volume move, or remove the service first",
                    self.after.node_name(pinned.unwrap_or(id))
                ),
                Some(_) => continue,
            };
            let node = own.map_or_else(|| home.project.node.clone(), |own| self.after.node_name(own));
            return Err(conflict(format!("{} needs {home} on {node}, but {problem}", spec.name)));
        }
        Ok(())
    }

    fn check_paths(
        self,
        service: &'a Service,
        survey: &StorageSurvey,
        admitted: &mut AdmittedStorage,
    ) -> Result<(), Rejection> {
        let (spec, before) = (&data_owner(self.after, service).spec, self.before.volumes());
        for (node, mount, home) in self.paths_at_home(service) {
            let report = |path: &str| survey.get(&node)?.get(path);
            let Some(found) = report(&home.path) else { continue };
            let was_used = before.all_data().any(|(_, one)| one.node == node && one.source == mount.source);
            let is_known = before.home_mount(spec.stack(), &spec.name, &mount.source).is_some();
            if report(&home.project.directory).is_some_and(|directory| !directory.exists) {
                return Err(conflict(format!(
                    "the project's home, {}, has vanished: put it back, or run skein compose up --move-home where it is \
                     now; to forget it, run skein compose down and skein volume rm {}",
                    home.project, mount.source
                )));
            }
            admitted.recreated.extend((was_used && !found.exists).then(|| (node, mount.source.clone())));
            if is_known && !found.exists && before.expects_path(spec.stack(), node, &mount.source) {
                admitted.warnings.push((spec.name.clone(), format!(
                    "{home} has vanished from {}, so {name} would start with an empty directory: put it back, look for a \
                     backup with skein volume backups {name}, or start over with skein compose down --volumes",
                    home.project,
                    name = spec.name
                )));
            }
            let tools =
                report(&next_to_project(home)).map(|one| one.foreign_writers.as_slice()).unwrap_or_default();
            if let Some(writer) = found.foreign_writers.iter().find(|one| !tools.contains(one))
                && service.spec.exclusive_mounts().any(|one| one == mount)
                && before.instance_using(node, std::slice::from_ref(&mount.source)).is_none()
            {
                let used = StorageUse { service, slot: 1, mount, source: home.path.clone() };
                return Err(foreign_writer(writer, &self.after.node_name(node), &used));
            }
        }
        Ok(())
    }

    fn take_over(self, service: &Service, survey: &StorageSurvey, admitted: &mut AdmittedStorage) {
        let Some(HomeQuery { node, source, .. }) = self.original(service) else { return };
        let Some(found) = survey.get(&node).and_then(|all| all.get(&source)) else { return };
        let (spec, name) = (&service.spec, &service.spec.name);
        for (target, volume) in found.compose_volumes.iter().filter(|(target, _)| spec.protects(target)) {
            let mount = spec.container.mounts.iter().find(|one| Path::new(&one.target) == Path::new(target));
            if mount.is_some_and(|one| !one.is_anonymous_volume()) {
                continue;
            }
            if self.after.node(node).is_some_and(|node| node.suits(spec)) {
                let (source, target) = (volume.clone(), target.clone());
                let kind = DataKind::AnonymousVolume;
                admitted.adopted.push(FoundData {
                    service: name.clone(),
                    slot: 1,
                    node,
                    kind,
                    source,
                    target,
                });
            } else {
                let node = self.after.node_name(node);
                admitted.warnings.push((name.clone(), format!(
                    "{name} would start without the data that Docker Compose has at {target}, because its constraints exclude {node}"
                )));
            }
        }
    }
}

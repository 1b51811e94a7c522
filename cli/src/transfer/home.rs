//! Gives a project its home: finds out whether this checkout is on a node, and settles the paths that are not copied.
//!
//! See `home::plan` in `master/compose` for the decisions, and `docs/reference/projects.md` for the rules.

mod import;
mod notices;

use std::{collections::BTreeSet, fs, os::unix::fs::MetadataExt as _, path::Path};

use skein_common::{
    placement::ProjectHome,
    service::{HomePath, Mount, MountKind, ServiceSpec},
};
use skein_compose::{
    ProjectPath, Stack,
    stack::home::plan::{HomeFacts, PathLocation, PathUse, ProjectLocation, ResolvedPath},
};
use skein_output::{
    instance::{has_terminated, is_wanted},
    service::is_run,
    text::printable,
};
use skein_project_files::{PathRole, PhysicalPath, file_identity, role_of_path, tracked_digest};
use skein_proto::v1::{self, LocalFile, LocateProjectRequest, Service};

pub use self::notices::{remote_writes_notice, tie_notice, warn_of_snapshots};
use super::{local_node, renamed_directory};
use crate::{
    app::App,
    failure::{Failure, Result},
    images::spec_of,
};

/// The flags of a deployment that concern its home.
#[derive(Debug, Clone, Copy, Default)]
pub struct HomeOptions {
    pub moves: bool,
    /// Data on other nodes may move here, which a dry run must not do.
    pub fetches: bool,
    /// The deployment updates all services, so the home may follow its directory.
    pub follows: bool,
    pub accepts_change: bool,
}

/// What a deployment still has to do about its home.
#[derive(Debug, Default)]
pub struct SettledHome {
    facts: HomeFacts,
    /// This checkout, if it is the home.
    here: Option<ProjectHome>,
    uses: Vec<(ProjectPath, PathUse)>,
    deployed: Vec<ServiceSpec>,
}

/// Settles the paths that stay at the project's home. `known` has the stack's deployed services.
pub async fn settle_home(
    app: &App,
    stack: &mut Stack,
    known: &[Service],
    options: HomeOptions,
) -> Result<SettledHome> {
    if !stack.is_project {
        return Ok(SettledHome::default());
    }
    let mut settled = SettledHome::find(app, stack, known, options.moves).await?;
    if options.moves {
        if options.fetches && settled.fetch_data(app, stack, known, options.accepts_change).await? {
            settled = SettledHome::find(app, stack, known, true).await?;
        }
        settled.check_move(stack, known)?;
    } else if options.follows && settled.has_moved_here(app, stack) {
        let moved = SettledHome::find(app, stack, known, true).await?;
        if moved.check_move(stack, known).is_ok() {
            settled = moved;
        }
    }
    if let Some(home) = &settled.here {
        renamed_directory::record_home(app, Path::new(&home.directory));
    }
    let doubts = settled.uses.iter().filter_map(|(path, how)| settled.doubt(stack, path, *how));
    let doubts: Vec<_> = doubts.map(|doubt| printable(&doubt)).collect();
    if !(doubts.is_empty() || options.accepts_change) {
        let doubts = doubts.join(";\n");
        return Err(failed!(
            "{doubts}\nnext: correct this, or add --accept-storage-change if it is intended"
        ));
    }
    settled.apply(stack)?;
    let (proxies, has_home) =
        (stack.unplaced_proxies(), settled.here.is_some() || settled.facts.cluster.home.is_some());
    if !(proxies.is_empty() || has_home) && app.api.nodes().await?.len() > 1 {
        return Err(Failure::File(proxies));
    }
    Ok(settled)
}

/// Whether a new writable path of this service would be mounted in place.
pub async fn writes_in_place(app: &App, stack: &Stack, known: &[Service], service: &str) -> Result<bool> {
    let SettledHome { facts: HomeFacts { cluster, .. }, here, .. } =
        SettledHome::find(app, stack, known, false).await?;
    Ok(here.is_some() && cluster.may_add_paths && cluster.services_elsewhere.iter().all(|one| one != service))
}

/// The volumes that `down --volumes` names for the paths at home. The paths stay, but may vanish from then on.
pub async fn released_paths(app: &App, stack: &Stack) -> Result<Vec<String>> {
    let (cluster, mut released) = (locate(app, stack, false).await?, Vec::new());
    for path in stack.paths.iter().filter(|path| path.holds_data) {
        match cluster.paths.get(&path.name) {
            Some(found) if found.in_volume => app.terminal.note(&printable(&format!(
                "keeping the data of {}; to delete it, run skein volume rm {} --node {}",
                path.key, path.name, found.node
            ))),
            Some(found) if !found.node.is_empty() => released.push(path.name.clone()),
            _ => {}
        }
    }
    Ok(released)
}

/// Removes the paths that are deployed at a home from the stack, except those that travel from this checkout.
pub(super) async fn select_snapshots(app: &App, stack: &mut Stack, deployed: &[Mount]) -> Result<()> {
    let homes = || deployed.iter().filter_map(|mount| Some((&mount.source, mount.options.home.as_deref()?)));
    let is_here = homes().next().is_some() && {
        let cluster = locate(app, stack, false).await?;
        cluster.home == cluster.checkout
    };
    for (name, home) in homes() {
        if let Some(path) = stack.paths.iter().find(|path| !is_here && !home.travels && path.name == *name)
            && !is_missing(&path.local)
            && digest(&path.project, &path.local).is_ok_and(|own| own != home.tracked)
        {
            app.warn(&printable(&format!(
                "containers do not get this checkout's {home}: edit it in {}",
                home.project
            )));
        }
        let is_live = |path: &ProjectPath| {
            is_here && home.travels && PhysicalPath::of(&path.local).path == Path::new(&home.path)
        };
        stack.paths.retain(|path| path.name != *name || is_live(path));
        if home.travels {
            stack.set_home_path(name, home);
        }
    }
    Ok(())
}

/// The key and the reference of each version that a start or a restart has sent.
pub fn sent_versions(stack: &Stack) -> impl Iterator<Item = (String, String)> {
    stack.paths.iter().filter_map(|path| {
        let key = stack
            .home_path(&path.name)
            .map_or(Some(&path.name), |home| home.travels.then_some(&home.path))?;
        Some((key.clone(), path.reference.clone()?))
    })
}

/// The checkouts of CI systems and release directories are deleted after a while.
fn is_temporary(app: &App, stack: &Stack) -> bool {
    stack.home.is_behind_link
        || is_in_scratch_space(&stack.home.directory)
        || app.environment.get("CI").is_some_and(|value| !matches!(value.as_str(), "" | "0" | "false"))
}

/// Whether the directory is below one that is sticky and writable for all users, as `/tmp` is.
fn is_in_scratch_space(directory: &Path) -> bool {
    const SCRATCH: u32 = 0o1002;
    directory.ancestors().any(|one| one.metadata().is_ok_and(|found| found.mode() & SCRATCH == SCRATCH))
}

async fn locate(app: &App, stack: &Stack, temporary: bool) -> Result<ProjectLocation> {
    let nearest = |path: &Path| {
        let physical = PhysicalPath::of(path).path;
        let mut above = physical.to_str().into_iter().flat_map(|path| Path::new(path).ancestors());
        above.find_map(|one| {
            Some(LocalFile { path: one.display().to_string(), identity: file_identity(one)? })
        })
    };
    let paths = stack.paths.iter().chain(&stack.inactive_paths);
    let request = LocateProjectRequest {
        stack: stack.name.clone(),
        boot_id: fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default().trim().to_owned(),
        directory: nearest(&stack.home.directory),
        paths: paths.map(|path| (path.name.clone(), nearest(&path.local).unwrap_or_default())).collect(),
        services: stack
            .services
            .iter()
            .filter(|one| !one.spec.container.mounts.is_empty())
            .map(|one| (&one.spec).into())
            .collect(),
        temporary,
    };
    let response = app.api.locate_project(request).await?;
    Ok(ProjectLocation {
        home: response.home.map(Into::into),
        checkout: response.checkout.map(Into::into),
        obstacle: response.obstacle,
        may_add_paths: response.may_add_paths,
        paths: response.paths.into_iter().map(|(name, wire)| (name, path_location(wire))).collect(),
        services_elsewhere: response.services_elsewhere,
    })
}

fn path_location(wire: v1::PathLocation) -> PathLocation {
    let v1::PathLocation { mount, node, is_local, in_volume, volume_directory, visible } = wire;
    let home = mount.and_then(|mount| mount.options?.home).map(Into::into);
    PathLocation { home, node, is_local, in_volume, volume_directory, visible }
}

/// A path that does not travel, with the state of its tracked files.
pub(super) fn staying(home: HomePath) -> Result<HomePath> {
    Ok(HomePath {
        travels: false,
        tracked: digest(home.project.directory.as_ref(), home.path.as_ref())?,
        ..home
    })
}

fn digest(project: &Path, path: &Path) -> Result<String> {
    tracked_digest(project, path).map_err(|error| failed!("cannot run git for {}: {error}", path.display()))
}

fn is_missing(path: &Path) -> bool {
    path.try_exists().is_ok_and(|exists| !exists)
}

impl SettledHome {
    async fn find(app: &App, stack: &Stack, known: &[Service], moves: bool) -> Result<Self> {
        let deployed: Vec<_> =
            known.iter().filter(|one| !is_run(one) && !one.deleting).filter_map(spec_of).collect();
        // An export can be anywhere.
        let temporary = !moves && (is_temporary(app, stack) || stack.is_export());
        let mut facts = HomeFacts::new(locate(app, stack, temporary).await?, &deployed, moves);
        for local in stack.paths.iter().map(|path| &path.local).chain(&stack.home.writable) {
            let PhysicalPath { path, links } = PhysicalPath::of(local);
            facts.physical.insert(local.clone(), ResolvedPath { path, links });
        }
        // A machine that only shares its kernel with a node, such as a system container, has no agent to blame.
        if facts.cluster.checkout.is_none()
            && !facts.cluster.obstacle.is_empty()
            && app.api.nodes().await.is_ok_and(|nodes| local_node::find(&nodes).is_none())
        {
            facts.cluster.obstacle.clear();
        }
        if moves {
            import::use_previous_home(&mut facts, stack);
        }
        let uses = facts.uses(stack).into_iter().map(|(path, how)| (path.clone(), how)).collect();
        Ok(Self { here: facts.home_here(stack), uses, facts, deployed })
    }

    /// Whether this checkout is the home's own directory after `mv`, and each path still leads to its data.
    fn has_moved_here(&self, app: &App, stack: &Stack) -> bool {
        let ProjectLocation { home: Some(home), checkout: Some(checkout), paths, .. } = &self.facts.cluster
        else {
            return false;
        };
        let (old, new) = (Path::new(&home.directory), Path::new(&checkout.directory));
        let has_followed = |path: &ProjectPath| {
            self.facts.known(path).is_none_or(|known| {
                let (before, now) = (Path::new(&known.path), PhysicalPath::of(&path.local).path);
                before.strip_prefix(old).map_or_else(|_| now == before, |rest| now == new.join(rest))
            })
        };
        home.node_id == checkout.node_id
            && is_missing(old)
            && renamed_directory::was_home(app, old, new)
            && paths.values().all(|one| !one.in_volume)
            && stack.paths.iter().chain(&stack.inactive_paths).all(has_followed)
    }

    /// Adds what only the local files show to [`HomeFacts::doubt`].
    fn doubt(&self, stack: &Stack, path: &ProjectPath, how: PathUse) -> Option<String> {
        let (key, known) = (&path.key, self.facts.known(path));
        let has_own_data = || {
            let is_visible = |entry: fs::DirEntry| !entry.file_name().as_encoded_bytes().starts_with(b".");
            path.local.read_dir().is_ok_and(|all| all.flatten().any(is_visible))
                && role_of_path(&path.project, &path.local).is_ok_and(|role| role != PathRole::Source)
        };
        let is_rival =
            self.here.is_none() && self.facts.cluster.checkout.is_some() && !stack.home.is_behind_link;
        match (how, known) {
            (PathUse::InPlace { .. }, None)
                if path.holds_data && path.local.is_symlink() && is_missing(&path.local) =>
            {
                Some(format!("{key} would start empty, because the target of this link is missing"))
            }
            (PathUse::Keep, Some(known)) if is_rival && path.holds_data && has_own_data() => Some(format!(
                "{key} has files here, but the project's home is {}: if the project has moved, add --move-home; if this \
                 is another installation, choose another name with -p",
                known.project
            )),
            _ => self.facts.doubt(stack, path, how),
        }
    }

    fn apply(&self, stack: &mut Stack) -> Result<()> {
        let Some(project) = self.here.clone().or_else(|| self.facts.cluster.home.clone()) else {
            return Ok(());
        };
        stack.set_home(&project);
        let in_place =
            self.facts.cluster.paths.iter().filter(|(_, one)| self.here.is_some() && !one.in_volume);
        let files =
            in_place.filter(|(_, one)| one.home.as_ref().is_some_and(|home| Path::new(&home.path).is_file()));
        stack.home.single_files = files.map(|(name, _)| name.clone()).collect();
        stack.home.single_files.sort();
        for (path, how) in &self.uses {
            let physical = self.facts.physical(&path.local).display().to_string();
            let home =
                HomePath { project: project.clone(), path: physical, travels: true, tracked: String::new() };
            match how {
                PathUse::InPlace { travels: true } => stack.set_home_path(&path.name, &home),
                PathUse::InPlace { .. } | PathUse::Import => stack.set_home_path(&path.name, &staying(home)?),
                PathUse::Keep => self.keep(stack, path)?,
                PathUse::Copy => {}
            }
        }
        Ok(())
    }

    /// Fails if this checkout has other source files than the containers would get.
    fn keep(&self, stack: &mut Stack, path: &ProjectPath) -> Result<()> {
        let (location, Some(known)) = (self.facts.location(path), self.facts.known(path)) else {
            return Ok(());
        };
        if !is_missing(&path.local)
            && digest(&path.project, self.facts.physical(&path.local))? != known.tracked
        {
            let (place, next) = if location.in_volume {
                (
                    format!("its volume on {}", location.node),
                    "run skein compose up --move-home in a checkout on that node",
                )
            } else {
                (
                    known.project.to_string(),
                    "check out this version in that directory and run skein compose up there; mount source files with :ro to deploy them from anywhere",
                )
            };
            let key = &path.key;
            let problem = if known.tracked.is_empty() {
                format!(
                    "cannot compare the files that Git tracks in {key} with those in {place}, where it tracks none"
                )
            } else {
                format!("the files that Git tracks in {key} differ from those that were deployed in {place}")
            };
            return Err(failed!("{}\nnext: {next}", printable(&problem)));
        }
        stack.set_home_path(&path.name, &known);
        // Only the home can take a snapshot of data that no service writes to any more.
        for mount in stack.mounts_of(&path.name).filter(|_| !location.node.is_empty()) {
            (mount.kind, mount.options.no_copy) = (MountKind::Volume, true);
        }
        Ok(())
    }

    /// Call it after the files were sent. Like the masters, it leaves a path live if its snapshot is unchanged.
    pub fn keep_unchanged(&self, stack: &mut Stack) {
        for spec in stack.services.iter_mut().map(|one| &mut one.spec) {
            let before = self.deployed.iter().filter(|one| one.name == spec.name);
            for known in before.flat_map(|one| &one.container.mounts) {
                let is_same = |one: &&mut Mount| (&one.source, &one.target) == (&known.source, &known.target);
                if let Some(mount) =
                    spec.container.mounts.iter_mut().find(is_same).filter(|one| one.options.home.is_none())
                {
                    mount.inherit_home(known);
                }
            }
        }
    }

    /// The services that need new containers to see the home's paths: single replicas that have failed over, and those
    /// whose path has vanished.
    pub async fn returning(&self, app: &App, stack: &Stack) -> Result<BTreeSet<String>> {
        let (mut found, Some(home)) = (BTreeSet::new(), &self.here) else { return Ok(BTreeSet::new()) };
        let specs = stack.services.iter().map(|one| &one.spec);
        for spec in specs.filter(|spec| self.deployed.iter().any(|one| one.name == spec.name)) {
            let mut own = self.uses.iter().filter(|(path, how)| {
                matches!(how, PathUse::InPlace { .. })
                    && spec.container.mounts.iter().any(|one| one.source == path.name)
            });
            let is_single = spec.replicas() == Some(1) && spec.autoscale.is_none();
            let is_free = !(spec.placement.selects_nodes() || spec.data_group().next().is_some());
            let may_return = is_single
                && is_free
                && own.clone().next().is_some()
                && self.facts.cluster.obstacle.is_empty();
            let instances = if may_return { app.api.instances(&spec.name, "").await? } else { Vec::new() };
            let mut placed = instances
                .iter()
                .filter(|one| is_wanted(one) && !has_terminated(one) && !one.node_id.is_empty());
            // An anonymous volume with data keeps a replica where it is.
            let is_away = placed.any(|one| {
                !home.is_on(&one.node_id, &one.node_name)
                    && one.observed.iter().flat_map(|own| &own.volumes).all(|own| !own.anonymous)
            });
            if is_away || (spec.replicas() > Some(0) && own.any(|(path, _)| is_missing(&path.local))) {
                found.insert(spec.name.clone());
            }
        }
        Ok(found)
    }
}

//! Decides which paths of a project are mounted in place, and which are copied.
//!
//! Invariant: data stays where the cluster has it, unless the user moves the home or confirms the change.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
};

use skein_common::{
    placement::ProjectHome,
    service::{HomePath, ServiceSpec},
};

use crate::stack::{Stack, project_paths::ProjectPath};

/// What the cluster knows about a project and the checkout that deploys it.
#[derive(Debug, Default)]
pub struct ProjectLocation {
    pub home: Option<ProjectHome>,
    /// `None` = the checkout is not on a node.
    pub checkout: Option<ProjectHome>,
    /// Why a checkout on a node cannot become a home, or empty.
    pub obstacle: String,
    /// The user may mount paths in place that the stack does not have yet.
    pub may_add_paths: bool,
    /// By the names of the paths.
    pub paths: BTreeMap<String, PathLocation>,
    /// The services that must also or only run on other nodes than the checkout's.
    pub services_elsewhere: Vec<String>,
}

/// Where the cluster has a path of a project.
#[derive(Debug, Clone, Default)]
pub struct PathLocation {
    /// `None` = the path is new or copied.
    pub home: Option<HomePath>,
    /// The name of the node with its data, or empty.
    pub node: String,
    /// That is the checkout's node.
    pub is_local: bool,
    /// The data is in a volume, because it was copied or has moved.
    pub in_volume: bool,
    /// The directory of that volume, or empty.
    pub volume_directory: String,
    /// The agent of the checkout's node sees the same file as the user.
    pub visible: bool,
}

/// A path of the checkout, without symbolic links.
#[derive(Debug)]
pub struct ResolvedPath {
    pub path: PathBuf,
    /// The links that were followed.
    pub links: Vec<PathBuf>,
}

/// What the cluster and the user's computer know about a project.
#[derive(Debug, Default)]
pub struct HomeFacts {
    pub cluster: ProjectLocation,
    /// For the stack's paths and its declared writable ones. A path without an entry contains no link.
    pub physical: BTreeMap<PathBuf, ResolvedPath>,
    /// The names of the paths that deployed services mount without a home; `None` = no service is deployed.
    pub copied: Option<BTreeSet<String>>,
    /// `--move-home`.
    pub moves: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PathUse {
    /// This checkout's path is mounted.
    InPlace {
        travels: bool,
    },
    /// It is mounted once the content of its volume has moved into it.
    Import,
    /// Containers keep what they have at the home, or where that has moved.
    Keep,
    Copy,
}

fn overlap(one: &Path, other: &Path) -> bool {
    one.starts_with(other) || other.starts_with(one)
}

impl HomeFacts {
    /// `deployed` has the stack's services, without runs and without those that are being deleted.
    pub fn new(cluster: ProjectLocation, deployed: &[ServiceSpec], moves: bool) -> Self {
        let mounts = deployed.iter().flat_map(|spec| &spec.container.mounts);
        let copies = mounts.filter(|mount| mount.options.files.is_some() && mount.options.home.is_none());
        let copied = (!deployed.is_empty()).then(|| copies.map(|mount| mount.source.clone()).collect());
        Self { cluster, physical: BTreeMap::new(), copied, moves }
    }

    pub fn location(&self, path: &ProjectPath) -> PathLocation {
        self.cluster.paths.get(&path.name).cloned().unwrap_or_default()
    }

    /// Where the stack has the path at its current home.
    pub fn known(&self, path: &ProjectPath) -> Option<HomePath> {
        self.cluster.paths.get(&path.name)?.home.clone()
    }

    pub fn physical<'a>(&'a self, local: &'a Path) -> &'a Path {
        self.physical.get(local).map_or(local, |found| &found.path)
    }

    /// The paths at the current home that hold data.
    fn known_data(&self) -> impl Iterator<Item = HomePath> {
        self.cluster.paths.values().filter(|one| !one.node.is_empty()).filter_map(|one| one.home.clone())
    }

    /// This checkout, if it is the home or becomes it. A stack that was copied stays so, because its directory is stale.
    pub fn home_here(&self, stack: &Stack) -> Option<ProjectHome> {
        let ProjectLocation { home, checkout, obstacle, paths, .. } = &self.cluster;
        let is_new = home.is_none()
            && self.copied.as_ref().is_none_or(|copied| copied.is_empty() && !stack.paths.is_empty())
            && paths.values().all(|path| !path.in_volume);
        checkout.clone().filter(|_| home == checkout || (obstacle.is_empty() && (is_new || self.moves)))
    }

    /// The use of each path that is not settled yet, as those of an export are.
    pub fn uses<'a>(&self, stack: &'a Stack) -> Vec<(&'a ProjectPath, PathUse)> {
        let is_here = self.home_here(stack).is_some();
        let open = stack.paths.iter().filter(|path| path.reference.is_none());
        let mut uses: Vec<_> = open.map(|path| (path, self.use_of(stack, path, is_here))).collect();
        // In place, a new path would lack what containers write to a copy around it or inside it.
        while let Some(position) = uses.iter().position(|(path, how)| {
            let mut copies = uses.iter().filter(|(other, how)| other.holds_data && *how == PathUse::Copy);
            *how == PathUse::InPlace { travels: false }
                && self.known(path).is_none_or(|known| known.travels)
                && copies.any(|(other, _)| overlap(&other.local, &path.local))
        }) {
            uses[position].1 = PathUse::Copy;
        }
        uses
    }

    fn use_of(&self, stack: &Stack, path: &ProjectPath, is_here: bool) -> PathUse {
        let (location, known, own) = (self.location(path), self.known(path), self.physical(&path.local));
        // The home has the only copy of such a path, so a copy of this checkout must never replace it.
        let is_bound = known.as_ref().is_some_and(|known| !known.travels);
        let unchanged = if is_bound { PathUse::Keep } else { PathUse::Copy };
        // A snapshot can stand in for the path on other nodes only if no service keeps data in it or around it.
        let travels = stack.home.writable.iter().all(|other| !overlap(self.physical(other), own));
        let is_disposable = travels && path.holds_data;
        let mut users = stack.services.iter().map(|one| &one.spec);
        let is_needed_elsewhere = users.any(|spec| {
            self.cluster.services_elsewhere.contains(&spec.name)
                && spec.container.mounts.iter().any(|mount| mount.source == path.name)
        });
        let is_sent = stack.home.sent.contains(&path.name) || (is_needed_elsewhere && !travels);
        if !(is_here && location.visible)
            || (is_sent && !is_bound)
            || (known.is_none() && !self.cluster.may_add_paths)
        {
            unchanged
        } else if location.in_volume && !is_disposable {
            // The volume is newer than the checkout's directory, which it overwrites only at the user's request.
            if self.moves { PathUse::Import } else { unchanged }
        } else {
            PathUse::InPlace { travels }
        }
    }

    /// Why this use of a path needs the user's confirmation.
    pub fn doubt(&self, stack: &Stack, path: &ProjectPath, how: PathUse) -> Option<String> {
        let (key, own, known) = (&path.key, self.physical(&path.local), self.known(path));
        if how == PathUse::Keep || known.as_ref().is_some_and(|known| Path::new(&known.path) == own) {
            return None;
        }
        let is_here = self.home_here(stack).is_some();
        if let Some(link) = self.escaping_link(stack, path).filter(|_| is_here) {
            let (own, link) = (own.display(), link.display());
            return Some(format!(
                "{key} leads to {own} through the link {link}, which a container may have created"
            ));
        }
        if how == PathUse::Copy {
            let is_new = self.copied.as_ref().is_none_or(|copied| !copied.contains(&path.name));
            let data =
                self.known_data().find(|one| is_new && overlap(one.to_string().as_ref(), key.as_ref()))?;
            return Some(format!(
                "{key} would be a copy, although it overlaps {data} in {}: deploy it there",
                data.project
            ));
        }
        let known = known.filter(|_| !(self.moves || self.location(path).node.is_empty()))?;
        Some(format!("{key} now leads to {}, but its data is in {}", own.display(), known.path))
    }

    /// A link on the way to the path that is inside a writable directory, and leads out of it.
    fn escaping_link(&self, stack: &Stack, path: &ProjectPath) -> Option<&PathBuf> {
        let own = self.physical.get(&path.local)?;
        let mounted = stack.paths.iter().filter(|one| one.holds_data).map(|one| &one.local);
        let declared = mounted.chain(&stack.home.writable).map(|one| self.physical(one).to_owned());
        let writable: Vec<_> = declared.chain(self.known_data().map(|one| one.path.into())).collect();
        own.links.iter().find(|link| {
            writable.iter().any(|top| *link != top && link.starts_with(top) && !own.path.starts_with(top))
        })
    }
}

#[cfg(test)]
mod tests {
    use std::io;

    use PathUse::{Copy, Import, InPlace, Keep};

    use super::*;
    use crate::{
        ComposeInput, ComposeSource,
        project::{ProjectOptions, read},
    };

    const STAYS: PathUse = InPlace { travels: false };
    const TRAVELS: PathUse = InPlace { travels: true };

    /// The paths are `./conf`, `./data` and `./data/media`.
    fn project(extension: &str) -> (Stack, HomeFacts) {
        let text = format!(
            "services: {{ db: {{ image: a, volumes: ['./data:/d'], x-skein: {{ {extension} }} }}, \
             web: {{ image: a, volumes: ['./conf:/c:ro', './data/media:/m:ro'] }} }}"
        );
        let input = ComposeInput {
            files: &[ComposeSource { name: "compose.yaml".to_owned(), text }],
            folder: Path::new("/srv/shop"),
            stack: None,
            environment: &BTreeMap::new(),
            read_file: &|_| Err(io::ErrorKind::NotFound.into()),
        };
        let stack = read(&input, &ProjectOptions::default()).unwrap();
        let location = PathLocation { visible: true, ..PathLocation::default() };
        let cluster = ProjectLocation {
            checkout: Some(ProjectHome { directory: "/srv/shop".to_owned(), ..Default::default() }),
            may_add_paths: true,
            paths: stack.paths.iter().map(|path| (path.name.clone(), location.clone())).collect(),
            ..Default::default()
        };
        (stack, HomeFacts { cluster, ..HomeFacts::default() })
    }

    fn data(facts: &mut HomeFacts) -> &mut PathLocation {
        facts.cluster.paths.get_mut("shop_project.data").unwrap()
    }

    fn deployed(facts: &mut HomeFacts) -> &mut HomeFacts {
        let project = facts.cluster.checkout.clone().unwrap();
        facts.cluster.home = Some(project.clone());
        data(facts).home =
            Some(HomePath { project, path: "/srv/shop/data".to_owned(), ..Default::default() });
        data(facts).node = "n1".to_owned();
        facts
    }

    #[test]
    fn the_file_and_the_place_of_the_data_decide() {
        type Change = fn(&mut HomeFacts);
        let cases: [(&str, Change, _); 11] = [
            ("", |_| {}, [TRAVELS, STAYS, STAYS]),
            ("data: { disposable: [/d] }", |_| {}, [TRAVELS; 3]),
            ("send_files: true", |_| {}, [TRAVELS, Copy, Copy]),
            ("", |facts| facts.cluster.services_elsewhere.push("shop_db".to_owned()), [TRAVELS, Copy, Copy]),
            ("", |facts| facts.cluster.checkout = None, [Copy; 3]),
            ("", |facts| facts.cluster.obstacle.push_str("paused"), [Copy; 3]),
            ("", |facts| facts.copied = Some(["shop_project.conf".to_owned()].into()), [Copy; 3]),
            ("", |facts| data(facts).in_volume = true, [Copy; 3]),
            ("", |facts| (data(facts).in_volume, facts.moves) = (true, true), [TRAVELS, Import, STAYS]),
            ("", |facts| deployed(facts).cluster.checkout = None, [Copy, Keep, Copy]),
            ("send_files: true", |facts| _ = deployed(facts), [TRAVELS, STAYS, STAYS]),
        ];
        for (number, (extension, change, expected)) in cases.into_iter().enumerate() {
            let (stack, mut facts) = project(extension);
            change(&mut facts);
            assert_eq!(
                Vec::from_iter(facts.uses(&stack).into_iter().map(|(_, how)| how)),
                expected,
                "case {number}"
            );
        }
    }

    #[test]
    fn a_link_needs_confirmation_if_it_leaves_or_replaces_a_writable_path() {
        for (position, target, is_doubted) in
            [(0, "/other", false), (1, "/other", true), (2, "/other", true), (2, "/srv/shop/data/new", false)]
        {
            let (stack, mut facts) = project("");
            let path = &stack.paths[position];
            let link = ResolvedPath { path: target.into(), links: vec![path.local.clone()] };
            deployed(&mut facts).physical.insert(path.local.clone(), link);
            assert_eq!(facts.doubt(&stack, path, STAYS).is_some(), is_doubted, "{} {target}", path.key);
        }
    }
}

//! Decides which paths of a project are mounted in place, and which are copied.
//!
//! Invariant: data stays where the cluster has it, unless the user moves the home or confirms the change.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
};

use skein_common::{placement::ProjectHome, service::HomePath};
use skein_compose::{ProjectPath, Stack};
use skein_project_files::PhysicalPath;
use skein_proto::v1::{self, PathLocation};

/// What the cluster and this computer know about a project.
#[derive(Debug, Default)]
pub(super) struct HomeFacts {
    pub cluster: v1::LocateProjectResponse,
    /// For each of the stack's paths and of its declared writable ones.
    pub physical: BTreeMap<PathBuf, PhysicalPath>,
    /// The names of the paths that deployed services mount without a home; `None` = no service is deployed.
    pub copied: Option<BTreeSet<String>>,
    /// `--move-home`.
    pub moves: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PathUse {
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

pub(super) fn home_of(location: &PathLocation) -> Option<HomePath> {
    Some(location.mount.as_ref()?.options.as_ref()?.home.clone()?.into())
}

impl HomeFacts {
    pub fn location(&self, path: &ProjectPath) -> PathLocation {
        self.cluster.paths.get(&path.name).cloned().unwrap_or_default()
    }

    /// Where the stack has the path at its current home.
    pub fn known(&self, path: &ProjectPath) -> Option<HomePath> {
        home_of(self.cluster.paths.get(&path.name)?)
    }

    pub fn physical<'a>(&'a self, local: &'a Path) -> &'a Path {
        self.physical.get(local).map_or(local, |found| &found.path)
    }

    /// The paths at the current home that hold data.
    fn known_data(&self) -> impl Iterator<Item = HomePath> {
        self.cluster.paths.values().filter(|one| !one.node.is_empty()).filter_map(home_of)
    }

    /// This checkout, if it is the home or becomes it. A stack that was copied stays so, because its directory is stale.
    pub fn home_here(&self, stack: &Stack) -> Option<ProjectHome> {
        let v1::LocateProjectResponse { home, checkout, obstacle, paths, .. } = &self.cluster;
        let is_new = home.is_none()
            && self.copied.as_ref().is_none_or(|copied| copied.is_empty() && !stack.paths.is_empty())
            && paths.values().all(|path| !path.in_volume);
        checkout
            .clone()
            .filter(|_| home == checkout || (obstacle.is_empty() && (is_new || self.moves)))
            .map(Into::into)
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
        let is_bound = known.as_ref().is_some_and(|known| !known.travels);
        let unchanged = if is_bound { PathUse::Keep } else { PathUse::Copy };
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
    use PathUse::{Copy, Import, InPlace, Keep};

    use super::*;
    use crate::transfer::path_checks::tests::read;

    const STAYS: PathUse = InPlace { travels: false };
    const TRAVELS: PathUse = InPlace { travels: true };

    /// The paths are `./conf`, `./data` and `./data/media`.
    fn project(extension: &str) -> (Stack, HomeFacts) {
        let stack = read(format!(
            "services: {{ db: {{ image: a, volumes: ['./data:/d'], x-skein: {{ {extension} }} }}, \
             web: {{ image: a, volumes: ['./conf:/c:ro', './data/media:/m:ro'] }} }}"
        ));
        let location = PathLocation { visible: true, ..PathLocation::default() };
        let cluster = v1::LocateProjectResponse {
            checkout: Some(v1::ProjectHome { directory: "/srv/shop".to_owned(), ..Default::default() }),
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
        let project = facts.cluster.checkout.clone();
        facts.cluster.home.clone_from(&project);
        let home = Some(v1::HomePath { project, path: "/srv/shop/data".to_owned(), ..Default::default() });
        let options = Some(v1::MountOptions { home, ..Default::default() });
        data(facts).mount = Some(v1::Mount { options, ..Default::default() });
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
            let link = PhysicalPath { path: target.into(), links: vec![path.local.clone()] };
            deployed(&mut facts).physical.insert(path.local.clone(), link);
            assert_eq!(facts.doubt(&stack, path, STAYS).is_some(), is_doubted, "{} {target}", path.key);
        }
    }
}

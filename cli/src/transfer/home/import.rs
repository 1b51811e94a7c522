//! `--move-home`: makes this checkout the home, and moves the content of the project's volumes into it.
//!
//! Invariant: the volumes do not change, and the services use them until the deployment is committed. An interrupted
//! move can therefore be repeated.

use std::{
    collections::BTreeSet,
    fs, io,
    path::{Path, PathBuf},
    process::Command,
};

use skein_compose::{ProjectPath, Stack};
use skein_output::{
    service::{is_run, name},
    text::{self, printable},
};
use skein_project_files::{HomeRestore, Rename, SINGLE_FILE, file_identity};
use skein_proto::v1::{Liveness, MoveDataRequest, Service, StopStackRequest};

use super::{HomeFacts, PathUse, SettledHome, is_missing};
use crate::{
    app::App,
    failure::{Failure, Result},
    progress::{self, WaitArgs, WaitGoal},
};

fn refusal(problem: &str, next: &str) -> Failure {
    failed!("cannot move the project's home here: {}\nnext: {}", printable(problem), printable(next))
}

fn run(command: &mut Command) -> io::Result<()> {
    let status = command.status()?;
    if status.success() {
        Ok(())
    } else {
        Err(io::Error::other(format!("{} failed ({status})", command.get_program().display())))
    }
}

fn check_no_run(known: &[Service]) -> Result<()> {
    let running =
        known.iter().find(|one| is_run(one) && one.status.as_ref().is_some_and(|own| own.running > 0));
    running.map_or(Ok(()), |run| {
        Err(refusal(&format!("{} is running", name(run)), "wait for it, and run this again"))
    })
}

/// Treats the data that is still in another directory of this node like a volume. This checkout's may be older.
pub(super) fn use_previous_home(facts: &mut HomeFacts, stack: &Stack) {
    for path in &stack.paths {
        let Some(known) = facts.known(path) else { continue };
        let (previous, own) = (Path::new(&known.path), facts.physical(&path.local));
        let is_same =
            previous == own || file_identity(own).is_some_and(|own| Some(own) == file_identity(previous));
        let is_empty = is_missing(previous) || previous.read_dir().is_ok_and(|mut all| all.next().is_none());
        let location = facts.cluster.paths.get_mut(&path.name).filter(|one| one.is_local && !one.in_volume);
        if let Some(location) = location.filter(|_| !(is_same || is_empty)) {
            (location.in_volume, location.volume_directory) = (true, known.path);
        }
    }
}

impl SettledHome {
    /// Moves the project's data here from the nodes that are up. Returns whether any has moved.
    pub(super) async fn fetch_data(
        &self,
        app: &App,
        stack: &Stack,
        known: &[Service],
        accepts_change: bool,
    ) -> Result<bool> {
        // The import needs root, and a move that it cannot follow would be in vain.
        let Some(home) = self.here.as_ref().filter(|_| rustix::process::geteuid().is_root()) else {
            return Ok(false);
        };
        let paths = self.uses.iter().filter(|(path, how)| {
            !stack.home.sent.contains(&path.name) && *how != (PathUse::InPlace { travels: true })
        });
        let elsewhere = paths
            .map(|(path, _)| self.facts.location(path))
            .filter(|one| !one.node.is_empty() && !one.is_local);
        let mut has_moved = false;
        for node in BTreeSet::from_iter(elsewhere.map(|one| one.node.clone())) {
            if app.api.node(&node).await?.liveness() != Liveness::Ready {
                continue;
            }
            self.check(stack, known, true)?;
            let request = MoveDataRequest {
                target: stack.name.clone(),
                to_node: home.node.clone(),
                node,
                accept_storage_change: accepts_change,
                live: true,
                ..Default::default()
            };
            progress::moves::follow(app, app.api.move_data(request).await?).await?;
            has_moved = true;
        }
        Ok(has_moved)
    }

    /// All services must switch together, and no data may stay behind.
    pub(super) fn check_move(&self, stack: &Stack, known: &[Service]) -> Result<()> {
        self.check(stack, known, false)
    }

    fn check(&self, stack: &Stack, known: &[Service], will_fetch: bool) -> Result<()> {
        let Some(home) = &self.here else {
            let obstacle = Some(self.facts.cluster.obstacle.as_str()).filter(|text| !text.is_empty());
            return Err(refusal(
                obstacle.unwrap_or("this computer is not a node of the cluster"),
                "skein node ls",
            ));
        };
        if let Some(other) =
            self.deployed.iter().find(|one| stack.services.iter().all(|own| own.spec.name != one.name))
        {
            let next = "add its --profile or file, or remove it with skein compose down SERVICE";
            return Err(refusal(&format!("this command omits {}", other.name), next));
        }
        for (path, how) in self.uses.iter().filter(|(path, _)| !stack.home.sent.contains(&path.name)) {
            let (key, location) = (&path.key, self.facts.location(path));
            if path.holds_data && *how == (PathUse::InPlace { travels: true }) {
                continue;
            }
            let (problem, next) = match how {
                _ if !location.node.is_empty() && !location.is_local && will_fetch => continue,
                _ if !location.node.is_empty() && !location.is_local => (
                    format!("the data of {key} is on {}", location.node),
                    format!(
                        "skein compose stop; skein volume move {} --to {here}; if {there} is lost, run skein volume \
                         restore --node {there} --to {here}, or without backups, skein node rm {there} --force",
                        stack.name,
                        here = home.node,
                        there = location.node
                    ),
                ),
                PathUse::Import if !rustix::process::geteuid().is_root() => {
                    (format!("only root can copy the data of {key}"), "run this with sudo -E".to_owned())
                }
                PathUse::InPlace { .. }
                    if path.holds_data && location.home.is_some() && is_missing(&path.local) =>
                {
                    (
                        format!("{key} is missing"),
                        "copy it from the previous home, or create it to start empty".to_owned(),
                    )
                }
                PathUse::Copy | PathUse::Keep if path.holds_data => (
                    format!("a service needs {key} on another node, or the agent does not see it"),
                    "change that service's placement, or set its x-skein.send_files: true".to_owned(),
                ),
                _ => continue,
            };
            return Err(refusal(&problem, &next));
        }
        check_no_run(known)
    }

    /// Stops the stack, and fills its paths from their volumes. Returns the services as they were once it had stopped.
    pub async fn import(&self, app: &App, stack: &Stack) -> Result<Vec<Service>> {
        let imported: Vec<_> = self.uses.iter().filter(|(_, how)| *how == PathUse::Import).collect();
        if !(imported.is_empty() || self.deployed.is_empty()) {
            let request = StopStackRequest { stack: stack.name.clone(), ..Default::default() };
            let stopped = app.api.stop_stack(request).await?;
            progress::wait(app, stopped.iter().map(WaitGoal::running).collect(), &WaitArgs::default())
                .await?;
        }
        let known = app.api.stack_services(&stack.name).await?;
        check_no_run(&known)?;
        for (path, _) in imported {
            let aside = self.fill(stack, path).map_err(|error| {
                refusal(
                    &format!("{}: {error}", path.key),
                    "run this again, or continue with the volumes: skein compose start",
                )
            })?;
            let kept = if aside.exists() {
                format!("; what it replaced is in {}", aside.display())
            } else {
                String::new()
            };
            app.terminal.note(&printable(&format!(
                "{} now has the content of {}{kept}",
                path.key,
                self.facts.location(path).volume_directory
            )));
        }
        Ok(known)
    }

    /// Returns where the replaced files are.
    fn fill(&self, stack: &Stack, path: &ProjectPath) -> io::Result<PathBuf> {
        let writable: Vec<_> =
            stack.home.writable.iter().map(|one| self.facts.physical(one).to_owned()).collect();
        let restore = HomeRestore::begin(
            &path.name,
            self.facts.physical(&path.local),
            &path.project,
            &writable,
            text::now(),
        )?;
        let (volume, content) = (self.facts.location(path).volume_directory, restore.staging.join("content"));
        let is_copy = self.facts.known(path).is_none_or(|known| known.path != volume);
        let target = if Path::new(&volume).is_file() { content.join(SINGLE_FILE) } else { content.clone() };
        fs::create_dir(&content)?;
        let filled = run(Command::new("cp").args(["-aT", "--", &volume]).arg(target)).and_then(|()| {
            let kept = restore.source_files(is_copy.then_some(volume.as_ref()))?;
            restore.renames(&content, Path::new(""), kept)?.iter().try_for_each(Rename::apply)?;
            run(Command::new("sync").arg("-f").arg(&restore.staging))
        });
        filled.and(fs::remove_dir_all(&restore.staging)).map(|()| restore.aside)
    }
}

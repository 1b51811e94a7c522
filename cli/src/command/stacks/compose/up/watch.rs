//! `skein compose watch` and `up --watch`: apply the rules of `develop.watch` when local files change.
//!
//! Invariant: a failure does not end the watch. What could not be synced is sent again with the next change.

mod sync;
mod tree;

use std::{collections::BTreeSet, path::PathBuf, slice, time::Duration};

use skein_compose::{Stack, StackService, WatchRule, input::paths::normalize};
use tokio::time::{Instant, sleep};

use self::{
    sync::SyncPlan,
    tree::{FileListing, FileVersion, WatchedTree},
};
use super::UpArgs;
use crate::{
    app::App,
    command::stacks::compose::{
        containers,
        lifecycle::{self, RestartArgs},
    },
    failure::{Failure, Result},
    project::Project,
    stop_timeout::StopTimeout,
};

/// Also the time that an editor or Git gets to finish a change.
const POLL: Duration = Duration::from_millis(300);

/// Sync, restart or rebuild services when their files change
///
/// The rules are under develop.watch in the Compose file. Ctrl-C leaves the services running.
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:\n  skein compose watch web")]
pub struct WatchArgs {
    /// Services, with their dependencies [default: all]
    #[arg(value_name = "SERVICE")]
    pub names: Vec<String>,
    /// Do not build and start the services first
    #[arg(long)]
    no_up: bool,
}

pub async fn run(app: &App, project: &Project, args: WatchArgs) -> Result<()> {
    if args.no_up {
        let watcher = ProjectWatcher::new(app, &project.read(app, &args.names, true)?)?;
        return watcher.run(app, project, &UpArgs::default()).await;
    }
    Box::pin(super::run(app, project, &UpArgs::for_watch(args.names), false)).await
}

/// Has the watched services built, because their images may be older than the files.
pub fn prepare(app: &App, stack: &mut Stack) -> Result<ProjectWatcher> {
    let watched =
        stack.services.iter_mut().filter(|one| one.watch.as_ref().is_some_and(|all| !all.is_empty()));
    watched.filter_map(|one| one.build.as_mut()).for_each(|build| build.on_every_deployment = true);
    ProjectWatcher::new(app, stack)
}

struct ActiveRule {
    key: String,
    rule: WatchRule,
    tree: WatchedTree,
    seen: FileListing,
    synced: FileListing,
    /// A change has not been applied yet.
    is_due: bool,
}

pub struct ProjectWatcher(Vec<ActiveRule>);

/// A sync skips these paths, because it could write to the very files that it reads.
fn mounted_paths(stack: &Stack, service: &StackService) -> Vec<PathBuf> {
    let mounts = service.spec.container.mounts.iter();
    let paths = mounts.filter_map(|mount| match mount.storage().is_host_path() {
        true => Some(PathBuf::from(&mount.source)),
        false => stack.paths.iter().find(|path| path.name == mount.source).map(|path| normalize(&path.local)),
    });
    paths.collect()
}

impl ProjectWatcher {
    /// Changes count from now on, so that none is lost during the first build.
    fn new(app: &App, stack: &Stack) -> Result<Self> {
        let mut rules = Vec::new();
        for service @ StackService { key, build, watch, .. } in &stack.services {
            let invalid = |why| usage!("cannot watch {key}: {why}");
            for rule in watch.clone().ok_or_else(|| invalid("fix the warnings about its develop section"))? {
                if rule.rebuilds && build.is_none() {
                    return Err(invalid("the action rebuild requires a build section"));
                }
                let mounted = if rule.target.is_some() { mounted_paths(stack, service) } else { Vec::new() };
                let tree = WatchedTree::new(&rule, build.as_ref(), mounted)?;
                if tree.skips(&rule.path) {
                    let path = rule.path.display();
                    app.warn(&format!("not watching {path}, which {key} mounts or has in .dockerignore"));
                }
                if !rule.path.exists() {
                    app.warn(&format!("{} does not exist yet", rule.path.display()));
                }
                let seen = tree.list(&FileListing::new());
                let mut synced = seen.clone();
                synced.retain(|_, version| !rule.initial_sync || *version == FileVersion::Directory);
                rules.push(ActiveRule { key: key.clone(), rule, tree, seen, synced, is_due: false });
            }
        }
        if rules.is_empty() {
            return Err(usage!(
                "no selected service has rules to watch\nnext: add develop.watch to a service"
            ));
        }
        Ok(Self(rules))
    }

    /// Runs until the process is interrupted.
    pub async fn run(mut self, app: &App, project: &Project, args: &UpArgs) -> Result<()> {
        for one in self.0.iter_mut().filter(|one| one.rule.initial_sync) {
            one.is_due = !warn(app, one.sync(app, project).await);
        }
        app.terminal.note("Watch enabled");
        loop {
            app.on_interrupt("Watch disabled; the services keep running".to_owned());
            let began = Instant::now();
            if self.0.iter().all(|one| one.tree.list(&one.seen) == one.seen) {
                // A large tree takes at most a fifth of a core.
                sleep(POLL.max(began.elapsed() * 4)).await;
                continue;
            }
            sleep(POLL).await;
            for rules in self.0.chunk_by_mut(|one, other| one.key == other.key) {
                warn(app, Box::pin(update(app, project, args, rules)).await);
            }
        }
    }
}

/// Returns whether the step has succeeded.
pub fn warn(app: &App, result: Result<()>) -> bool {
    result.map_err(|failure| app.warn(&failure.to_string())).is_ok()
}

/// Applies the rules of one service, in the order of Docker Compose.
async fn update(app: &App, project: &Project, args: &UpArgs, rules: &mut [ActiveRule]) -> Result<()> {
    let mut changed = Vec::new();
    for one in rules {
        let listing = one.tree.list(&one.seen);
        if listing != one.seen {
            (one.seen, one.is_due) = (listing, true);
        }
        if one.is_due {
            changed.push(one);
        }
    }
    let Some(key) = changed.first().map(|one| one.key.clone()) else { return Ok(()) };
    if changed.iter().any(|one| one.rule.rebuilds) {
        app.terminal.note(&format!("rebuilding {key}"));
        warn(app, Box::pin(super::run(app, project, &args.for_rebuild(&key), false)).await);
    }
    let mut is_synced = true;
    for one in &mut changed {
        // A build is not repeated for the sake of a sync.
        one.is_due = !one.rule.rebuilds;
        is_synced &= warn(app, one.sync(app, project).await);
    }
    if !is_synced {
        return Err(failed!("{key} is out of date: save a file again to retry"));
    }
    for one in &mut changed {
        one.is_due = false;
    }
    if changed.iter().any(|one| one.rule.restarts) {
        restart(app, project, &key).await?;
    }
    for process in changed.iter().filter_map(|one| one.rule.exec.as_ref()) {
        for one in containers::running(app, project, &key, None).await? {
            app.terminal.print(&sync::run(app, &one, process.clone()).await?)?;
        }
    }
    Ok(())
}

/// Fails if the restart has replaced the containers, which it usually keeps.
async fn restart(app: &App, project: &Project, key: &String) -> Result<()> {
    let ids = async || {
        let all = containers::all_of(app, project, slice::from_ref(key)).await?;
        Ok::<BTreeSet<_>, Failure>(
            all.into_iter().filter_map(|one| Some(one.observed?.container_id)).collect(),
        )
    };
    let before = ids().await?;
    let args = RestartArgs { names: vec![key.clone()], timeout: StopTimeout::default(), no_deps: false };
    Box::pin(lifecycle::restart(app, project, &args)).await?;
    // A crashed container has no ID until its next start.
    if before.contains("") || ids().await?.is_subset(&before) {
        return Ok(());
    }
    Err(failed!("{key} has new containers, which lack the synced files: use the action rebuild"))
}

impl ActiveRule {
    async fn sync(&mut self, app: &App, project: &Project) -> Result<()> {
        let Some(target) = &self.rule.target else { return Ok(()) };
        let plan = SyncPlan::new(&self.rule.path, target, &self.synced, &self.seen);
        let all = containers::all_of(app, project, slice::from_ref(&self.key)).await?;
        let (reachable, others): (Vec<_>, Vec<_>) =
            all.iter().partition(|one| containers::has_container(one));
        if reachable.is_empty() {
            return Err(containers::not_running(&self.key, None));
        }
        for one in others {
            app.warn(&format!("skipping {}, which has no reachable container", one.name));
        }
        let mut result = Ok(());
        for one in reachable {
            result = result.and(Box::pin(plan.apply(app, one)).await);
        }
        result?;
        self.synced.clone_from(&self.seen);
        app.terminal.note(&format!("synced {} to {}", self.rule.path.display(), self.key));
        Ok(())
    }
}

//! Simulates `skein compose` as the masters see it, and checks what becomes of the project's deployments and its seed.
//!
//! Invariant: every command passes the real admission of storage, with a survey of the simulated disks.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use skein_common::{
    Revision, ServiceId,
    node::Node,
    placement::ProjectHome,
    service::{Generation, HomePath, OneOff, ServiceMode, ServiceSpec, rollout::RolloutPhase},
};
use skein_compose::{
    Stack,
    stack::{
        free_ports,
        home::plan::{HomeFacts, PathLocation, PathUse, ProjectLocation},
        preparation::DeploymentFacts,
    },
};
use skein_master_planner::{
    deployments::{restarts::RestartRules, rollback},
    storage_admission::{StorageAdmission, StorageIntent, StorageReport, StorageSurvey},
};
use skein_master_state::{
    AppliedCommand, ClusterState, Command, CommandKind, StateChange,
    command::Actor,
    storage::data_locations::DataCommand,
    workloads::{
        deployments::{DeployStack, DeploymentInfo, DeploymentOutcome},
        lifecycle::{RemoveOptions, StackAction, StackCommand, StartOptions},
    },
};

use crate::{
    cluster::{
        SimCluster,
        engine::is_seed,
        user::{LONG_COMMAND, UserCommand, is_bad},
    },
    promise::Promise,
    story::{Checkout, ComposeCommand, PROJECT, Part, VERSION},
};

#[derive(Debug, Default)]
pub struct ProjectLedger {
    /// The files of the latest command.
    checkout: Checkout,
    /// The source that each service was last deployed with.
    sources: BTreeMap<String, String>,
    /// The versions of one-shot services that have completed since the user last asked for them.
    seeded: BTreeSet<String>,
    /// The user adds `--move-home`.
    moves_home: bool,
    /// The digest that the registry has for the followed tag.
    pub(in crate::cluster) moved_tag: Option<&'static str>,
}

impl SimCluster {
    /// Returns the line of the story, or `None` if the command does not apply.
    pub(in crate::cluster) fn compose(&mut self, files: Checkout, command: ComposeCommand) -> Option<String> {
        let with_tools =
            matches!(command, ComposeCommand::Up { with_tools: true, .. } | ComposeCommand::Run(Part::Tools));
        let files = Checkout {
            seed_is_job: self.fixed_seed_mode().map_or(files.seed_is_job, |mode| mode.is_job()),
            ..files
        };
        let stack = self.read_project(files, with_tools)?;
        let rerun = StartOptions { rerun: true, ..StartOptions::default() };
        let result = match command {
            ComposeCommand::Migrate(machine) => return self.leave_foreign_data(&stack, machine),
            ComposeCommand::BackUp => {
                return self.request_backup(&Part::Db.service()).map(|()| "back up the database".to_owned());
            }
            ComposeCommand::Restore(to) => {
                let to = to.map(|number| &self.nodes[self.select_machine(number)]);
                let line = format!("restore the database on {}", to.map_or("its node", |node| &node.name));
                return self.request_restore(&Part::Db.service(), to.map(|node| node.id)).map(|()| line);
            }
            ComposeCommand::Up { accepts_change, .. } => {
                let deployment = self.deployment_of(stack);
                self.submit(deployment, accepts_change)
            }
            ComposeCommand::Stop(part) => self.control_project(StackAction::Stop, part),
            ComposeCommand::Start => self.control_project(StackAction::Start(rerun), None),
            ComposeCommand::StartInDocker => {
                self.control_project(StackAction::Stop, Some(Part::Db)).map(|()| _ = self.start_in_docker())
            }
            ComposeCommand::Restart => self.control_project(StackAction::Restart(rerun), None),
            ComposeCommand::Down { volumes } => {
                let volumes = stack.volumes.into_iter().filter(|_| volumes).collect();
                self.control_project(
                    StackAction::Remove(RemoveOptions { volumes, ..Default::default() }),
                    None,
                )
            }
            ComposeCommand::Run(part) => self.run_in_project(stack, part),
            ComposeCommand::RollBack => {
                let rollback = rollback::command(&self.raft.state, PROJECT, None, self.dice.bits()).ok()?;
                self.submit(CommandKind::DeployStack(Arc::new(rollback)), false)
            }
        };
        let refusal = result.err().map(|why| format!(", which is refused: {why}"));
        self.count_event(if refusal.is_some() { "ComposeRefused" } else { "ComposeAccepted" });
        Some(format!("compose {command:?} with {files}{}", refusal.unwrap_or_default()))
    }

    /// The seed's mode, if the masters cannot change it now. The CLI's wait for that case is not simulated.
    fn fixed_seed_mode(&self) -> Option<ServiceMode> {
        let state = &self.raft.state;
        let seed = state.service_by_name(&skein_compose::service_name(PROJECT, "seed"))?;
        let is_busy =
            state.recovery().is_some() || state.instances_of(seed.id).any(|one| one.occupies().is_some());
        is_busy.then_some(seed.spec.mode)
    }

    fn read_project(&mut self, files: Checkout, with_tools: bool) -> Option<Stack> {
        self.project.checkout = files;
        let state = &self.raft.state;
        let deployed = state.services_of_stack(PROJECT);
        let facts = DeploymentFacts {
            deployed: deployed.map(|one| (one.spec.name.clone(), ServiceSpec::clone(&one.spec))).collect(),
            node_roles: Vec::new(),
            is_encrypted: false,
            used_ports: free_ports::used_by(state.services().map(|one| &*one.spec)),
        };
        let prepared =
            files.read(with_tools).and_then(|mut stack| stack.adapt(&facts, &mut Vec::new()).map(|()| stack));
        let mut stack =
            prepared.map_err(|errors| self.fail(format!("{files} is invalid: {errors:?}"))).ok()?;
        if files.is_on_node && !files.is_second {
            self.settle_home(&mut stack);
        }
        Some(stack)
    }

    fn settle_home(&mut self, stack: &mut Stack) {
        let facts = self.home_facts(stack);
        let Some(project) = facts.home_here(stack).or_else(|| facts.cluster.home.clone()) else { return };
        self.count_event(if facts.moves { "HomeMoved" } else { "ComposeAtHome" });
        stack.set_home(&project);
        let unsettled = stack.clone();
        for (path, how) in facts.uses(&unsettled) {
            let here = |travels| HomePath {
                project: project.clone(),
                path: format!("{}/{}", project.directory, path.name),
                travels,
                ..HomePath::default()
            };
            let home = match how {
                PathUse::InPlace { travels } => Some(here(travels)),
                // A simulated disk stores a path under the name of its volume, so there is nothing to copy.
                PathUse::Import => Some(here(false)),
                PathUse::Keep => facts.known(path),
                PathUse::Copy => None,
            };
            if let Some(home) = home {
                stack.set_home_path(&path.name, &home);
            }
        }
    }

    /// What `LocateProject` would report. Each service has only one mount, so no volume draws it away from its path.
    fn home_facts(&self, stack: &Stack) -> HomeFacts {
        let (state, volumes) = (&self.raft.state, self.raft.state.volumes());
        let locate = |name: &str| {
            let mount = volumes.home_mount(PROJECT, "", name);
            PathLocation {
                home: mount.and_then(|mount| mount.options.home.as_deref().cloned()),
                in_volume: mount
                    .map_or_else(|| self.is_copied(name), |mount| volumes.moved_to(mount).is_some()),
                visible: true,
                ..PathLocation::default()
            }
        };
        let cluster = ProjectLocation {
            home: volumes.project_home(PROJECT).cloned(),
            checkout: self.checkout_on_node(stack),
            may_add_paths: true,
            paths: stack.paths.iter().map(|path| (path.name.clone(), locate(&path.name))).collect(),
            ..ProjectLocation::default()
        };
        let deployed: Vec<_> =
            state.services_of_stack(PROJECT).map(|one| ServiceSpec::clone(&one.spec)).collect();
        HomeFacts::new(cluster, &deployed, self.project.moves_home)
    }

    fn is_copied(&self, volume: &str) -> bool {
        self.project.sources.values().any(|source| source == volume)
            || self.nodes.iter().any(|node| node.engine.disk.contains_key(volume))
    }

    /// The user works at the home, or else on the first machine. To move the home, the user follows the remaining data.
    fn checkout_on_node(&self, stack: &Stack) -> Option<ProjectHome> {
        let state = &self.raft.state;
        let home_on = |node: &Node| ProjectHome {
            stack: PROJECT.to_owned(),
            node_id: node.id.to_string(),
            node: node.description.name.clone(),
            directory: stack.home.directory.display().to_string(),
        };
        if self.project.moves_home {
            let with_data = stack.paths.iter().flat_map(|path| state.volumes().nodes_with(&path.name));
            let mut nodes =
                with_data.chain(self.nodes.iter().map(|node| node.id)).filter_map(|id| state.node(id));
            return nodes.find(|node| node.takes_instances()).map(|node| home_on(node));
        }
        state.volumes().project_home(PROJECT).cloned().or_else(|| {
            let node = state.node(self.nodes.first()?.id).filter(|node| node.takes_instances())?;
            Some(home_on(node))
        })
    }

    fn leave_foreign_data(&mut self, stack: &Stack, machine: usize) -> Option<String> {
        let node = self.machines().find(|node| *node == machine % self.settings.nodes)?;
        let mount = stack.services.first()?.spec.container.mounts.first()?;
        // A directory of the project travels with the checkout instead.
        mount.options.files.is_none().then_some(())?;
        self.write_foreign_row(node, &mount.source)?;
        self.count_event("DataMigrated");
        Some(format!("Docker Compose has left {} on {}", mount.source, self.nodes[node].name))
    }

    /// Like `up`, this requests reruns, restarts of dependents and mode changes.
    fn deployment_of(&mut self, mut stack: Stack) -> CommandKind {
        let state = &self.raft.state;
        let listed: BTreeSet<_> = stack.services.iter().map(|one| one.spec.name.clone()).collect();
        for spec in stack.services.iter_mut().map(|one| &mut one.spec) {
            let is_known = |name: &str| listed.contains(name) || state.service_by_name(name).is_some();
            spec.depends_on.retain(|one| is_known(&one.service));
        }
        let restarts =
            RestartRules { reruns_exited: true, dependencies: stack.restart_dependencies().collect() };
        let mut deploy = DeployStack {
            changes_modes: true,
            stack: PROJECT.to_owned(),
            keep: stack.kept_names().into_iter().collect(),
            services: stack.services.into_iter().map(|one| Arc::new(one.spec)).collect(),
            id_seed: self.dice.bits(),
            info: DeploymentInfo { monitor: Some(Duration::ZERO), ..DeploymentInfo::default() },
            ..DeployStack::default()
        };
        restarts.apply(state, &mut deploy, state.time());
        CommandKind::DeployStack(Arc::new(deploy))
    }

    fn control_project(&mut self, action: StackAction, part: Option<Part>) -> Result<(), String> {
        let services = part.into_iter().map(Part::service).collect();
        let command = StackCommand { services, ..StackCommand::new(PROJECT, action) };
        self.submit(CommandKind::ControlStack(Arc::new(command)), false)
    }

    fn start_in_docker(&mut self) -> Option<()> {
        self.wait(20_000);
        let state = self.raft.state.clone();
        let mut instances = state.instances_of(state.service_by_name(&Part::Db.service())?.id);
        let stopped = instances.find(|one| one.occupies().is_none() && state.may_resume_in(one))?;
        let node = self.nodes.iter().position(|one| Some(one.id) == stopped.node && one.is_connected())?;
        let (instance, container, now) =
            (stopped.id, stopped.observed.container_id.clone(), self.node_time(node));
        self.nodes[node].engine.start(&container, now).ok()?;
        self.notify(node, instance, container);
        self.count_event("StartedInDocker");
        self.wait(20_000);
        Some(())
    }

    /// `run --no-deps`, which deploys a missing service without replicas.
    fn run_in_project(&mut self, mut stack: Stack, part: Part) -> Result<(), String> {
        stack.select(&[part.key().to_owned()], false);
        let spec = &mut stack.services[0].spec;
        let job = ServiceSpec { sizing: None, depends_on: Vec::new(), ..OneOff::default().job(spec) };
        if self.raft.state.service_by_name(&job.name).is_none() {
            spec.mode = ServiceMode::Replicated { replicas: 0 };
            let deployment = self.deployment_of(stack);
            self.submit(deployment, false)?;
        }
        let id = self.raft.state.service_by_name(&job.name).ok_or("the service is gone")?.id;
        let mut one_off = OneOff { spec: Some(Arc::new(job)), ..OneOff::default() };
        one_off.process.command.push(LONG_COMMAND.to_owned());
        let run = ServiceId::from_random(self.dice.bits());
        self.submit(CommandKind::RunOneOff { id, run, one_off: Arc::new(one_off) }, false)
    }

    /// Does what a master does with a request that can start containers.
    fn submit(&mut self, command: CommandKind, accepts_change: bool) -> Result<(), String> {
        let master = self.raft.leader.ok_or("there is no leader")?;
        let (before, mut after) = (self.raft.state.clone(), self.raft.state.clone());
        let rehearsal = Command { at: self.master_time(master), ..Command::by(Actor::User, command.clone()) };
        let outcome = after.apply(Revision(before.revision().0 + 1), &rehearsal).outcome;
        outcome.map_err(|rejection| rejection.to_string())?;
        let services = before.services().count();
        let before = before.without_recreated(&command).map_err(|rejection| rejection.to_string())?;
        let intent = &StorageIntent { accepts_change, ..StorageIntent::default() };
        let admission = StorageAdmission { before: &before, after: &after, command: &command, intent };
        let admitted =
            admission.decide(&self.survey(admission)).map_err(|rejection| rejection.to_string())?;
        // The user confirms only the storage that a refusal would name.
        let unconfirmed = StorageAdmission { intent: &StorageIntent::default(), ..admission };
        let confirmed = unconfirmed.decide(&self.survey(unconfirmed)).err().map(|why| why.to_string());
        match &command {
            CommandKind::DeployStack(deploy) => self.check_sources(deploy, &confirmed.unwrap_or_default()),
            CommandKind::ControlStack(control) => self.record_doomed_volumes(&control.action),
            _ => {}
        }
        if before.services().count() < services {
            self.count_event("ModeChanged");
        }
        if !admitted.adopted.is_empty() {
            self.count_event("DataAdopted");
            self.ask_and_wait(UserCommand::Send(Arc::new(CommandKind::Data(DataCommand::Adopt(
                admitted.adopted,
            )))));
        }
        self.ask_and_wait(UserCommand::Send(Arc::new(command)));
        Ok(())
    }

    fn survey(&self, admission: StorageAdmission<'_>) -> StorageSurvey {
        let (uses, asked) = (admission.surveyed(), admission.nodes());
        let responding = self.nodes.iter().filter(|node| node.is_connected() && asked.contains(&node.id));
        let reports = responding.map(|node| {
            let reports = uses.iter().map(|one| {
                let rows = node.engine.disk.get(&one.source);
                let has_data = rows.is_some_and(|rows| !rows.is_empty());
                (one.source.clone(), StorageReport { exists: rows.is_some(), has_data, ..Default::default() })
            });
            (node.id, reports.collect())
        });
        reports.collect()
    }

    /// Checks that an admitted deployment leaves each service with the storage to which it has written.
    fn check_sources(&mut self, deploy: &DeployStack, confirmed: &str) {
        for spec in &deploy.services {
            let Some(new) = spec.container.mounts.first().map(|mount| &mount.source) else { continue };
            let old = self.project.sources.insert(spec.name.clone(), new.clone());
            let old = old.as_deref().unwrap_or(new);
            self.check_storage_change(
                &spec.name,
                old,
                new,
                confirmed.contains(old) || confirmed.contains(new),
            );
        }
    }

    /// Deploys a version that works, if the last one has failed or a stop has cut it short. Returns whether it had.
    pub(in crate::cluster) fn repair_project(&mut self) -> bool {
        let state = &self.raft.state;
        let has_failed = state.deployments(PROJECT).last().is_some_and(|one| {
            matches!(one.result.outcome, DeploymentOutcome::Failed | DeploymentOutcome::Superseded)
        });
        let is_broken = state.services_of_stack(PROJECT).any(|one| {
            let is_paused = one.rollout.as_ref().is_some_and(|own| own.phase == RolloutPhase::Paused);
            has_failed || is_paused || is_bad(&one.spec.container.image)
        });
        if is_broken && self.user.open.is_none() {
            self.delete_blocking_copies(PROJECT);
            let state = &self.raft.state;
            let with_tools = state.service_by_name(&Part::Tools.service()).is_some();
            let known = self.project.checkout;
            // `up` rightly refuses once the only node with the paths has left. The user follows its hint.
            let is_lost = state
                .services_of_stack(PROJECT)
                .filter_map(|one| state.volumes().node_with_paths(&one.spec))
                .any(|node| state.node(node).is_none());
            let is_second = known.is_second && !is_lost;
            let files = Checkout { version: known.version + 3, crashes: false, is_second, ..known };
            self.project.moves_home = is_lost;
            let line = self.compose(files, ComposeCommand::Up { with_tools, accepts_change: true });
            self.project.moves_home = false;
            self.narrate(&line.unwrap_or_default());
            self.wait(10_000);
        }
        is_broken
    }

    pub(in crate::cluster) fn unconverged_project(&self) -> Option<String> {
        let open = self.raft.state.deployments(PROJECT).iter().find(|one| one.is_in_progress());
        let removal = self.raft.state.removal(PROJECT).filter(|one| !one.is_finished());
        open.map(|one| format!("{one} is in progress"))
            .or(removal.map(|one| format!("{one:?} is unfinished")))
    }

    pub(in crate::cluster) fn check_project(
        &mut self,
        before: &ClusterState,
        command: &Command,
        applied: &AppliedCommand,
    ) {
        let after = self.raft.state.clone();
        for one in
            after.deployments(PROJECT).iter().filter(|one| one.result.outcome == DeploymentOutcome::Failed)
        {
            if before
                .deployment(PROJECT, one.number)
                .is_some_and(|old| old.result.outcome != one.result.outcome)
            {
                self.coverage.check(Promise::OutcomesAreTrue);
                if !self
                    .coverage
                    .excuses(Promise::OutcomesAreTrue, self.cause_of_failed_deployment(before, one))
                {
                    self.violate(Promise::OutcomesAreTrue, format!("{one} has the result {:?}", one.result));
                }
            }
        }
        let is_rollback = matches!(&command.kind, CommandKind::DeployStack(deploy) if deploy.is_rollback());
        for change in &applied.changes {
            self.check_seed(before, change, is_rollback);
        }
    }

    /// Only `up`, `start` and `restart` repeat a version of the seed that has completed.
    fn check_seed(&mut self, before: &ClusterState, change: &StateChange, is_rollback: bool) -> Option<()> {
        let state = &self.raft.state;
        let version = |service, generation: Generation| {
            let spec = state.spec(service, generation).filter(|spec| is_seed(&spec.container))?;
            Some(format!("version {} of {}", spec.container.environment.get(VERSION)?, spec.name))
        };
        match change {
            StateChange::Service { service, deleted: false } => {
                let version = version(service.id, service.generation)?;
                let is_new =
                    before.service(service.id).is_none_or(|old| old.generation != service.generation);
                if is_new && !is_rollback {
                    self.project.seeded.remove(&version);
                } else if is_new && self.project.seeded.contains(&version) {
                    self.count_event("RolledBackToCompletedVersion");
                }
            }
            StateChange::Instance { instance, deleted: false } => {
                let version = version(instance.service, instance.generation)?;
                if before.instance(instance.id).is_none() {
                    self.coverage.check(Promise::CommandsRunOnce);
                    self.project.seeded.get(&version)?;
                    self.violate(
                        Promise::CommandsRunOnce,
                        format!("{version} has completed, and runs again"),
                    );
                } else if instance.has_completed()
                    && !instance.lost
                    && state.service(instance.service)?.generation == instance.generation
                    && state.instances_of(instance.service).all(|other| !other.is_live())
                {
                    self.project.seeded.insert(version);
                }
            }
            _ => {}
        }
        Some(())
    }
}

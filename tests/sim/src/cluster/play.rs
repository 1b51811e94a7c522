//! Plays a story: turns each step into commands or faults, and finally lets the cluster settle.

use std::{collections::BTreeSet, sync::Arc};

use skein_common::{
    node::Availability,
    service::{ServiceSpec, rollout::RolloutControl},
};
use skein_master_state::FeatureLevel;

use super::{
    SimCluster, SimEvent, SimOutcome, SimSettings, autoscale, engine, machines::pool, user::UserCommand,
};
use crate::{
    promise::Promise,
    story::{
        AUTOSCALED, Action, App, Conditions, Defect, NodeAction, STACK, ServiceAction, Story, listen_on,
        migration, set_version,
    },
};

/// A cluster has settled when nothing has changed for this long. It exceeds every period of the pool and the autoscaler.
const QUIET: u64 = 60_000;
/// The number of such intervals after which it must have settled.
const SETTLING_INTERVALS: usize = 10;

impl SimCluster {
    #[must_use]
    pub fn play(story: &Story) -> SimOutcome {
        let Conditions {
            shares_machines,
            hostile_network: hostile,
            first_level,
            backups_in_cluster,
            has_entry_point,
        } = story.conditions;
        let level = first_level.unwrap_or(FeatureLevel::NEWEST);
        let settings = SimSettings { shares_machines, hostile, level, ..SimSettings::of_story(story.nodes) };
        let mut cluster = Self::new(story.seed, settings);
        cluster.narrate(&format!("create a cluster of size {}{}", story.nodes, story.conditions));
        cluster.wait(10_000);
        cluster.user.wants_backups_in_cluster = backups_in_cluster && first_level.is_none();
        cluster.entry_point.is_wanted = has_entry_point && first_level.is_none();
        cluster.ask(UserCommand::ConfigureCluster);
        cluster.observe();
        let is_unattended = story.steps.iter().any(|step| matches!(step.action, Action::Leave(_)));
        if is_unattended {
            cluster.watch_alerts();
        }
        for step in &story.steps {
            cluster.await_user();
            cluster.upgrade_for(step.action);
            cluster.state_backups.push(cluster.raft.state.clone());
            if let Some(line) = cluster.perform(step.action) {
                cluster.narrate(&line);
            }
            cluster.wait(step.pause * 1_000);
        }
        cluster.wait(cluster.outages.end.saturating_sub(cluster.now) + QUIET);
        cluster.check_convergence_without_help();
        cluster.end_permanent_faults();
        cluster.narrate("the user activates all nodes, and repairs failed deployments");
        cluster.restart_exited_server();
        cluster.heal();
        cluster.check_settling();
        cluster.check_for_leaks();
        if is_unattended {
            cluster.remove_causes_of_alerts();
            cluster.check_settling();
            cluster.check_quiet_hour();
        }
        cluster.check_lasting_convergence();
        for step in &story.steps {
            if let Action::ForecastLoss(machine) = step.action {
                if machine.is_multiple_of(2) && !cluster.has_failed() {
                    cluster.deploy_demanding_service();
                    cluster.check_settling();
                }
                cluster.check_forecast(machine);
            }
        }
        cluster.finish()
    }

    fn check_settling(&mut self) {
        let census = |this: &Self| {
            let live = this.raft.state.instances().filter(|instance| instance.is_live());
            (
                live.map(|instance| instance.id).collect::<BTreeSet<_>>(),
                this.nodes.len(),
                this.pool_machines(),
                this.raft.state.pool_by_name(pool::NAME).map(|pool| pool.modified_revision),
            )
        };
        self.coverage.check(Promise::Settles);
        for _ in 0..SETTLING_INTERVALS {
            self.converge();
            let before = census(self);
            self.wait(QUIET);
            if census(self) == before && self.convergence_blocker().is_none() || self.has_failed() {
                return;
            }
        }
        self.violate(
            Promise::Settles,
            "instances or machines keep changing under constant demand".to_owned(),
        );
    }

    /// Returns the line of the story, or `None` if the action does not apply.
    fn perform(&mut self, action: Action) -> Option<String> {
        Some(match action {
            Action::Deploy(app) if self.user.expected.contains_key(app.name) => return None,
            Action::Deploy(app) => self.deploy_new(app)?,
            Action::Service(name, action) => self.perform_on_service(name, action)?,
            Action::Node(number, action) => self.perform_on_node(self.select_machine(number), action)?,
            Action::Pool(min) => {
                self.ask(UserCommand::ApplyPool(Arc::new(pool::spec(min, self.settings.capacity))));
                format!("apply a pool with a minimum of {min}")
            }
            Action::Reclaim(count) => self.reclaim(count)?,
            Action::Cloud(action) => self.perform_in_cloud(action)?,
            Action::Demand(replicas) => {
                self.set_demand(replicas);
                format!("the load on {AUTOSCALED} needs {replicas} replicas")
            }
            Action::Leave(outage) => self.leave(outage)?,
            Action::ForecastLoss(_) => return None,
            Action::Hardship(hardship) => self.begin_hardship(hardship)?,
            Action::Upgrade => self.upgrade()?,
            Action::Rebalance => {
                self.ask(UserCommand::Rebalance { consolidate: false });
                "rebalance".to_owned()
            }
            Action::RebootAll { allow_interruption } => self.request_reboots(allow_interruption, false)?,
            Action::RebootAllWithData => self.request_reboots(false, true)?,
            Action::CrashLeader => {
                self.crash_leader();
                return None;
            }
            Action::CrashLeaderAfter(proposals) => {
                self.raft.fail_after(proposals, SimEvent::LeaderCrashes);
                return None;
            }
            Action::StallLeader => {
                self.stall_leader();
                return None;
            }
            Action::StallLeaderAfter(proposals) => {
                self.raft.fail_after(proposals, SimEvent::LeaderStalls);
                return None;
            }
            Action::DeployStack(release) => {
                format!("deploy version {} of {release}", self.start_stack_client(Some(release)))
            }
            Action::ControlStack(control) => self.control_stack(control)?,
            Action::Compose(files, command) => self.compose(files, command)?,
            Action::Idle { days } => self.idle(days)?,
            Action::EnableBackups => self.enable_backups(),
            Action::BackUpAll => self.back_up_all()?,
            Action::RestoreLostNode => self.restore_lost_node()?,
            Action::DrainWithData(machine) => self.drain_with_data(machine)?,
            Action::RetireNode(machine) => self.retire_node(machine)?,
            Action::MoveData { target, to } => self.move_data(target, to)?,
            Action::Copy(action) => self.copy_project(action)?,
            Action::UpdateImage(action) => self.update_project(action)?,
            Action::Mirror(action) => self.perform_on_mirror(action)?,
            Action::RemoveMachine(number) => self.remove_machine(number)?,
            Action::Snapshot { machine, restarts_agent } => self.take_snapshot(machine, restarts_agent)?,
            Action::RevertMachine => self.revert_machine()?,
            Action::RollBackStack => self.roll_back_stack(),
        })
    }

    fn roll_back_stack(&mut self) -> String {
        self.start_stack_client(None);
        format!("roll back {STACK}")
    }

    fn deploy_new(&mut self, app: App) -> Option<String> {
        let mut spec = app.spec();
        spec.autoscale = (app.name == AUTOSCALED).then(|| Box::new(autoscale::policy()));
        listen_on(&mut spec, 80);
        self.admit_mirror(&spec)?;
        self.apps.insert(app.name, app);
        self.ask(UserCommand::Create(Arc::new(spec)));
        Some(format!("deploy {app}"))
    }

    fn reclaim(&mut self, count: usize) -> Option<String> {
        let reclaimed: Vec<_> = self.pool_machines().into_iter().take(count).collect();
        reclaimed.first()?;
        reclaimed.iter().for_each(|node| self.destroy(*node));
        let names: Vec<_> = reclaimed.iter().map(|node| self.nodes[*node].name.as_str()).collect();
        Some(format!("the provider reclaims {}", names.join(", ")))
    }

    fn perform_on_service(&mut self, service: &str, action: ServiceAction) -> Option<String> {
        let (spec, name) = (self.user.expected.get(service)?.clone(), service.to_owned());
        let (line, command) = match action {
            ServiceAction::Release { defect, changes_port } => {
                self.release_version(&spec, defect, changes_port)
            }
            ServiceAction::RollBack => (
                format!("roll back {name}"),
                UserCommand::Control { name, control: RolloutControl::Undo { to: None } },
            ),
            ServiceAction::Scale(replicas) => {
                (format!("scale {name} to {replicas}"), UserCommand::Scale { name, replicas })
            }
            ServiceAction::Remove => (format!("remove {name}"), UserCommand::Delete { name }),
            ServiceAction::Run => (format!("run a command in {name}"), UserCommand::RunCommand { name }),
            ServiceAction::BackUp => {
                return self.request_backup(service).map(|()| format!("back up {name}.1"));
            }
            ServiceAction::Restore(to) => {
                let to = to.map(|number| &self.nodes[self.select_machine(number)]);
                let line = format!("restore {name}.1 on {}", to.map_or("its node", |node| &node.name));
                return self.request_restore(service, to.map(|node| node.id)).map(|()| line);
            }
            ServiceAction::Crash => {
                let (node, container) = self.nodes.iter().enumerate().find_map(|(index, node)| {
                    Some((
                        index,
                        node.engine.processes().find(|(_, one)| one.service_name == name)?.0.clone(),
                    ))
                })?;
                self.crash_on_start(node, &container);
                return Some(format!("a container of {name} crashes"));
            }
        };
        self.ask(command);
        Some(line)
    }

    fn release_version(
        &self,
        deployed: &ServiceSpec,
        defect: Option<Defect>,
        changes_port: bool,
    ) -> (String, UserCommand) {
        let (mut spec, version) = (deployed.clone(), self.user.answered);
        let mut line = format!("deploy version {version} of {}", spec.name);
        set_version(&mut spec, version);
        spec.container.image = self.apps[spec.name.as_str()].spec().container.image;
        if changes_port {
            let port = engine::port(&spec.container) + 1;
            listen_on(&mut spec, port);
            line += &format!(" on port {port}");
        }
        spec.pre_start.fill(migration("migrate"));
        if let Some(defect) = defect {
            defect.introduce(&mut spec);
            line += &format!(", {defect}");
        }
        (line, UserCommand::Update(Arc::new(spec)))
    }

    pub(super) fn perform_on_node(&mut self, node: usize, action: NodeAction) -> Option<String> {
        let name = self.nodes[node].name.clone();
        Some(match action {
            NodeAction::Drain if self.has_highly_available_data(node) => {
                self.drain_as_operation(node, false)?
            }
            NodeAction::Drain => {
                // The masters react before the user has their response.
                self.user.availability.insert(self.nodes[node].id, Availability::Drained);
                self.ask(UserCommand::Allow { node, availability: Availability::Drained });
                format!("drain {name}")
            }
            NodeAction::Activate => {
                self.ask(UserCommand::Allow { node, availability: Availability::Active });
                format!("activate {name}")
            }
            _ if !self.nodes[node].is_connected() => return None,
            NodeAction::Unplug { seconds } => {
                self.unplug(node, self.now + seconds * 1_000);
                format!("{name} loses its network for {seconds} s")
            }
            NodeAction::PowerOff { seconds } => {
                let end = self.disturb(node, seconds);
                self.power_off(node, end);
                format!("{name} loses power for {seconds} s")
            }
            NodeAction::Reboot => {
                self.begin_shutdown(node);
                format!("root reboots {name}")
            }
            NodeAction::RestartAgent => {
                let end = self.disturb(node, 1);
                self.crash_agent(node);
                self.at(end, SimEvent::AgentStarts { node });
                format!("the agent of {name} restarts")
            }
        })
    }

    pub(super) fn crash_leader(&mut self) {
        let Some(leader) = self.raft.leader.filter(|_| !self.calm) else { return };
        self.crash_master(leader);
        self.narrate("the leader crashes");
        *self.happened.entry("LeaderCrashed".to_owned()).or_default() += 1;
        if self.raft.state.volume_tasks().active_operations().next().is_some() {
            self.count_event("LeaderCrashedDuringOperation");
        }
    }

    pub(super) fn select_machine(&self, number: usize) -> usize {
        self.machines().nth(number % self.machines().count()).unwrap_or_default()
    }
}

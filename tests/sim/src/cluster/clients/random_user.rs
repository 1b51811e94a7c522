//! Draws the commands and the services of the user in a storm.

use std::{sync::Arc, time::Duration};

use skein_common::{
    Resources,
    node::Availability,
    placement::{DEFAULT_PRIORITY, GenericRequest},
    service::{
        ContainerSpec, Dependency, DependencyCondition, DisruptionBudget, FailureAction, Mount, MountKind,
        MountOptions, PortPublishing, PortSpec, Probe, ProbeTest, Probes, Protocol, RestartCondition,
        RestartPolicy, ServiceMode, ServiceSpec, UpdateOrder, UpdatePolicy, rollout::RolloutControl,
    },
};

use crate::{
    cluster::{
        SimCluster, SimEvent,
        engine::{ABSENT_IMAGE, CHECKED_IMAGE, REMOTE_IMAGE},
        user::UserCommand,
    },
    story::CRASHING_IMAGE,
};

const NAMES: [&str; 5] = ["web", "api", "db", "log", "job"];
const MAX_REPLICAS: u64 = 5;
const MIB: u64 = 1 << 20;

impl SimCluster {
    pub(in crate::cluster) fn user_turn(&mut self) {
        if self.user.open.is_none() && !self.user.silent {
            let command = self.draw_user_command();
            self.ask(command);
        }
        if !self.calm {
            self.after(300, 6_000, SimEvent::UserTurn);
        }
    }

    fn draw_user_command(&mut self) -> UserCommand {
        if let Some(command) = self.draw_job_command().or_else(|| self.draw_scaling_command()) {
            return command;
        }
        if self.settings.mixed && self.dice.percent(12) {
            return self.draw_control_command();
        }
        let name = NAMES[self.dice.index(NAMES.len())];
        let node = self.dice.index(self.nodes.len());
        let Some(known) = self.user.expected.get(name).cloned() else {
            return if self.dice.percent(85) {
                UserCommand::Create(self.draw_service_spec(name))
            } else {
                self.drain(node)
            };
        };
        match self.dice.range(0..100) {
            0..35 => match known.mode {
                ServiceMode::Replicated { .. } => {
                    let replicas = u32::try_from(self.dice.range(0..MAX_REPLICAS + 1)).unwrap_or(1);
                    UserCommand::Scale { name: name.to_owned(), replicas }
                }
                ServiceMode::Global | ServiceMode::Job { .. } | ServiceMode::GlobalJob => {
                    UserCommand::Delete { name: name.to_owned() }
                }
            },
            35..60 => {
                let mut spec = ServiceSpec::clone(&known);
                spec.container.command = vec![format!("v{}", self.user.asked)];
                if self.dice.percent(30) {
                    spec.container.image = self.image();
                }
                UserCommand::Update(Arc::new(spec))
            }
            60..70 => UserCommand::Delete { name: name.to_owned() },
            74..82 => {
                let zones: &[_] = if node == 0 { &[Some("a"), None] } else { &[Some("a"), Some("b"), None] };
                UserCommand::Label { node, zone: self.dice.pick(zones).flatten() }
            }
            98..100 if !self.settings.legacy => UserCommand::RestartInstance { name: name.to_owned() },
            90..96 => UserCommand::Rebalance { consolidate: self.dice.percent(30) },
            96..98 => UserCommand::Rebalancing(self.dice.percent(70)),
            70..74 => UserCommand::Forget { node, force: self.dice.percent(50) },
            _ => self.drain(node),
        }
    }

    fn draw_control_command(&mut self) -> UserCommand {
        let node = self.dice.index(self.nodes.len());
        if self.dice.percent(25) {
            return UserCommand::DrainWithin { node, seconds: self.dice.range(2..30) };
        }
        if self.dice.percent(25) {
            return UserCommand::Rebalance { consolidate: self.dice.percent(30) };
        }
        let controls = [
            (3, RolloutControl::Undo { to: None }),
            (2, RolloutControl::Pause),
            (2, RolloutControl::Promote),
            (2, RolloutControl::Resume),
        ];
        let control = self.dice.weighted(&controls).unwrap_or(RolloutControl::Resume);
        UserCommand::Control { name: NAMES[self.dice.index(NAMES.len())].to_owned(), control }
    }

    fn drain(&mut self, node: usize) -> UserCommand {
        let drained = [Availability::Drained, Availability::Paused];
        let usual =
            self.user.availability.get(&self.nodes[node].id).is_none_or(|a| *a == Availability::Active);
        let availability = if usual { drained[self.dice.index(drained.len())] } else { Availability::Active };
        UserCommand::Allow { node, availability }
    }

    /// Returns dependencies without a cycle: only `web` and `job` depend on services that have dependencies themselves.
    fn dependencies(&mut self, name: &str) -> Vec<Dependency> {
        let service = match name {
            "api" => "db",
            "web" => "api",
            "job" => "batch",
            _ => return Vec::new(),
        };
        if self.dice.percent(40) {
            return Vec::new();
        }
        let condition = match (name, self.dice.percent(50)) {
            ("job", _) => DependencyCondition::CompletedSuccessfully,
            (_, true) => DependencyCondition::Healthy,
            (_, false) => DependencyCondition::Started,
        };
        vec![Dependency { service: service.to_owned(), condition }]
    }

    /// Adds settings that bind instances to nodes, and disruption limits.
    fn bind(&mut self, spec: &mut ServiceSpec) {
        match spec.name.as_str() {
            "db" if self.dice.percent(50) => spec.container.mounts.push(Mount {
                kind: MountKind::Volume,
                source: "data".to_owned(),
                target: "/data".to_owned(),
                read_only: false,
                options: MountOptions::default(),
            }),
            "api" if self.dice.percent(40) => spec.disruption = Some(DisruptionBudget::MaxUnavailable(0)),
            "web" if self.dice.percent(30) => spec.placement.max_replicas_per_node = Some(2),
            _ => {}
        }
    }

    fn image(&mut self) -> String {
        let images = [(5, "plain:1"), (2, REMOTE_IMAGE), (3, CHECKED_IMAGE)];
        if self.settings.mixed && self.dice.percent(14) {
            let bad = if self.dice.percent(40) { ABSENT_IMAGE } else { CRASHING_IMAGE };
            return bad.to_owned();
        }
        self.dice.weighted(&images).unwrap_or("plain:1").to_owned()
    }

    fn draw_service_spec(&mut self, name: &str) -> Arc<ServiceSpec> {
        let replicas = u32::try_from(self.dice.range(0..MAX_REPLICAS + 1)).unwrap_or(1);
        let global = name == "log" && self.dice.percent(60);
        let restarts =
            [(6, RestartCondition::Any), (2, RestartCondition::OnFailure), (1, RestartCondition::None)];
        let condition = if global {
            RestartCondition::Any
        } else {
            self.dice.weighted(&restarts).unwrap_or(RestartCondition::Any)
        };
        let zoned = !global && name == "db";
        let port = match name {
            "job" if self.dice.percent(50) => Some(PortPublishing::Host { port: 9000 }),
            "web" => Some(PortPublishing::Ingress { port: Some(80) }),
            "api" => Some(PortPublishing::Ingress { port: None }),
            _ => None,
        };
        let mut spec = ServiceSpec {
            mode: if global { ServiceMode::Global } else { ServiceMode::Replicated { replicas } },
            restart: RestartPolicy {
                condition,
                delay: self.dice.percent(30).then(|| Duration::from_millis(500)),
                max_attempts: self.dice.percent(25).then_some(2),
                ..RestartPolicy::default()
            },
            update: update_policy(name),
            ..ServiceSpec::new(name, container(&self.image()))
        };
        // Large instances quickly fill a node of 8 GiB, so that instances compete for capacity.
        let sizes = [(3, 64), (2, 1_024), (3, 2_560), (2, 4_000)];
        let memory = self.dice.weighted(&sizes).unwrap_or(64);
        spec.resources.reservation =
            Resources { cpu_millis: self.dice.range(0..1_200), memory_bytes: memory * MIB };
        spec.placement.priority = priority(name);
        if self.settings.mixed {
            spec.balance.timeouts.drain = Duration::from_secs(self.dice.range(1..9));
            spec.depends_on = self.dependencies(name);
            self.bind(&mut spec);
        }
        spec.container.probes = probes(name);
        if name == "api" && self.dice.percent(40) {
            let millis = if self.dice.percent(50) { 500 } else { 1_000 };
            let gpu = GenericRequest { name: "gpu".to_owned(), count: 1, millis, models: Vec::new() };
            spec.placement.generic.push(gpu);
        }
        // The first node is never in zone b, so at least one node remains.
        if zoned && let Ok(constraint) = "node.labels.zone != b".parse() {
            spec.placement.constraints.push(constraint);
        }
        if spec.ports.is_empty() && matches!(port, Some(PortPublishing::Host { .. })) {
            spec.mode = ServiceMode::Replicated { replicas: replicas.min(1) };
        }
        spec.ports.extend(port.map(|publish| PortSpec {
            container_port: 80,
            protocol: Protocol::Tcp,
            publish,
        }));
        Arc::new(spec)
    }
}

/// Gives some services a lower priority, so that they can be preempted.
fn priority(name: &str) -> u8 {
    match name {
        "db" => 80,
        "web" => 60,
        "log" => 10,
        _ => DEFAULT_PRIORITY,
    }
}

/// The policy depends on the name, so that each policy meets every fault and no random number is drawn.
fn update_policy(name: &str) -> UpdatePolicy {
    let usual = UpdatePolicy::default();
    match name {
        "api" => UpdatePolicy { parallelism: 2, order: UpdateOrder::StartFirst, ..usual },
        "db" => UpdatePolicy { failure_action: FailureAction::Rollback, ..usual },
        "log" => {
            UpdatePolicy { order: UpdateOrder::StartFirst, failure_action: FailureAction::Continue, ..usual }
        }
        "web" => {
            let (delay, monitor) = (Duration::from_secs(2), Duration::from_secs(5));
            UpdatePolicy { canary: 1, auto_promote: true, delay, monitor, ..usual }
        }
        _ => usual,
    }
}

fn container(image: &str) -> ContainerSpec {
    ContainerSpec { stop_grace: Duration::from_secs(3), ..ContainerSpec::new(image) }
}

/// Only some services have probes, so that both cases are covered.
fn probes(name: &str) -> Probes {
    let probe = |interval| {
        let interval = Duration::from_millis(interval);
        Probe { interval, start_interval: interval / 4, ..Probe::new(ProbeTest::Tcp { port: 80 }) }
    };
    match name {
        "api" => {
            Probes { readiness: Some(Box::new(Probe { retries: 1, ..probe(4_000) })), ..Probes::default() }
        }
        "db" => Probes {
            startup: Some(Box::new(probe(2_000))),
            readiness: Some(Box::new(Probe { retries: 2, successes: 2, ..probe(3_000) })),
            liveness: Some(Box::new(probe(5_000))),
        },
        _ => Probes::default(),
    }
}

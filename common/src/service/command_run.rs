//! Commands that run once with the settings of a service: `pre_start` steps and one-off commands.
//!
//! Invariant: the job that runs such a command is never restarted, and receives traffic only on request. Masters derive
//! it when they apply a command, so changing the result for an existing spec requires a feature level.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use serde::{Deserialize, Serialize};

use super::{
    BalancePolicy, ContainerSpec, HealthTest, Healthcheck, JobPolicy, Probes, PullPolicy, RESTARTED_LABEL,
    RestartCondition, RestartPolicy, ServiceMode, ServiceSpec, image_reference_error,
};
use crate::Violations;

/// How long a finished command and its log are kept.
pub const COMMAND_RETENTION: Duration = Duration::from_secs(3600);
const MAX_STEPS: usize = 16;
const MAX_TEXT_BYTES: usize = 128 * 1024;

/// A command, and how its process differs from the service's. Empty values keep the service's setting.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ProcessOverrides {
    pub command: Vec<String>,
    pub user: String,
    pub working_dir: String,
    /// Added to the service's variables.
    pub environment: BTreeMap<String, String>,
}

/// A command that must succeed before the first instance of a new generation starts.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PreStartStep {
    /// Empty = the service's.
    pub image: String,
    pub process: ProcessOverrides,
}

/// A command that a user runs in a new container.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct OneOff {
    pub process: ProcessOverrides,
    /// Replaces the service's entrypoint and command when not empty.
    pub entrypoint: Vec<String>,
    pub tty: bool,
    pub stdin: bool,
    /// See [`ContainerSpec::attached`].
    pub attached: bool,
    /// Replaces the service's settings for this command only.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub spec: Option<Arc<ServiceSpec>>,
    /// Replaces the random part of the run's name when not empty. Requires `spec`.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub name: String,
}

impl ProcessOverrides {
    fn apply(&self, container: &mut ContainerSpec) {
        if !self.command.is_empty() {
            container.command.clone_from(&self.command);
        }
        if !self.user.is_empty() {
            container.user.clone_from(&self.user);
        }
        if !self.working_dir.is_empty() {
            container.working_dir.clone_from(&self.working_dir);
        }
        container.removed_environment.retain(|name| !self.environment.contains_key(name));
        container.environment.extend(self.environment.clone());
    }

    pub(super) fn check(&self, field: &str, entrypoint: &[String], found: &mut Violations) {
        let Self { command, user, working_dir, environment } = self;
        if !working_dir.is_empty() && !working_dir.starts_with('/') {
            found.add(format!("{field}.working_dir"), format!("{working_dir:?} is not an absolute path"));
        }
        for name in environment.keys().filter(|name| name.is_empty() || name.contains(['=', '\0'])) {
            found.add(format!("{field}.environment"), format!("{name:?} is not a valid variable name"));
        }
        let texts = command.iter().chain(entrypoint).chain(environment.keys()).chain(environment.values());
        let bytes: usize = texts.chain([user, working_dir]).map(|text| text.len() + 1).sum();
        if bytes > MAX_TEXT_BYTES {
            found.add(field, format!("is {bytes} bytes, which exceeds the limit of {MAX_TEXT_BYTES}"));
        }
    }
}

impl PreStartStep {
    /// The job that runs this step. The service's `entrypoint` and `command` start the service, so they do not apply.
    #[must_use]
    pub fn job(&self, service: &ServiceSpec) -> ServiceSpec {
        let mut spec = job_of(service);
        let container = &mut spec.container;
        (container.entrypoint, container.command) = (Vec::new(), Vec::new());
        if !self.image.is_empty() && self.image != container.image {
            container.image.clone_from(&self.image);
            container.pull = PullPolicy::default();
            container.user.clear();
        }
        self.process.apply(container);
        spec
    }
}

impl OneOff {
    /// The job that runs this command with its own spec, which also decides what a run never takes from a service.
    #[must_use]
    pub fn own_job(&self) -> Option<ServiceSpec> {
        let own = self.spec.as_ref()?;
        let mut spec = ServiceSpec {
            ports: own.ports.clone(),
            depends_on: own.depends_on.clone(),
            sizing: None,
            ..self.job(own)
        };
        spec.balance.copy_addresses(&own.balance);
        spec.job.ttl_after_finished = own.job.ttl_after_finished.or(spec.job.ttl_after_finished);
        Some(spec)
    }

    /// The name of the run, if the user has chosen it.
    #[must_use]
    pub fn run_name(&self) -> Option<String> {
        self.spec
            .as_ref()
            .filter(|_| !self.name.is_empty())
            .map(|spec| format!("{}-run-{}", spec.name, self.name))
    }

    /// The job that runs this command with the settings of a service.
    #[must_use]
    pub fn job(&self, service: &ServiceSpec) -> ServiceSpec {
        let mut spec = job_of(service);
        spec.job.ttl_after_finished = Some(COMMAND_RETENTION);
        let container = &mut spec.container;
        if !self.entrypoint.is_empty() {
            (container.entrypoint, container.command) = (self.entrypoint.clone(), Vec::new());
        }
        (container.tty, container.stdin_open, container.attached) = (self.tty, self.stdin, self.attached);
        self.process.apply(container);
        spec
    }

    #[must_use]
    pub fn violations(&self) -> Violations {
        let mut found = Violations::default();
        if let Some(spec) = &self.spec {
            let name = self.run_name().unwrap_or_else(|| spec.name.clone());
            found = ServiceSpec { name, ..ServiceSpec::clone(spec) }.violations();
        } else if !self.name.is_empty() {
            found.add("name", "requires spec");
        }
        self.process.check("process", &self.entrypoint, &mut found);
        found
    }
}

fn job_of(service: &ServiceSpec) -> ServiceSpec {
    let no_check = Healthcheck {
        test: HealthTest::Disabled,
        interval: Duration::ZERO,
        timeout: Duration::ZERO,
        retries: 0,
        start_period: Duration::ZERO,
        start_interval: Duration::ZERO,
    };
    let mut service = service.clone();
    service
        .container
        .change_options(|options| (options.post_start, options.pre_stop) = (Vec::new(), Vec::new()));
    service.networking.networks.iter_mut().for_each(|network| network.aliases.clear());
    ServiceSpec {
        mode: ServiceMode::Job { completions: 1, parallelism: 1 },
        container: ContainerSpec {
            healthcheck: Some(Box::new(no_check)),
            probes: Probes::default(),
            // With the service's host name, the command would connect to itself instead of the service.
            hostname: String::new(),
            tty: false,
            stdin_open: false,
            ..service.container
        },
        restart: RestartPolicy { condition: RestartCondition::None, ..RestartPolicy::default() },
        job: JobPolicy { backoff_limit: 0, ..JobPolicy::default() },
        ports: Vec::new(),
        routes: Vec::new(),
        aliases: Vec::new(),
        balance: BalancePolicy::default(),
        depends_on: Vec::new(),
        pre_start: Vec::new(),
        disruption: None,
        schedule: None,
        autoscale: None,
        backup: None,
        image_updates: None,
        ..service
    }
}

impl ServiceSpec {
    /// Whether this spec replaces the instances of `before` only because a user requested a restart.
    #[must_use]
    pub fn is_restart_of(&self, before: &Self) -> bool {
        let unmarked = |spec: &Self| {
            let mut spec = spec.clone();
            spec.container.labels.remove(RESTARTED_LABEL);
            spec
        };
        unmarked(before).can_reuse_instances(&unmarked(self))
    }
}

pub(super) fn check(spec: &ServiceSpec, found: &mut Violations) {
    let steps = spec.pre_start.len();
    if steps > MAX_STEPS {
        found.add("spec.pre_start", format!("too many steps: {steps} (the limit is {MAX_STEPS})"));
    }
    if steps > 0 && spec.schedule.is_some() {
        found.add("spec.pre_start", "a scheduled job has no rollout: run the steps in its command instead");
    }
    for (position, step) in spec.pre_start.iter().enumerate() {
        let field = format!("spec.pre_start[{position}]");
        step.process.check(&format!("{field}.process"), &[], found);
        if !step.image.is_empty() {
            if let Some(problem) = image_reference_error(&step.image) {
                found.add(format!("{field}.image"), problem);
            }
        } else if step.process.command.is_empty() {
            found.add(field, "a command or an image is required");
        }
    }
}

//! Deployments: each changes all services of a stack in one command, and stays in the stack's history.
//!
//! Invariant: the numbers of a stack's deployments increase. A stack's history has at most [`KEPT_DEPLOYMENTS`] entries,
//! and always includes the target of a rollback.
//!
//! See `apply/stacks/deployment.rs` for the effect of the commands, and `deployments` in `master/planner` for how the outcome
//! is decided.

use std::{collections::BTreeSet, fmt, sync::Arc, time::Duration};

use serde::{Deserialize, Serialize};
use skein_common::{
    Revision, ServiceId, Timestamp, Violations,
    config::ConfigSpec,
    service::{Generation, RESTARTED_LABEL, ServiceSpec},
};

use crate::{access::AccessCommand, workloads::lifecycle::check_timeout};

/// Number of deployments in the history of a stack.
pub const KEPT_DEPLOYMENTS: usize = 10;
/// Maximum length of a deployment's message.
pub const MAX_MESSAGE_BYTES: usize = 1024;

/// Brings a whole stack to a definition, or changes nothing.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct DeployStack {
    pub stack: String,
    pub services: Vec<Arc<ServiceSpec>>,
    /// Those that do not exist are created.
    pub configs: Vec<Arc<ConfigSpec>>,
    /// Each is an [`AccessCommand::SetSecret`].
    pub secrets: Vec<AccessCommand>,
    /// Removes the stack's other services.
    pub prune: bool,
    /// Services, configs and secrets that are neither defined nor pruned.
    pub keep: BTreeSet<String>,
    /// The listed services that are stopped. The others start, except in a rollback.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub stopped: BTreeSet<String>,
    /// Replaces the grace period of the containers that the deployment stops.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stop_timeout: Option<Duration>,
    /// A listed service that has another mode and is not running is removed, and created again.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub changes_modes: bool,
    /// The IDs of new objects are derived from it.
    pub id_seed: u64,
    /// The command is rejected if a user has changed the stack since this revision.
    pub unchanged_since: Option<Revision>,
    pub info: DeploymentInfo,
}

/// What the author of a deployment specifies besides the stack.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct DeploymentInfo {
    pub message: String,
    /// A Compose file that describes the services; empty = none was sent.
    pub compose_file: Arc<str>,
    /// The Git commit of the files, with `-dirty` if they had uncommitted changes; empty = unknown.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub commit: String,
    pub rollback_on_failure: bool,
    /// How long new services must stay ready; `None` = the `monitor` of each.
    pub monitor: Option<Duration>,
    /// Set for a rollback: the deployment that it returns to.
    pub restores: Option<u64>,
    /// What a rollback cannot undo, and the access rules that it removes.
    pub warnings: Vec<String>,
}

/// An entry of a stack's history.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Deployment {
    pub stack: String,
    /// Counts the deployments of the stack, from 1.
    pub number: u64,
    pub revision: Revision,
    pub created_at: Timestamp,
    /// Empty for the entry that records the services from before the first deployment.
    pub user: String,
    pub info: DeploymentInfo,
    /// The whole stack, in the order of the command, followed by the services that it left alone.
    pub services: Vec<DeployedService>,
    pub pruned: Vec<(ServiceId, String)>,
    pub files: Vec<FileChange>,
    pub result: DeploymentResult,
    pub finished_at: Option<Timestamp>,
    /// The rollback that has undone this deployment.
    pub rolled_back_by: Option<u64>,
}

/// A service as a deployment left it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeployedService {
    pub id: ServiceId,
    pub generation: Generation,
    /// With the declared number of replicas, and with the IDs of its configs and secrets.
    pub spec: Arc<ServiceSpec>,
    pub change: ServiceChange,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ServiceChange {
    Created,
    Updated,
    Unchanged,
    /// The service belongs to the stack, but not to this deployment.
    Omitted,
}

/// A config or secret that a deployment changed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileChange {
    pub name: String,
    pub is_secret: bool,
    /// The new version, which is 1 for a config; `None` = it was removed.
    pub version: Option<u64>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct DeploymentResult {
    pub outcome: DeploymentOutcome,
    pub reason: String,
    pub failures: Vec<ServiceFailure>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum DeploymentOutcome {
    #[default]
    InProgress,
    Succeeded,
    /// The latest deployment can still succeed, for example when a user resumes its rollout.
    Failed,
    /// Another change has replaced one of its services before it had finished.
    Superseded,
}

/// Why a service made its deployment fail.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ServiceFailure {
    pub service: String,
    /// A stable, machine-readable name.
    pub cause: String,
    pub message: String,
    /// The job or instance that wrote `log`.
    pub log_source: String,
    pub log: Vec<String>,
}

/// The leader's conclusion about a deployment. Skipped if the deployment is no longer open.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeploymentVerdict {
    pub stack: String,
    /// Identifies the deployment, because numbers start again after a stack was removed.
    pub revision: Revision,
    pub result: DeploymentResult,
    /// Applied by the same command, so that a failover cannot separate it from the failure.
    pub rollback: Option<DeployStack>,
}

impl DeployStack {
    /// Errors that do not depend on the state.
    #[must_use]
    pub fn violations(&self) -> Violations {
        let (mut found, mut names) = (Violations::default(), BTreeSet::new());
        if self.stack.is_empty() {
            found.add("stack", "a name is required");
        }
        if self.info.message.len() > MAX_MESSAGE_BYTES {
            let length = self.info.message.len();
            found.add("message", format!("is {length} bytes; the limit is {MAX_MESSAGE_BYTES}"));
        }
        let commit = &self.info.commit;
        if commit.len() > 128 || !commit.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-') {
            found.add("commit", "must have at most 128 letters, digits and hyphens");
        }
        for (position, spec) in self.services.iter().enumerate() {
            let mut own = spec.violations();
            if spec.stack() != self.stack {
                own.add("spec.labels", format!("the service belongs to stack {:?}", spec.stack()));
            }
            if !names.insert(&spec.name) {
                own.add("spec.name", format!("{} is listed twice", spec.name));
            }
            add_under(&mut found, "services", position, own);
        }
        if let Some(name) = self.stopped.iter().find(|name| !names.contains(name)) {
            found.add("stopped", format!("{name} is not among the services"));
        }
        check_timeout("stop_timeout", self.stop_timeout, &mut found);
        for (position, config) in self.configs.iter().enumerate() {
            add_under(&mut found, "configs", position, config.violations());
        }
        found
    }

    /// The names of the secrets that it sets.
    pub fn secret_names(&self) -> impl Iterator<Item = &String> {
        self.secrets.iter().filter_map(|command| match command {
            AccessCommand::SetSecret { name, .. } => Some(name),
            _ => None,
        })
    }

    #[must_use]
    pub const fn is_rollback(&self) -> bool {
        self.info.restores.is_some()
    }
}

/// Adds the violations of a spec under the path that it has in a deployment, such as `services[2]`.
pub fn add_under(all: &mut Violations, list: &str, position: usize, found: Violations) {
    for violation in found.0 {
        let rest = violation.field.strip_prefix("spec").unwrap_or_default();
        all.add(format!("{list}[{position}]{rest}"), violation.description);
    }
}

impl Deployment {
    /// The services that the deployment specified.
    pub fn declared(&self) -> impl Iterator<Item = &DeployedService> {
        self.services.iter().filter(|service| service.change != ServiceChange::Omitted)
    }

    #[must_use]
    pub fn is_in_progress(&self) -> bool {
        self.result.outcome == DeploymentOutcome::InProgress
    }

    /// Whether it has succeeded, and no user has rejected it since.
    #[must_use]
    pub fn is_good(&self) -> bool {
        self.result.outcome == DeploymentOutcome::Succeeded && self.rolled_back_by.is_none()
    }

    /// Whether it left some services of the stack alone.
    #[must_use]
    pub fn is_partial(&self) -> bool {
        self.services.iter().any(|service| service.change == ServiceChange::Omitted)
    }

    /// Whether it is in progress, and changes only services that a rollback leaves alone.
    #[must_use]
    pub fn outlives_rollback(&self, is_kept: impl Fn(&String) -> bool) -> bool {
        let changed = || self.declared().filter(|one| one.change != ServiceChange::Unchanged);
        self.is_in_progress() && changed().next().is_some() && changed().all(|one| is_kept(&one.spec.name))
    }
}

/// The spec without what the cluster adds to a definition: the time of the last restart and the network mode.
#[must_use]
pub fn definition(spec: &ServiceSpec) -> ServiceSpec {
    let mut spec = spec.clone();
    spec.container.labels.remove(RESTARTED_LABEL);
    spec.networking.routed = false;
    spec
}

#[must_use]
pub fn is_same_definition(one: &ServiceSpec, other: &ServiceSpec) -> bool {
    one == other || definition(one) == definition(other)
}

impl fmt::Display for Deployment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "deployment {} of stack {}", self.number, self.stack)
    }
}

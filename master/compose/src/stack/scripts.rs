//! Finds the services of a project whose failure must not be repeated.
//!
//! Docker Compose restarts nothing without a `restart` key, so a seed or an import need not be idempotent. Only its name
//! tells it from a worker, which must recover from a crash, such as when its database has moved.

use skein_common::service::{RestartCondition, ServiceMode, ServiceSpec};

use super::{Stack, image_pins::DeployedSpecs};
use crate::StackService;

/// Unlike `restart: "no"`, this lets a mistaken server survive a reboot and the loss of its node.
const NO_RETRY: Option<u32> = Some(0);
const SCRIPT_WORDS: [&str; 9] =
    ["bootstrap", "fixtures", "import", "init", "migrate", "migration", "migrations", "restore", "setup"];

/// `all` includes the services of inactive profiles.
pub fn limit_restarts(services: &mut [StackService], all: &[ServiceSpec]) {
    for StackService { key, spec, .. } in services.iter_mut().filter(|one| one.has_default_restart) {
        let is_awaited = all.iter().flat_map(|other| &other.depends_on).any(|one| one.service == spec.name);
        if !is_awaited && may_be_script(key, spec) {
            spec.restart.max_attempts = NO_RETRY;
        }
    }
}

/// Accepts `minio-init` and `seed_db`, but neither `import-worker` nor `cassandra-seed`.
fn has_script_name(key: &str) -> bool {
    let key = key.to_ascii_lowercase();
    let words: Vec<_> =
        key.split(['-', '_', '.']).filter(|word| !matches!(*word, "db" | "data" | "database")).collect();
    words == ["seed"] || words.last().is_some_and(|word| SCRIPT_WORDS.contains(word))
}

fn may_be_script(key: &str, spec: &ServiceSpec) -> bool {
    let container = &spec.container;
    let is_stock_image =
        container.command.is_empty() && container.entrypoint.is_empty() && spec.depends_on.is_empty();
    let may_serve = !spec.ports.is_empty()
        || !spec.routes.is_empty()
        || spec.networking.host
        || !container.options().network_of.is_empty()
        || container.has_readiness_check()
        || container.probes.liveness.is_some()
        || spec.autoscale.is_some()
        || spec.backup.is_some();
    has_script_name(key)
        && matches!(spec.mode, ServiceMode::Replicated { replicas: 0 | 1 })
        && !(is_stock_image || may_serve)
}

impl Stack {
    /// A deployed service may rely on its restarts. A new policy would also replace its containers, or run it again.
    pub(super) fn keep_restart_limits(&mut self, deployed: &DeployedSpecs) {
        for StackService { key, spec, .. } in self.services.iter_mut().filter(|one| one.has_default_restart) {
            if let Some(old) = deployed.get(&spec.name).map(|old| old.restart)
                && old.condition == RestartCondition::OnFailure
                && matches!(old.max_attempts, None | NO_RETRY)
                && may_be_script(key, spec)
            {
                spec.restart.max_attempts = old.max_attempts;
            }
        }
    }
}

//! Finds the services of a project whose failure must not be repeated.
//!
//! Docker Compose restarts nothing without a `restart` key, so a seed or an import need not be idempotent. Skein restarts
//! such a service only if the files suggest a server.

use skein_common::service::{RestartCondition, ServiceMode, ServiceSpec};

use super::{Stack, image_pins::DeployedSpecs};
use crate::StackService;

/// Unlike `restart: "no"`, this lets a worker survive a reboot and the loss of its node.
const NO_RETRY: Option<u32> = Some(0);

/// `all` includes the services of inactive profiles.
pub fn limit_restarts(services: &mut [StackService], all: &[ServiceSpec]) {
    for StackService { spec, .. } in services.iter_mut().filter(|one| one.has_default_restart) {
        let is_awaited = all.iter().flat_map(|other| &other.depends_on).any(|one| one.service == spec.name);
        if !is_awaited && may_be_script(spec) {
            spec.restart.max_attempts = NO_RETRY;
        }
    }
}

fn may_be_script(spec: &ServiceSpec) -> bool {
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
    matches!(spec.mode, ServiceMode::Replicated { replicas: 0 | 1 }) && !(is_stock_image || may_serve)
}

impl Stack {
    /// A deployed service may rely on its restarts. A new policy would also replace its containers, or run it again.
    pub(super) fn keep_unlimited_restarts(&mut self, deployed: &DeployedSpecs) {
        for StackService { spec, .. } in self.services.iter_mut().filter(|one| one.has_default_restart) {
            let before = deployed.get(&spec.name).map(|old| old.restart);
            if before
                .is_some_and(|old| old.condition == RestartCondition::OnFailure && old.max_attempts.is_none())
            {
                spec.restart.max_attempts = None;
            }
        }
    }
}

//! Fills in what a project's files leave open about restarts.
//!
//! Docker Compose restarts nothing without a `restart` key, so a seed or an import need not be idempotent. It never
//! stops an unhealthy container either, so a check need not allow for a busy one.
//!
//! Invariant: a deployed service keeps the defaults with which it was created, because it may rely on them.

use skein_common::service::{DEFAULT_UNHEALTHY_AFTER, RestartCondition};

use super::{Stack, image_pins::DeployedSpecs};
use crate::{StackService, diagnostic::Diagnostic};

/// The stored policy of a script that was deployed before version 0.6. Unlike `restart: "no"`, it resumes after a reboot and fails over.
const NO_RETRY: Option<u32> = Some(0);

impl Stack {
    /// Returns a warning that names the new services that may stay down after a failure.
    pub(crate) fn complete_restart_policies(&mut self, deployed: &DeployedSpecs) -> Option<Diagnostic> {
        if !self.is_project {
            return None;
        }
        let mut unproven = Vec::new();
        for StackService { key, spec, has_default_restart, .. } in &mut self.services {
            let before = deployed.get(&spec.name).map(|old| old.restart);
            if before.is_none_or(|old| old.unhealthy_after.is_some()) {
                spec.restart.unhealthy_after.get_or_insert(DEFAULT_UNHEALTHY_AFTER);
            }
            if !*has_default_restart || spec.mode.is_job() {
                continue;
            }
            let may_be_script = !spec.is_declared_server() && !spec.container.has_readiness_check();
            let kept = before.filter(|old| {
                old.condition == RestartCondition::OnFailure && matches!(old.max_attempts, None | NO_RETRY)
            });
            (spec.restart.only_servers, spec.restart.max_attempts) = match kept {
                Some(old) => (old.only_servers, old.max_attempts.filter(|_| may_be_script)),
                None => (true, None),
            };
            unproven.extend((may_be_script && kept.is_none()).then(|| key.clone()));
        }
        (!unproven.is_empty()).then(|| {
            self.locate_warning(&format!(
                "services: without a restart key, these stay down after a failure unless they have listened on a \
                 port or passed a health check: {}",
                unproven.join(", ")
            ))
        })
    }
}

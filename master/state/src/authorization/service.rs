//! Authorizes a deployer's command by the service spec that results from it.
//!
//! Invariant: only the current spec counts as already granted. What an earlier generation had must be authorized again.

use std::sync::Arc;

use skein_common::{
    ServiceId,
    access::{Role, User},
    service::{FailureAction, ServiceMode, ServiceSpec, rollout::RolloutControl},
};

use super::{
    AuthorizationDenied, LazyOwners, change_stack,
    names::{NameRules, name_uses},
    privileges::{home_setting, privileged_settings},
    stack_of,
};
use crate::{
    ClusterState, CommandKind,
    owners::{NameKind, OwnerTable, claims},
};

/// The spec that a service or its run has after the command; `None` if the command does not introduce a spec.
#[must_use]
pub fn resulting_spec(state: &ClusterState, kind: &CommandKind) -> Option<Arc<ServiceSpec>> {
    let with_mode = |spec: &ServiceSpec, mode| Some(Arc::new(ServiceSpec { mode, ..spec.clone() }));
    match kind {
        CommandKind::CreateService { spec, .. } | CommandKind::UpdateService { spec, .. } => {
            Some(spec.clone())
        }
        CommandKind::RunOneOff { one_off, .. } => one_off.own_job().map(Arc::new),
        CommandKind::ScaleService { id, replicas, .. } => {
            with_mode(&state.service(*id)?.spec, ServiceMode::Replicated { replicas: *replicas })
        }
        CommandKind::ControlRollout {
            id,
            control: RolloutControl::Undo { to } | RolloutControl::Revert { to },
            ..
        } => {
            let service = state.service(*id)?;
            with_mode(
                state.spec(*id, to.or_else(|| state.service_rollback_target(service))?)?,
                service.spec.mode,
            )
        }
        _ => None,
    }
}

pub(super) fn authorize(
    user: &User,
    state: &ClusterState,
    owners: &LazyOwners<'_>,
    id: Option<ServiceId>,
    kind: &CommandKind,
) -> Result<(), AuthorizationDenied> {
    let service = id.and_then(|id| state.service(id));
    let current = service.map(|service| &*service.spec);
    let check = |spec: &ServiceSpec| {
        let object = format!("service {}", current.unwrap_or(spec).name);
        change_stack(user, &object, current.map(ServiceSpec::stack), Some(spec.stack()))?;
        AuthorizationDenied::all(denials(user, state, || &**owners, current, spec))
    };
    resulting_spec(state, kind).as_deref().or(current).map_or(Ok(()), check)?;

    // An unfinished rollout may be the one with which an operator is taking something away.
    let Some((service, generation)) = service.and_then(|one| Some((one, one.rolls_out_from()?))) else {
        return Ok(());
    };
    let action = match kind {
        CommandKind::ControlRollout { control: RolloutControl::Pause, .. } => {
            "pausing the rollout would keep"
        }
        CommandKind::UpdateService { spec, .. } if spec.update.failure_action == FailureAction::Rollback => {
            "until the current rollout finishes, failure_action: rollback can restore"
        }
        _ => return Ok(()),
    };
    let Some(earlier) = state.spec(service.id, generation) else { return Ok(()) };
    check(&ServiceSpec { mode: service.spec.mode, ..ServiceSpec::clone(earlier) }).map_err(|denied| {
        AuthorizationDenied::EarlierGeneration { action, generation, denied: Box::new(denied) }
    })
}

/// Everything that `spec` adds to `current` and that the user may not add.
fn denials<'a>(
    user: &User,
    state: &ClusterState,
    owners: impl FnOnce() -> &'a OwnerTable,
    current: Option<&ServiceSpec>,
    spec: &ServiceSpec,
) -> Vec<AuthorizationDenied> {
    let mut granted = current.map(privileged_settings).unwrap_or_default();
    // Like a volume, a path at home belongs to the whole stack.
    let own = state.volumes().home_mounts_of(spec.stack());
    granted.extend(own.filter_map(|(_, mount, _)| home_setting(mount)));
    let mut denials: Vec<_> = privileged_settings(spec)
        .into_iter()
        .filter(|new| !user.privileges.contains(&new.privilege) && !granted.iter().any(|old| old.covers(new)))
        .map(|new| AuthorizationDenied::Privilege {
            caller: user.name.clone(),
            service: spec.name.clone(),
            setting: new.description,
            privilege: new.privilege,
        })
        .collect();
    let granted = current.map(name_uses).unwrap_or_default();
    let mut added = name_uses(spec);
    added.retain(|new| !granted.contains(new));
    if !added.is_empty() {
        let rules = NameRules::new(user, state, owners(), spec.stack());
        denials.extend(added.iter().filter_map(|new| rules.check(&spec.name, new).err()));
    }
    denials
}

/// A name or setting that an object keeps, although its deployer could not create it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Exemption {
    pub object: String,
    pub user: String,
    pub denial: AuthorizationDenied,
}

fn deployers<'a>(state: &'a ClusterState, stack: &'a str) -> impl Iterator<Item = &'a Arc<User>> {
    let users = state.access.users.values();
    users.filter(move |user| user.role == Role::Deployer && !stack.is_empty() && user.deploys(Some(stack)))
}

/// What each deployer would be denied if it created its stacks again.
#[must_use]
pub fn exemptions(state: &ClusterState) -> Vec<Exemption> {
    let (owners, mut found) = (state.owners(), Vec::new());
    let mut add = |kind: NameKind, name: &str, user: &User, denial| {
        found.push(Exemption { object: format!("{kind} {name}"), user: user.name.clone(), denial });
    };
    for spec in state.services().filter(|one| one.owner.is_none() && !one.deleting).map(|one| &one.spec) {
        for user in deployers(state, spec.stack()) {
            for denial in denials(user, state, || &owners, None, spec) {
                add(NameKind::Service, &spec.name, user, denial);
            }
        }
    }
    let configs = state.configs().map(|one| (NameKind::Config, &one.spec.name, stack_of(&one.spec.labels)));
    let secrets =
        state.access.secrets.values().map(|one| (NameKind::Secret, &one.name, stack_of(&one.labels)));
    for (kind, name, stack) in configs.chain(secrets) {
        for user in deployers(state, stack) {
            if let Err(denial) = NameRules::new(user, state, &owners, stack).create(kind, name) {
                add(kind, name, user, denial);
            }
        }
    }
    found.dedup();
    found
}

/// Warns about volumes, backups and hosts of a service that the deployers of another stack control.
#[must_use]
pub fn foreign_name_warnings(state: &ClusterState, spec: &ServiceSpec) -> Vec<String> {
    let has_outsider = |stack: &String| deployers(state, stack).any(|user| !user.deploys(Some(spec.stack())));
    let mut warnings = Vec::new();
    for claim in claims(spec).into_iter().filter(|claim| claim.kind.outlives_service()) {
        let (kind, name) = (claim.kind, claim.name);
        for owner in state.retained_owners.matching(kind, &name) {
            if !owner.stacks.contains(spec.stack()) && owner.stacks.iter().any(has_outsider) {
                warnings.push(format!(
                    "spec: {kind} {name} belongs to {owner}, whose deployers can also use it; an operator can \
                     change that with skein owner set"
                ));
            }
        }
    }
    warnings.dedup();
    warnings
}

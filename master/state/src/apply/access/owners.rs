//! Records the owners of names, and rejects commands whose authorization is outdated.
//!
//! Invariant: nothing is recorded without `ReplayRule::NameOwners`, so old logs replay to the same state.

use std::{collections::BTreeSet, sync::Arc};

use skein_common::{Revision, ServiceId, event::EventReason, service::ServiceSpec};

use crate::{
    apply::{ApplyCommandResult, ApplyContext},
    command::{Actor, Command, CommandKind, CommandOutcome, ObjectKind, Precondition, Rejection},
    owners::{NameKind, Owner, claims},
    replay_rules::ReplayRule,
    state::{ClusterState, Service},
};

/// Records the names of a service that is about to be stored. If it moves to another stack, its names move with it.
pub(crate) fn record(state: &mut ClusterState, service: &Service) {
    // A scheduled run uses the names of its job.
    if !state.follows(ReplayRule::NameOwners) || service.owner.is_some() {
        return;
    }
    let before = state.services.get(&service.id).filter(|before| before.spec.stack() != service.spec.stack());
    let moved = before.map(|before| claims(&before.spec)).unwrap_or_default();
    let table = &mut state.retained_owners;
    for claim in claims(&service.spec).iter().filter(|claim| claim.kind.outlives_service()) {
        let old = moved.iter().find(|old| (old.kind, &old.name) == (claim.kind, &claim.name));
        if old
            .is_some_and(|old| table.exact(old.kind, &old.name).is_some_and(|owner| owner.is_only(old.stack)))
        {
            table.0.remove(&(claim.kind, claim.name.clone()));
        }
        table.claim(claim, Some(state.revision));
    }
}

/// Records the names of all services that have no recorded owner.
pub(crate) fn derive(state: &mut ClusterState) {
    if !state.follows(ReplayRule::NameOwners) {
        return;
    }
    let mut table = state.retained_owners.clone();
    for claim in state.claims_by_precedence().iter().filter(|claim| claim.kind.outlives_service()) {
        table.claim(claim, Some(state.revision));
    }
    state.retained_owners = table;
}

pub(crate) fn set(
    step: &mut ApplyContext<'_>,
    kind: NameKind,
    name: &str,
    stacks: Option<&BTreeSet<String>>,
) -> ApplyCommandResult {
    let key = (kind, name.to_owned());
    let (reason, message) = if let Some(stacks) = stacks {
        let owner = Owner { stacks: stacks.clone(), retained_since: Some(step.state.revision) };
        let message = format!("{kind} {name} assigned to {owner}");
        step.state.retained_owners.0.insert(key, owner);
        (EventReason::OwnerSet, message)
    } else {
        let missing = || Rejection::NotFound { kind: ObjectKind::Owner, id: format!("of {kind} {name}") };
        let owner = step.state.retained_owners.0.remove(&key).ok_or_else(missing)?;
        derive(step.state);
        (EventReason::OwnerReleased, format!("{kind} {name} released; it belonged to {owner}"))
    };
    step.inform(reason, message);
    Ok(CommandOutcome::Done)
}

/// Rejects a deployer's command if its service or the owner of one of its names changed after it was authorized. The
/// proposer then authorizes it again. The rules themselves are not evaluated here, so they can differ between versions.
///
/// Also rejects a command whose token was revoked, or whose user has changed.
pub(crate) fn check_authorization_is_current(
    state: &ClusterState,
    command: &Command,
) -> Result<(), Rejection> {
    if let Actor::TokenHolder { user, token } = &command.actor
        && state.access().user_of(*token, command.at) != Some(user)
    {
        let message = "the token was revoked, or its user's permissions have changed";
        return Precondition::StaleAuthorization.reject(message);
    }
    let Actor::Deployer { authorized_at, .. } = command.actor else { return Ok(()) };
    let is_later = |revision: Revision| revision > authorized_at;
    let was_taken = |spec: &Arc<ServiceSpec>| {
        claims(spec).iter().any(|claim| {
            let mut owners = state.retained_owners.matching(claim.kind, &claim.name).into_iter();
            owners.any(|owner| {
                owner.retained_since.is_some_and(is_later) && !owner.stacks.contains(claim.stack)
            })
        })
    };
    let has_changed =
        |id: &ServiceId| state.service(*id).is_some_and(|service| is_later(service.modified_revision));
    let is_stale = match &command.kind {
        CommandKind::CreateService { id, spec } | CommandKind::UpdateService { id, spec, .. } => {
            was_taken(spec) || has_changed(id)
        }
        CommandKind::RunOneOff { id, one_off, .. } => {
            one_off.spec.as_ref().is_some_and(|spec| was_taken(spec) || has_changed(id))
        }
        CommandKind::ControlRollout { id, .. } => has_changed(id),
        CommandKind::DeployStack(deploy) => {
            deploy.services.iter().any(was_taken) || state.has_stack_changed(deploy, authorized_at)
        }
        _ => false,
    };
    if is_stale {
        let message = "the service or one of its names was modified concurrently: retry the request";
        return Precondition::StaleAuthorization.reject(message);
    }
    Ok(())
}

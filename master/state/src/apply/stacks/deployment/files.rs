//! Applies the part of a deployment that concerns configs and secrets.
//!
//! Invariant: pruning removes only what deployments have created, and keeps whatever a stored spec or a deployment in
//! the history uses.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use skein_common::{
    ConfigId, Violations,
    config::DEPLOYED_LABEL,
    random::SplitMix64,
    service::{Route, STACK_LABEL, ServiceSpec},
};

use crate::{
    access::{AccessCommand, Secret, SecretVersion},
    apply::{ApplyContext, access, config, workloads::service},
    command::{Rejection, validation},
    replay_rules::ReplayRule,
    workloads::deployments::{DeployStack, FileChange},
};

/// The names of the configs and secrets that a spec uses, each with the version that it was resolved to.
fn references(spec: &ServiceSpec) -> impl Iterator<Item = (&String, ConfigId)> {
    let mounted = spec.container.configs.iter().map(|mount| (&mount.config, mount.id));
    let routed = spec.routes.iter().flat_map(Route::configs).map(|file| (&file.config, file.id));
    mounted.chain(routed).filter_map(|(name, id)| Some((name, id?)))
}

fn is_in(stack: &str, labels: &BTreeMap<String, String>) -> bool {
    labels.get(STACK_LABEL).is_some_and(|label| label == stack)
}

fn newest(step: &ApplyContext<'_>, secret: &str) -> Option<ConfigId> {
    Some(step.state.access.secrets.get(secret)?.newest()?.id)
}

/// Creates the missing configs and sets the secrets, without rolling them out.
pub(super) fn store(
    step: &mut ApplyContext<'_>,
    deploy: &DeployStack,
    ids: &mut SplitMix64,
) -> Result<Vec<FileChange>, Rejection> {
    let (mut changes, mut found) = (Vec::new(), Violations::default());
    for (position, spec) in deploy.configs.iter().enumerate() {
        match step.state.config_by_name(&spec.name) {
            Some(known) if known.spec.content == spec.content => {}
            Some(_) => found.add(format!("configs[{position}].content"), spec.conflict()),
            None => {
                let spec = if step.state.follows(ReplayRule::DeployedFiles) {
                    Arc::new(spec.deployed())
                } else {
                    spec.clone()
                };
                config::create(step, ConfigId::from_random(ids.next_u64()), &spec)?;
                changes.push(FileChange { name: spec.name.clone(), is_secret: false, version: Some(1) });
            }
        }
    }
    validation::refuse(found)?;
    for command in &deploy.secrets {
        let AccessCommand::SetSecret { id, name, .. } = command else { continue };
        access::apply(step, command)?;
        change_secret(step, name, |secret| {
            secret.rollout_pending = false;
            if let Some(version) = secret.versions.last_mut().filter(|version| version.id == *id) {
                version.deployed = true;
                changes.push(FileChange {
                    name: name.clone(),
                    is_secret: true,
                    version: Some(version.number),
                });
            }
        });
    }
    if deploy.is_rollback() {
        // The first reference decides, because the services that a deployment left alone come last.
        let used: BTreeMap<_, _> = deploy.services.iter().rev().flat_map(|spec| references(spec)).collect();
        changes
            .extend(used.into_iter().filter_map(|(name, id)| restore_secret(step, &deploy.stack, name, id)));
    }
    Ok(changes)
}

fn change_secret(step: &mut ApplyContext<'_>, name: &str, change: impl FnOnce(&mut Secret)) {
    if let Some(secret) = Arc::make_mut(&mut step.state.access).secrets.get_mut(name) {
        change(Arc::make_mut(secret));
    }
}

/// Makes an earlier version of a secret the latest one. A version that a user has set since then takes its place,
/// because the old content may have been revoked.
fn restore_secret(step: &mut ApplyContext<'_>, stack: &str, name: &str, id: ConfigId) -> Option<FileChange> {
    let secret = step.state.access.secrets.get(name).filter(|secret| is_in(stack, &secret.labels))?;
    let earlier = secret.versions.iter().position(|version| version.id == id)?;
    let by_user = secret.versions.iter().rposition(|version| !version.deployed);
    let wanted = earlier.max(by_user.unwrap_or_default());
    let number = secret.newest().filter(|_| wanted + 1 < secret.versions.len())?.number + 1;
    let (set_at, remembers) = (step.state.time, step.state.follows(ReplayRule::DeployedFiles));
    change_secret(step, name, |secret| {
        let version = secret.versions.remove(wanted);
        secret.has_user_content |= remembers && !version.deployed;
        secret.versions.push(SecretVersion { number, set_at, deployed: true, ..version });
    });
    Some(FileChange { name: name.to_owned(), is_secret: true, version: Some(number) })
}

/// Updates the services outside the deployment that use an earlier version of one of its secrets.
pub(super) fn roll_out_secrets(step: &mut ApplyContext<'_>, deploy: &DeployStack, changes: &[FileChange]) {
    let restored = changes.iter().filter(|change| change.is_secret).map(|change| &change.name);
    for name in deploy.secret_names().chain(restored).collect::<BTreeSet<_>>() {
        let Some(id) = newest(step, name) else { continue };
        let services = step.state.services.clone();
        for user in services.values().filter(|one| one.spec.uses_secret(name) && !one.spec.uses_config(id)) {
            // A run keeps the version that it started with, and so does a service that is being deleted.
            let _ = service::update(step, user.id, None, &user.spec);
        }
    }
}

/// Removes the configs and secrets of the stack that the deployment does not list and that nothing needs.
pub(super) fn prune(step: &mut ApplyContext<'_>, deploy: &DeployStack) -> Vec<FileChange> {
    if deploy.is_rollback() {
        return Vec::new();
    }
    let state = step.state.clone();
    let history = state.deployments(&deploy.stack).iter().flat_map(|one| &one.services);
    let needed = history.flat_map(|service| references(&service.spec)).map(|(name, _)| name);
    let kept: BTreeSet<_> = deploy
        .configs
        .iter()
        .map(|spec| &spec.name)
        .chain(deploy.secret_names())
        .chain(&deploy.keep)
        .chain(needed)
        .collect();
    let is_surplus = |name, labels, is_deployed: bool| {
        is_in(&deploy.stack, labels)
            && !kept.contains(name)
            && (is_deployed || !state.follows(ReplayRule::DeployedFiles))
    };
    let mut changes = Vec::new();
    for config in state.configs().filter(|one| {
        is_surplus(&one.spec.name, &one.spec.labels, one.spec.labels.contains_key(DEPLOYED_LABEL))
    }) {
        if config::delete(step, config.id).is_ok() {
            changes.push(FileChange { name: config.spec.name.clone(), is_secret: false, version: None });
        }
    }
    for secret in
        state.access.secrets.values().filter(|one| is_surplus(&one.name, &one.labels, one.is_deployed()))
    {
        if access::apply(step, &AccessCommand::DeleteSecret { name: secret.name.clone() }).is_ok() {
            changes.push(FileChange { name: secret.name.clone(), is_secret: true, version: None });
        }
    }
    changes
}

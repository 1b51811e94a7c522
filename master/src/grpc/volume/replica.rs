//! Resolves the names of replicas, and decides whose replicas and backups the caller may access.

use std::{collections::BTreeSet, sync::Arc};

use skein_common::{
    access::{Caller, Role, User, matches_stack},
    instance::Slot,
};
use skein_master_planner::volume_tasks::catalog::Snapshot;
pub(super) use skein_master_planner::volume_tasks::restore_request::Replica;
use skein_master_state::{ClusterState, Rejection, authorization, command::ObjectKind, state::Service};

use super::read;
use crate::{
    current_call,
    leadership::LeaderServices,
    status::CallError,
    volumes::{VolumeError, snapshot},
};

/// Selects backups by the name of a service or replica, which need not exist any more.
#[derive(Debug)]
pub(super) struct BackupSelector {
    pub service: String,
    pub slot: Option<u32>,
    /// Distinguishes the replicas of a global service.
    node: Option<String>,
}

impl BackupSelector {
    pub fn parse(state: &ClusterState, target: &str) -> Self {
        let name = |text: &str| {
            visible_service(state, text).map_or_else(|_| text.to_owned(), |one| one.spec.name.clone())
        };
        match split_replica_name(state, target).filter(|_| visible_service(state, target).is_err()) {
            Some((service, suffix)) => {
                let is_global = visible_service(state, service).is_ok_and(|one| one.spec.mode.is_per_node());
                let slot = suffix.parse().ok().filter(|_| !is_global);
                Self {
                    service: name(service),
                    slot: slot.or(Some(0)),
                    node: slot.is_none().then(|| suffix.to_owned()),
                }
            }
            None => Self { service: name(target), slot: None, node: None },
        }
    }

    /// Applies what the agent cannot: the node, and the caller's stacks.
    pub fn admits(&self, state: &ClusterState, backup: &Snapshot) -> bool {
        is_accessible(state, backup) && self.node.as_ref().is_none_or(|node| *node == backup.node)
    }
}

/// The restore points on nodes that the selector admits.
pub(super) async fn node_copies(
    leader: &LeaderServices,
    state: &ClusterState,
    selector: &BackupSelector,
) -> Vec<Snapshot> {
    let services =
        state.services().filter(|one| selector.service.is_empty() || one.spec.name == selector.service);
    let replicas =
        services.flat_map(|one| state.volumes().known_slots(one.id).into_iter().map(|slot| (one.id, slot)));
    let replicas = Vec::from_iter(replicas.filter(|(id, slot)| {
        state.service(*id).is_some_and(|one| {
            !(state.volumes().data_records(one, *slot).is_empty()
                && state.volumes().left_copies(one, *slot).is_empty())
        })
    }));
    let mut points = leader.volumes.node_copies(state, &replicas).await;
    points.retain(|one| selector.slot.is_none_or(|slot| slot == one.slot) && selector.admits(state, one));
    points
}

/// Whether the backup belongs to a stack whose backups the caller may see.
pub(super) fn is_accessible(state: &ClusterState, backup: &Snapshot) -> bool {
    confined_stacks().is_none_or(|is_own| {
        let current = state.service_by_name(&backup.service).map(|service| service.spec.stack());
        let mut stacks = current.into_iter().chain([backup.stack.as_str()]).filter(|stack| !stack.is_empty());
        stacks.any(|stack| is_own(stack) && backup.is_of_stack(state, stack))
    })
}

/// The service and the slot. In a global service, the slot is the name of a node, which can contain dots.
fn split_replica_name<'a>(state: &ClusterState, name: &'a str) -> Option<(&'a str, &'a str)> {
    let is_global = |(service, node): &(&str, &str)| {
        state.node_by_name(node).is_some()
            && visible_service(state, service).is_ok_and(|one| one.spec.mode.is_per_node())
    };
    let mut splits = name.rmatch_indices('.').map(|(dot, _)| (&name[..dot], &name[dot + 1..]));
    splits.find(is_global).or_else(|| name.rsplit_once('.'))
}

/// A test for the stacks whose backups, tasks and operations the caller may see; `None` = it sees all of them.
pub(super) fn confined_stacks() -> Option<impl Fn(&str) -> bool> {
    let Caller::User(user) = current_call::caller() else { return None };
    let is_confined = user.restricted || user.role == Role::Deployer;
    is_confined.then_some(move |stack: &str| user.stacks.iter().any(|granted| matches_stack(granted, stack)))
}

/// Looks up a service in the complete state.
fn visible_service(state: &ClusterState, reference: &str) -> Result<Arc<Service>, Rejection> {
    let found =
        read::service(state, reference).ok().filter(|one| current_call::scope().includes(one.spec.stack()));
    found.ok_or_else(|| Rejection::NotFound { kind: ObjectKind::Service, id: reference.to_owned() })
}

/// The caller, if it is confined to its stacks.
pub(super) fn deployer() -> Option<Arc<User>> {
    match current_call::caller() {
        Caller::User(user) if user.role == Role::Deployer => Some(user),
        _ => None,
    }
}

/// Replaces a reference to an instance with the name of its replica. Any other target stays as it is.
pub(super) fn resolve_target(state: &ClusterState, target: &str) -> Result<String, CallError> {
    let mut names = read::replica_names(&read::visible(Arc::new(state.clone())), target).into_iter();
    match (names.next(), names.next()) {
        (Some(first), Some(_)) => {
            let message =
                format!("several replicas have a container named {target}: specify one, such as {first}");
            Err(VolumeError::Rejected(message).into())
        }
        (only, _) => Ok(only.unwrap_or_else(|| target.to_owned())),
    }
}

/// Like [`resolve_target`], but a removed service keeps its name while it has backups. Its restore would otherwise
/// overwrite the data of a container with that name.
pub(super) async fn resolve_backup_target(
    leader: &LeaderServices,
    state: &ClusterState,
    target: &str,
) -> Result<String, CallError> {
    let resolved = resolve_target(state, target);
    if resolved.as_ref().is_ok_and(|name| name == target) || read::check_could_exist(target).is_err() {
        return resolved;
    }
    let removed = BackupSelector::parse(state, target);
    let near = read::instance(state, target).ok().and_then(|instance| instance.node);
    let backups = leader.volumes.list(&removed.service, removed.slot, near).await?;
    if backups.iter().any(|backup| removed.admits(state, &snapshot(backup))) {
        Ok(target.to_owned())
    } else {
        resolved
    }
}

/// The replica that a name such as `db.1` refers to, or a service's only replica.
pub(super) fn replica(state: &ClusterState, name: &str) -> Result<Replica, CallError> {
    let unknown = || Rejection::NotFound { kind: ObjectKind::Instance, id: name.to_owned() };
    if let Ok(service) = visible_service(state, name) {
        let only = (service.spec.replicas() == Some(1)).then_some(Slot::Number(1)).ok_or_else(unknown)?;
        return Ok(Replica::new(state, &service, only));
    }
    let (service, slot) = split_replica_name(state, name).ok_or_else(unknown)?;
    let service = visible_service(state, service)?;
    let slot = if service.spec.mode.is_per_node() {
        Slot::Node(read::node(state, slot)?.id)
    } else {
        Slot::Number(slot.parse::<u32>().ok().filter(|number| *number > 0).ok_or_else(unknown)?)
    };
    Ok(Replica::new(state, &service, slot))
}

/// All replicas of a service that are meant to run or, if it is stopped, have volumes. Or else the named one.
pub(super) fn replicas(state: &ClusterState, target: &str) -> Result<Vec<Replica>, CallError> {
    let Ok(service) = visible_service(state, target) else { return Ok(vec![replica(state, target)?]) };
    let live = state.instances_of(service.id).filter(|instance| instance.is_live());
    let mut slots: BTreeSet<Slot> = live.map(|instance| instance.slot).collect();
    if service.is_stopped() {
        let known = state.volumes().known_slots(service.id).into_iter();
        slots.extend(known.filter(|slot| state.volumes().pinned_node(service.id, *slot).is_some()));
    }
    slots.extend(state.volumes().saved_replicas(&service).into_iter().map(|(slot, _)| slot));
    if slots.is_empty() {
        return Err(VolumeError::NoVolumes { name: target.to_owned() }.into());
    }
    Ok(slots.into_iter().map(|slot| Replica::new(state, &service, slot)).collect())
}

pub(super) fn authorize_replicas<'a>(
    state: &ClusterState,
    replicas: impl IntoIterator<Item = &'a Replica>,
) -> Result<(), CallError> {
    for replica in replicas {
        current_call::record_changed_object(|| replica.name.clone());
        authorization::authorize_backup(&current_call::caller(), state, replica.service.id)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::current_call::{CallContext, run_in_call_context};

    #[tokio::test]
    async fn a_deployer_has_access_only_to_the_backups_of_its_stacks() {
        let state = ClusterState::default();
        let admits = |stack: &str| {
            let (cluster, service, stack) = ("c".to_owned(), "shop_db".to_owned(), stack.to_owned());
            BackupSelector::parse(&state, "shop_db.1")
                .admits(&state, &Snapshot { cluster, service, stack, ..Snapshot::default() })
        };
        for (role, expected) in [(Role::Deployer, [true, false, false]), (Role::Operator, [true; 3])] {
            let user = User {
                name: "ann".to_owned(),
                role,
                stacks: ["shop".to_owned()].into(),
                privileges: BTreeSet::new(),
                restricted: false,
            };
            let call = CallContext::new(Caller::User(Arc::new(user)));
            assert_eq!(run_in_call_context(call, async { ["shop", "bank", ""].map(admits) }).await, expected);
        }
    }
}

//! API reads: selects the state for the requested consistency level, and looks up objects by name or id.
//!
//! Invariant: an existing object is found by its id or its name, and an id takes precedence. NOT_FOUND is confirmed by
//! a linearizable read before it is returned, so a lagging master never returns it for an object that another master
//! has acknowledged. States contain only what the caller may read, except for [`complete_state`].

use std::{collections::BTreeSet, sync::Arc};

use futures_util::future::BoxFuture;
use skein_common::{Violations, instance::Instance, node::Node};
use skein_master_consensus::store::Store;
use skein_master_state::{ClusterState, Rejection, command::ObjectKind, state::Service};
use skein_proto::v1::Consistency;

use crate::{current_call, status::CallResult};

/// The longest name of a service or a node.
const MAX_NAME: usize = 63;

/// The part of a state that the caller may read.
#[must_use]
pub fn visible(state: Arc<ClusterState>) -> Arc<ClusterState> {
    state.visible_to(&current_call::scope())
}

/// This master's current state.
#[must_use]
pub fn snapshot(store: &Store) -> Arc<ClusterState> {
    visible(store.snapshot())
}

/// Returns a state that is fresh enough for this consistency.
pub async fn state(store: &Store, consistency: i32) -> CallResult<Arc<ClusterState>> {
    complete_state(store, consistency).await.map(visible)
}

/// Like [`state`], but with all stacks, as permissions and placements require. The handler must filter its response.
pub fn complete_state(store: &Store, consistency: i32) -> BoxFuture<'_, CallResult<Arc<ClusterState>>> {
    Box::pin(async move {
        match Consistency::try_from(consistency) {
            Ok(Consistency::Unspecified | Consistency::Linearizable) => {
                store.linearize().await?;
                Ok(store.snapshot())
            }
            Ok(Consistency::Stale) => Ok(store.snapshot()),
            Err(unknown) => {
                let why = format!("{unknown}: use CONSISTENCY_LINEARIZABLE or CONSISTENCY_STALE");
                Err(Violations::of("consistency", why).into())
            }
        }
    })
}

/// Searches the local state first. On a miss, searches again after a linearizable read.
pub async fn find<T>(store: &Store, look: impl Fn(&ClusterState) -> Result<T, Rejection>) -> CallResult<T> {
    if let Ok(found) = look(&snapshot(store)) {
        return Ok(found);
    }
    store.linearize().await?;
    Ok(look(&snapshot(store))?)
}

/// The service with this id or name.
pub fn service(state: &ClusterState, reference: &str) -> Result<Arc<Service>, Rejection> {
    let by_id = reference.parse().ok().and_then(|id| state.service(id));
    let found = by_id.or_else(|| state.service_by_name(reference));
    found.cloned().ok_or_else(|| missing(ObjectKind::Service, reference))
}

/// The node with this id or name.
pub fn node(state: &ClusterState, reference: &str) -> Result<Arc<Node>, Rejection> {
    let by_id = reference.parse().ok().and_then(|id| state.node(id));
    let found = by_id.or_else(|| state.node_by_name(reference));
    found.cloned().ok_or_else(|| missing(ObjectKind::Node, reference))
}

/// The latest instance that the reference can mean.
pub fn instance(state: &ClusterState, reference: &str) -> Result<Arc<Instance>, Rejection> {
    preferred_instance(state, reference, |_| true)
}

/// Like [`instance`], but an earlier instance wins if only that one is preferred.
pub fn preferred_instance(
    state: &ClusterState,
    reference: &str,
    is_preferred: impl Fn(&Instance) -> bool,
) -> Result<Arc<Instance>, Rejection> {
    let found = state.resolve_instances(reference).into_iter().max_by_key(|one| is_preferred(one));
    found.cloned().ok_or_else(|| missing(ObjectKind::Instance, reference))
}

/// The names of the replicas that the reference can mean. The containers of a global service all have the same name.
#[must_use]
pub fn replica_names(state: &ClusterState, reference: &str) -> BTreeSet<String> {
    state.resolve_instances(reference).into_iter().map(|one| state.instance_name(one)).collect()
}

/// Events, logs and backups outlive their objects, so an unknown reference is an error only if it cannot be the name or
/// ID of any service, replica or node. That includes the full ID of a container.
pub fn check_could_exist(reference: &str) -> Result<(), Rejection> {
    let is_name = |text: &str| {
        (1..=MAX_NAME).contains(&text.len())
            && text.contains(|c: char| c.is_ascii_alphanumeric())
            && text.chars().all(|c| c.is_ascii_alphanumeric() || "_.-".contains(c))
    };
    let is_replica_at =
        |(dot, _): (usize, &str)| is_name(&reference[..dot]) && is_name(&reference[dot + 1..]);
    let could_exist = is_name(reference) || reference.match_indices('.').any(is_replica_at);
    if could_exist { Ok(()) } else { Err(missing(ObjectKind::Instance, reference)) }
}

/// Applies `look` to a filter; an empty filter matches everything.
pub fn filter<T>(
    reference: &str,
    look: impl FnOnce(&str) -> Result<T, Rejection>,
) -> Result<Option<T>, Rejection> {
    if reference.is_empty() { Ok(None) } else { look(reference).map(Some) }
}

fn missing(kind: ObjectKind, reference: &str) -> Rejection {
    Rejection::NotFound { kind, id: reference.to_owned() }
}

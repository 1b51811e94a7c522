//! Attributes objects to stacks, and decides what a restricted user sees of changes and messages.
//!
//! See `visibility/projection.rs` for the state that the API presents to such a user.

mod projection;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use skein_common::{
    ServiceId,
    access::ReadScope,
    alert::LabelSet,
    config::Config,
    event::{Event, EventReason},
    node::Node,
    service::{Generation, ServiceSpec},
};

use crate::{ClusterState, StateChange, authorization::stack_of, owners::NameKind};

/// Replaces the name of a service that the reader may not see.
pub const HIDDEN: &str = "<hidden>";
/// The node events that explain what happens to instances, and that never name a service.
const NODE_EVENTS: &[EventReason] = &[
    EventReason::NodeJoined,
    EventReason::NodeReady,
    EventReason::NodeUnknown,
    EventReason::NodeDown,
    EventReason::NodeShuttingDown,
    EventReason::NodeWithdrawn,
    EventReason::NodeRestored,
];

impl ClusterState {
    /// `None` if neither the service nor any of its instances exists.
    #[must_use]
    pub fn stack_of_service(&self, id: ServiceId) -> Option<&str> {
        let of_instance = || self.specs.range((id, Generation(0))..).next().filter(|(key, _)| key.0 == id);
        let spec = self.service(id).map(|service| &service.spec).or_else(|| Some(of_instance()?.1))?;
        Some(spec.stack())
    }

    /// Empty = none.
    #[must_use]
    pub fn stack_of_event<'a>(&'a self, event: &'a Event) -> &'a str {
        let unattributed = event.subject.service().filter(|_| event.stack.is_empty());
        unattributed.and_then(|id| self.stack_of_service(id)).unwrap_or(&event.stack)
    }

    /// Empty = none.
    #[must_use]
    pub fn stack_of_alert<'a>(&'a self, labels: &'a LabelSet) -> &'a str {
        let service = labels.get("service").and_then(|name| self.service_by_name(name));
        service.map(|one| one.spec.stack()).or(labels.get("stack").map(String::as_str)).unwrap_or_default()
    }

    /// Whether the reader sees the values of a stack that owns or mounts the config.
    #[must_use]
    pub fn shows_content(&self, scope: &ReadScope, config: &Config) -> bool {
        let owner = self.retained_owners.exact(NameKind::Config, &config.spec.name);
        scope.shows_values(stack_of(&config.spec.labels))
            || owner.is_some_and(|owner| owner.stacks.iter().any(|stack| scope.shows_values(stack)))
            || self.specs.values().any(|spec| spec.uses_config(config.id) && scope.shows_values(spec.stack()))
    }

    fn shows_event(&self, scope: &ReadScope, event: &Event) -> bool {
        NODE_EVENTS.contains(&event.reason) || scope.includes(self.stack_of_event(event))
    }

    /// The change as a restricted watcher sees it, if at all. This state must be at least as new as the change.
    #[must_use]
    pub fn visible_change(&self, scope: &ReadScope, change: &StateChange) -> Option<StateChange> {
        let is_visible = match change {
            StateChange::Service { service, .. } => scope.includes(service.spec.stack()),
            StateChange::Instance { instance, .. } => {
                // If the service has been deleted since, a recent event records its stack.
                let id = instance.service;
                let deletion = || self.events().rfind(|event| event.subject.service() == Some(id));
                let stack = self.stack_of_service(id).or_else(|| Some(deletion()?.stack.as_str()));
                stack.is_some_and(|stack| scope.includes(stack))
            }
            StateChange::Node { node, deleted } => {
                return Some(StateChange::Node { node: without_services(node), deleted: *deleted });
            }
            StateChange::Event(event) => self.shows_event(scope, event),
            StateChange::Settings(_) => false,
        };
        is_visible.then(|| change.clone())
    }

    /// Whether existing objects may have entered or left the scope, which no visible change would tell a watcher.
    #[must_use]
    pub fn invalidates_view(&self, scope: &ReadScope, change: &StateChange) -> bool {
        let StateChange::Event(event) = change else { return false };
        event.reason == EventReason::ServiceStackChanged && self.shows_event(scope, event)
    }

    /// The name of `other` in a message that is stored with `service`, and so is the same for all of its readers.
    #[must_use]
    pub fn name_for_readers_of<'a>(&self, service: ServiceId, other: &'a ServiceSpec) -> &'a str {
        let stack = self.stack_of_service(service).unwrap_or_default();
        let is_hidden =
            self.access.users.values().any(|user| user.reads(stack) && !user.reads(other.stack()));
        if is_hidden { HIDDEN } else { &other.name }
    }

    /// Replaces the names of services outside the scope, and of their instances, in an error message.
    #[must_use]
    pub fn hide_names(&self, scope: &ReadScope, message: &str) -> String {
        let is_separator = |c: char| !c.is_ascii_alphanumeric() && !"_.-".contains(c);
        let is_hidden = |word: &str| {
            let mut names = std::iter::successors(Some(word), |name| Some(name.rsplit_once('.')?.0));
            names
                .find_map(|name| self.service_by_name(name))
                .is_some_and(|one| !scope.includes(one.spec.stack()))
        };
        let parts = message.split_inclusive(is_separator).flat_map(|part| {
            let word = part.trim_end_matches(is_separator);
            [if is_hidden(word) { HIDDEN } else { word }, &part[word.len()..]]
        });
        parts.collect()
    }
}

/// A reboot records the services that it waits for.
fn without_services(node: &Arc<Node>) -> Arc<Node> {
    let mut node = node.clone();
    if node.maintenance.reboot.is_some()
        && let Some(reboot) = &mut Arc::make_mut(&mut node).maintenance.reboot
    {
        reboot.message.clear();
        reboot.serving_before.clear();
    }
    node
}

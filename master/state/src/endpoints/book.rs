//! The leader's endpoint book: the last known endpoints of each service, with sequence numbers in order of change.
//!
//! Invariant: only the dispatcher writes to it. A service gets a new sequence number only when its endpoints change, so
//! a session needs to track only the last number that it sent.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
};

use skein_common::{
    ServiceId,
    endpoint::{EndpointsUpdate, ServiceEndpoints},
    event::EventReason,
};

use crate::{ClusterState, owners::published_ports, state::StateChange};

/// Maximum number of deleted services that are remembered. An agent that has not received the deletion of a forgotten
/// one gets all endpoints again.
const GONE_MAX: usize = 1024;

/// The numbers are valid for one leader only.
#[derive(Debug, Default)]
pub struct EndpointBook {
    /// Number of the latest entry.
    number: u64,
    services: BTreeMap<ServiceId, EndpointEntry>,
    by_number: BTreeMap<u64, ServiceId>,
    gone: BTreeMap<u64, ServiceId>,
    /// Deletions with a lower number have been forgotten.
    known_from: u64,
}

#[derive(Debug)]
struct EndpointEntry {
    number: u64,
    endpoints: Arc<ServiceEndpoints>,
}

/// The endpoints that have been sent to one agent.
#[derive(Debug)]
pub struct SentEndpoints {
    term: u64,
    generation: u64,
    /// Number of the latest entry that has been sent.
    number: u64,
    /// Labels of the agent's node.
    labels: BTreeMap<String, String>,
    /// Messages that the agent has not confirmed yet, each with the latest entry that it contains.
    unheard: VecDeque<(u64, u64)>,
    /// The latest message that the agent has confirmed.
    heard: u64,
}

impl EndpointBook {
    /// Records the current endpoints of all services.
    pub fn write_all(&mut self, state: &ClusterState) -> u64 {
        let known = self.services.keys().copied();
        let all =
            state.services().map(|service| service.id).chain(known).chain(state.acme_entries()).collect();
        self.write(state, &all)
    }

    /// Records the current endpoints of these services. Returns the number of the latest entry.
    pub fn write(&mut self, state: &ClusterState, services: &BTreeSet<ServiceId>) -> u64 {
        for service in services {
            match state.endpoints_of(*service) {
                Some(endpoints) => self.enter(endpoints),
                None => self.record_deletion(*service),
            }
        }
        self.number
    }

    /// Adds an empty entry, which makes balancers confirm everything that was sent to their nodes before it.
    pub const fn request_confirmation(&mut self) {
        self.number += 1;
    }

    fn enter(&mut self, endpoints: ServiceEndpoints) {
        let service = endpoints.service;
        if let Some(known) = self.services.get(&service) {
            if *known.endpoints == endpoints {
                return;
            }
            self.by_number.remove(&known.number);
        }
        self.number += 1;
        self.by_number.insert(self.number, service);
        self.services.insert(service, EndpointEntry { number: self.number, endpoints: Arc::new(endpoints) });
    }

    fn record_deletion(&mut self, service: ServiceId) {
        let Some(known) = self.services.remove(&service) else { return };
        self.by_number.remove(&known.number);
        self.number += 1;
        self.gone.insert(self.number, service);
        if self.gone.len() > GONE_MAX
            && let Some((number, _)) = self.gone.pop_first()
        {
            self.known_from = number;
        }
    }
}

/// Whether the name of a secret or a config can refer to other content after such an event. A deployment can restore
/// an earlier version of a secret.
const fn may_change_files(reason: &EventReason) -> bool {
    matches!(
        reason,
        EventReason::SecretSet
            | EventReason::SecretDeleted
            | EventReason::ConfigCreated
            | EventReason::ConfigDeleted
            | EventReason::DeploymentStarted
            | EventReason::StackRolledBack
    )
}

/// Services whose endpoints may have changed.
pub fn touched<'a>(
    state: &ClusterState,
    changes: impl Iterator<Item = &'a StateChange>,
) -> BTreeSet<ServiceId> {
    // These services serve routes that belong to others.
    let mut touched: BTreeSet<_> = state.handovers.values().map(|handover| handover.from).collect();
    let mut stacks = BTreeSet::new();
    for change in changes {
        match change {
            StateChange::Service { service, .. } => {
                touched.insert(service.id);
                // A port that it has released may pass to another service.
                touched.extend(
                    published_ports(&service.spec)
                        .filter_map(|(protocol, port)| state.ingress_owner(protocol, port)),
                );
            }
            StateChange::Instance { instance, .. } => _ = touched.insert(instance.service),
            // The node may have another address.
            StateChange::Node { node, .. } => {
                touched.extend(state.instances_on(node.id).map(|instance| instance.service));
            }
            StateChange::Settings(_) => {
                let affected = state.services().filter(|one| {
                    let balance = &one.spec.balance;
                    !(one.spec.routes.is_empty()
                        && balance.proxy_from.is_empty()
                        && balance.forwarded_from.is_empty())
                });
                touched.extend(affected.map(|one| one.id).chain(state.acme_entries()));
            }
            // Nothing else shows that a secret was set, or that unchanged services claim their ports again.
            StateChange::Event(event) if may_change_files(&event.reason) => {
                stacks.insert(event.stack.as_str());
            }
            StateChange::Event(_) => {}
        }
    }
    if !stacks.is_empty() {
        stacks.remove("");
        touched.extend(state.services().filter(|one| stacks.contains(one.spec.stack())).map(|one| one.id));
        touched.extend(state.with_user_lists());
        // The routes that await a certificate depend on the history of their stack.
        let is_awaited = |host: &str| state.acme.certificate(host).is_none();
        touched
            .extend(state.services().filter(|one| one.spec.acme_hosts().any(is_awaited)).map(|one| one.id));
    }
    touched
}

impl SentEndpoints {
    #[must_use]
    pub const fn new(term: u64) -> Self {
        Self { term, generation: 0, number: 0, labels: BTreeMap::new(), unheard: VecDeque::new(), heard: 0 }
    }

    /// A message with all endpoints of all services. `labels` are the labels of the agent's node.
    pub fn full_update(&mut self, book: &EndpointBook, labels: BTreeMap<String, String>) -> EndpointsUpdate {
        let services = book.services.values().map(|entry| (*entry.endpoints).clone()).collect();
        EndpointsUpdate { services, ..self.header(book.number, true, &labels) }
    }

    /// A message with the changes since the last one; `None` when there are none.
    pub fn difference(
        &mut self,
        book: &EndpointBook,
        labels: BTreeMap<String, String>,
    ) -> Option<EndpointsUpdate> {
        if book.number == self.number && labels == self.labels {
            return None;
        }
        if self.number < book.known_from {
            return Some(self.full_update(book, labels));
        }
        let changed = book.by_number.range(self.number + 1..).map(|(_, service)| service);
        let services = changed.filter_map(|service| book.services.get(service));
        let gone = book.gone.range(self.number + 1..).map(|(_, service)| *service);
        Some(EndpointsUpdate {
            services: services.map(|entry| (*entry.endpoints).clone()).collect(),
            removals: gone.filter(|service| !book.services.contains_key(service)).collect(),
            ..self.header(book.number, false, &labels)
        })
    }

    /// The latest entry that has been sent.
    #[must_use]
    pub const fn number(&self) -> u64 {
        self.number
    }

    #[must_use]
    pub const fn labels(&self) -> &BTreeMap<String, String> {
        &self.labels
    }

    /// A message without services, for content up to the entry `number` that is encoded elsewhere.
    pub fn header(
        &mut self,
        number: u64,
        is_full: bool,
        labels: &BTreeMap<String, String>,
    ) -> EndpointsUpdate {
        let from = self.generation;
        let has_labels = is_full || from == 0 || *labels != self.labels;
        if has_labels {
            self.labels.clone_from(labels);
        }
        (self.generation, self.number) = (from + 1, number);
        self.unheard.push_back((self.generation, number));
        EndpointsUpdate {
            term: self.term,
            generation: self.generation,
            from: (!is_full).then_some(from),
            services: Vec::new(),
            refused: Vec::new(),
            removals: Vec::new(),
            labels: has_labels.then(|| labels.clone()),
        }
    }

    /// Whether this message's confirmation arrives after a newer message's confirmation. Its list of requests in flight
    /// is then stale.
    #[must_use]
    pub const fn is_late(&self, generation: u64) -> bool {
        generation < self.heard
    }

    /// Records that the agent has confirmed this message. Returns the latest entry that the agent now uses, or `None`
    /// if that was already known.
    pub fn record_confirmation(&mut self, generation: u64) -> Option<u64> {
        self.heard = self.heard.max(generation);
        let heard = self.unheard.iter().take_while(|(sent, _)| *sent <= generation).count();
        self.unheard.drain(..heard).map(|(_, number)| number).next_back()
    }
}

#[cfg(test)]
mod tests {
    use skein_common::service::BalancePolicy;

    use super::*;

    #[test]
    fn out_of_order_acknowledgement_is_stale() {
        let mut told = SentEndpoints::new(7);
        for (said, is_late) in [(0, false), (3, false), (2, true), (3, false), (4, false), (3, true)] {
            assert_eq!(told.is_late(said), is_late, "{said}");
            told.record_confirmation(said);
        }
    }

    fn service(id: u64, name: &str) -> ServiceEndpoints {
        ServiceEndpoints {
            service: ServiceId::from_random(id),
            name: name.to_owned(),
            stack: String::new(),
            aliases: Vec::new(),
            address: None,
            policy: BalancePolicy::default(),
            ports: Vec::new(),
            routes: Vec::new(),
            route_keys_on_disk: false,
            port_claim: 0,
        }
    }

    fn names(update: Option<EndpointsUpdate>) -> (Option<u64>, String, usize) {
        let update = update.unwrap();
        (
            update.from,
            update.services.iter().map(|service| service.name.as_str()).collect(),
            update.removals.len(),
        )
    }

    #[test]
    fn agent_receives_only_changed_endpoints() {
        let mut book = EndpointBook::default();
        let mut told = SentEndpoints::new(7);
        book.enter(service(1, "a"));
        book.enter(service(2, "b"));
        assert_eq!(names(Some(told.full_update(&book, BTreeMap::new()))), (None, "ab".to_owned(), 0));
        assert_eq!(told.difference(&book, BTreeMap::new()), None);
        book.enter(service(2, "b"));
        assert_eq!(told.difference(&book, BTreeMap::new()), None, "the same again is no change");
        book.enter(service(1, "A"));
        book.enter(service(3, "c"));
        book.record_deletion(ServiceId::from_random(2));
        assert_eq!(names(told.difference(&book, BTreeMap::new())), (Some(1), "Ac".to_owned(), 1));
        book.record_deletion(ServiceId::from_random(3));
        book.enter(service(3, "C"));
        assert_eq!(
            names(told.difference(&book, BTreeMap::new())),
            (Some(2), "C".to_owned(), 0),
            "gone and back is there"
        );
        let number = book.number;
        assert_eq!(told.record_confirmation(1), Some(2));
        let labels: BTreeMap<String, String> = [("zone".to_owned(), "a".to_owned())].into();
        let update = told.difference(&book, labels.clone()).unwrap();
        assert_eq!((update.from, update.labels.as_ref()), (Some(3), Some(&labels)));
        assert_eq!(told.difference(&book, labels), None);
        assert_eq!(
            [told.record_confirmation(1), told.record_confirmation(4), told.record_confirmation(9)],
            [None, Some(number), None]
        );
    }

    #[test]
    fn lagging_agent_receives_a_full_resync() {
        let mut book = EndpointBook::default();
        let mut told = SentEndpoints::new(7);
        told.full_update(&book, BTreeMap::new());
        book.enter(service(1, "a"));
        let last = GONE_MAX as u64 + 3;
        for id in 2..=last {
            book.enter(service(id, "x"));
            book.record_deletion(ServiceId::from_random(id));
        }
        assert_eq!(names(told.difference(&book, BTreeMap::new())), (None, "a".to_owned(), 0));
        assert_eq!(told.difference(&book, BTreeMap::new()), None);
    }
}

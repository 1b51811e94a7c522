//! The endpoints that the masters sent to this node's balancer.
//!
//! Invariant: within a session, the generation never decreases, and a delta is applied only to the generation that it
//! was computed from. The last endpoints stay in use while there is no session, and also for a service for which the
//! masters send invalid data. Terms are checked by the session (`assignments`).

pub mod ended_instances;

use std::{collections::BTreeMap, sync::Arc};

use imbl::{OrdMap, ordmap::DiffItem};
use skein_common::{
    ServiceId,
    endpoint::{EndpointsUpdate, ServiceEndpoints},
};

use crate::UpdateOutcome;

/// The endpoints, and how current they are. Clones share their memory.
#[derive(Debug, Clone, Default)]
pub struct EndpointTable {
    generation: u64,
    services: OrdMap<ServiceId, Arc<ServiceEndpoints>>,
    /// All endpoints were received in this session, so changes may follow.
    synced: bool,
    /// The labels of this node, as the masters know them.
    labels: BTreeMap<String, String>,
}

impl EndpointTable {
    /// Starts a session. Its first message contains all endpoints, or changes the current ones as generation 0.
    pub const fn begin_session(&mut self) {
        self.synced = false;
        self.generation = 0;
    }

    pub fn apply(&mut self, update: EndpointsUpdate) -> UpdateOutcome {
        if self.synced && update.generation <= self.generation {
            return UpdateOutcome::Known;
        }
        match update.from {
            None => {
                let kept = update.refused.iter().filter_map(|refused| self.service(refused.service));
                self.services = kept.map(|one| (one.service, Arc::clone(one))).collect();
            }
            Some(from) if from != self.generation => {
                return UpdateOutcome::Gap { held: self.generation, from };
            }
            Some(_) => {}
        }
        for service in &update.removals {
            self.services.remove(service);
        }
        if let Some(labels) = update.labels {
            self.labels = labels;
        }
        self.services.extend(update.services.into_iter().map(|each| (each.service, Arc::new(each))));
        self.generation = update.generation;
        self.synced = true;
        UpdateOutcome::Accepted
    }

    #[must_use]
    pub const fn generation(&self) -> u64 {
        self.generation
    }

    /// Whether all endpoints were received in this session.
    #[must_use]
    pub const fn is_synced(&self) -> bool {
        self.synced
    }

    /// The value of one label of this node.
    #[must_use]
    pub fn label(&self, name: &str) -> Option<&str> {
        self.labels.get(name).map(String::as_str)
    }

    #[must_use]
    pub const fn labels(&self) -> &BTreeMap<String, String> {
        &self.labels
    }

    pub fn services(&self) -> impl Iterator<Item = &Arc<ServiceEndpoints>> {
        self.services.values()
    }

    #[must_use]
    pub fn service(&self, id: ServiceId) -> Option<&Arc<ServiceEndpoints>> {
        self.services.get(&id)
    }

    /// The services whose instances differ from those in `before`; `None` = something else differs too. The cost
    /// depends on the number of changes.
    #[must_use]
    pub fn changed_instances(&self, before: &Self) -> Option<Vec<Arc<ServiceEndpoints>>> {
        let changes = before.services.diff(&self.services).map(|change| match change {
            DiffItem::Update { old: (_, old), new: (_, new) } => {
                (without_instances(old) == without_instances(new)).then(|| Arc::clone(new))
            }
            DiffItem::Add(..) | DiffItem::Remove(..) => None,
        });
        (before.synced && self.synced && before.labels == self.labels).then(|| changes.collect())?
    }
}

fn without_instances(service: &ServiceEndpoints) -> ServiceEndpoints {
    let mut service = service.clone();
    service.ports.iter_mut().for_each(|port| port.endpoints.clear());
    service
}

#[cfg(test)]
mod tests {
    use skein_common::{
        InstanceId,
        endpoint::{BalancedPort, Endpoint, RefusedEndpoints},
        service::{BalancePolicy, Protocol},
    };

    use super::*;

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

    fn update(
        generation: u64,
        from: Option<u64>,
        services: &[(u64, &str)],
        removals: &[u64],
    ) -> EndpointsUpdate {
        EndpointsUpdate {
            term: 1,
            generation,
            from,
            services: services.iter().map(|(id, name)| service(*id, name)).collect(),
            refused: Vec::new(),
            removals: removals.iter().copied().map(ServiceId::from_random).collect(),
            labels: None,
        }
    }

    #[test]
    fn changes_of_instances_are_told_apart_from_all_others() {
        let web = |instance, published| {
            let instance = InstanceId::from_random(instance);
            let endpoints =
                vec![Endpoint { instance, host: String::new(), port: 80, weight: 1, place: None }];
            let ports =
                vec![BalancedPort { container_port: 80, protocol: Protocol::Tcp, published, endpoints }];
            ServiceEndpoints { ports, ..service(1, "web") }
        };
        let mut before = EndpointTable::default();
        before.apply(EndpointsUpdate {
            services: vec![web(1, None), service(2, "db")],
            ..update(1, None, &[], &[])
        });
        let next = || update(2, Some(1), &[], &[]);
        for (when, then) in [
            (next(), Some(vec![])),
            (EndpointsUpdate { services: vec![web(2, None)], ..next() }, Some(vec![Arc::new(web(2, None))])),
            (EndpointsUpdate { services: vec![web(2, Some(80))], ..next() }, None),
            (EndpointsUpdate { labels: Some([("zone".to_owned(), "a".to_owned())].into()), ..next() }, None),
            (update(2, Some(1), &[(3, "new")], &[]), None),
            (update(2, Some(1), &[], &[2]), None),
        ] {
            let mut table = before.clone();
            table.apply(when);
            assert_eq!(table.changed_instances(&before), then);
        }
    }

    #[test]
    fn updates_are_applied_in_generation_order() {
        let mut table = EndpointTable::default();
        let gap = |held, from| UpdateOutcome::Gap { held, from };
        for (when, verdict, then) in [
            (update(5, Some(4), &[(1, "a")], &[]), gap(0, 4), ""),
            (update(5, None, &[(1, "a"), (2, "b")], &[]), UpdateOutcome::Accepted, "ab"),
            (update(5, None, &[(1, "x")], &[]), UpdateOutcome::Known, "ab"),
            (update(6, Some(5), &[(3, "c")], &[1]), UpdateOutcome::Accepted, "bc"),
            (update(6, Some(5), &[(3, "x")], &[1]), UpdateOutcome::Known, "bc"),
            (update(9, Some(8), &[(3, "x")], &[]), gap(6, 8), "bc"),
            (update(7, Some(6), &[(2, "B")], &[]), UpdateOutcome::Accepted, "Bc"),
            (update(10, None, &[(4, "d")], &[]), UpdateOutcome::Accepted, "d"),
        ] {
            assert_eq!(table.apply(when), verdict);
            assert_eq!(table.services().map(|service| service.name.as_str()).collect::<String>(), then);
        }
        let nonsense = |id| RefusedEndpoints {
            service: ServiceId::from_random(id),
            name: String::new(),
            reason: String::new(),
        };
        let refused = vec![nonsense(4), nonsense(5)];
        let everything = EndpointsUpdate { refused, ..update(12, None, &[(1, "a")], &[]) };
        assert_eq!(table.apply(everything), UpdateOutcome::Accepted);
        let names: String = table.services().map(|service| service.name.as_str()).collect();
        assert_eq!(names, "ad", "the last good one stays");
        table.begin_session();
        assert_eq!(
            table.apply(update(11, Some(10), &[], &[4])),
            gap(0, 10),
            "another leader counts for itself"
        );
        assert_eq!(table.apply(update(1, None, &[(1, "a")], &[])), UpdateOutcome::Accepted);
        table.begin_session();
        assert_eq!(table.apply(update(1, Some(0), &[(2, "b")], &[])), UpdateOutcome::Accepted);
        assert_eq!((table.services().count(), table.is_synced()), (2, true), "the session was resumed");
    }
}

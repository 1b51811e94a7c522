//! Builds the state that a restricted user sees.
//!
//! Invariant: it starts empty and receives only what is copied here, so a new kind of object is hidden by default.

use std::{collections::BTreeSet, sync::Arc};

use imbl::OrdMap;
use skein_common::{
    access::ReadScope,
    alert::{AlertConfig, LabelSet, matcher},
    metric::MatchOp,
};

use super::without_services;
use crate::{
    ClusterState,
    alerts::AlertingState,
    authorization::stack_of,
    owners::{NameKind, Owner},
};

impl ClusterState {
    /// The part of the state that the scope includes. It is for lookups and display only: permissions and placements
    /// depend on other stacks, so they must be decided on the complete state.
    #[must_use]
    pub fn visible_to(self: Arc<Self>, scope: &ReadScope) -> Arc<Self> {
        if !scope.is_restricted() {
            return self;
        }
        let mut visible = Self {
            cluster_id: self.cluster_id,
            revision: self.revision,
            time: self.time,
            level: self.level,
            settings: self.settings.clone(),
            pressures: self.pressures.clone(),
            last_event: self.last_event,
            events: filtered(&self.events, |_, event| self.shows_event(scope, event)),
            removals: filtered(&self.removals, |stack, _| scope.includes(stack)),
            seals: filtered(&self.seals, |stack, _| scope.includes(stack)),
            removed_images: filtered(&self.removed_images, |(stack, _), _| scope.includes(stack)),
            deployments: filtered(&self.deployments, |stack, _| scope.includes(stack)),
            images: filtered(&self.images, |_, image| scope.includes(&image.spec.stack)),
            pulled_images: filtered(&self.pulled_images, |(stack, _), _| scope.includes(stack)),
            ..Self::default()
        };
        Arc::make_mut(&mut visible.settings).rebalance = None;
        self.nodes().for_each(|node| visible.put_node(without_services(node)));
        visible.copy_services(&self, scope);
        visible.copy_owners(&self, scope);
        visible.copy_named_objects(&self, scope);
        visible.copy_data(&self);
        visible.copy_alerts(&self, scope);
        // Without the totals, a full node would appear to have free capacity.
        visible.index.occupancy.clone_from(&self.index.occupancy);
        Arc::new(visible)
    }

    fn copy_services(&mut self, all: &Self, scope: &ReadScope) {
        let ids = all.services.keys().chain(all.specs.keys().map(|(id, _)| id)).copied();
        let own: BTreeSet<_> =
            ids.filter(|id| all.stack_of_service(*id).is_some_and(|stack| scope.includes(stack))).collect();
        self.specs = filtered(&all.specs, |(id, _), _| own.contains(id));
        self.sizes = filtered(&all.sizes, |id, _| own.contains(id));
        self.demand = filtered(&all.demand, |(id, _), _| own.contains(id));
        self.volumes.copy_replicas(&all.volumes, |id| own.contains(id));
        self.volumes.copy_mirrors(&all.volumes, |stack| scope.includes(stack));
        self.handovers = filtered(&all.handovers, |_, one| own.contains(&one.from) && own.contains(&one.to));
        self.volume_tasks.tasks = filtered(&all.volume_tasks.tasks, |_, task| scope.includes(&task.stack));
        self.volume_tasks.drills = filtered(&all.volume_tasks.drills, |stack, _| scope.includes(stack));
        self.volume_tasks.tags = filtered(&all.volume_tasks.tags, |(stack, _), _| scope.includes(stack));
        own.iter().filter_map(|id| all.service(*id)).for_each(|service| self.put_service(service.clone()));
        own.iter()
            .flat_map(|id| all.instances_of(*id))
            .for_each(|instance| self.put_instance(instance.clone()));
    }

    fn copy_owners(&mut self, all: &Self, scope: &ReadScope) {
        for (name, owner) in &all.retained_owners.0 {
            let stacks: BTreeSet<_> =
                owner.stacks.iter().filter(|stack| scope.includes(stack)).cloned().collect();
            if !stacks.is_empty() {
                self.retained_owners
                    .0
                    .insert(name.clone(), Owner { stacks, retained_since: owner.retained_since });
            }
        }
    }

    fn owns(&self, kind: NameKind, name: &str) -> bool {
        self.retained_owners.exact(kind, name).is_some()
    }

    /// Includes what an operator has shared with the stacks, or has attached to their services.
    fn copy_named_objects(&mut self, all: &Self, scope: &ReadScope) {
        let mounts = self.services().flat_map(|service| &service.spec.container.configs);
        let mounted: BTreeSet<_> = mounts.map(|file| (file.secret, file.config.as_str())).collect();
        let is_own = |kind, name: &str, stack: &str| {
            scope.includes(stack)
                || self.owns(kind, name)
                || mounted.contains(&(kind == NameKind::Secret, name))
        };
        let secrets =
            filtered(&all.access.secrets, |name, one| is_own(NameKind::Secret, name, stack_of(&one.labels)));
        let configs = filtered(&all.configs, |_, one| {
            is_own(NameKind::Config, &one.spec.name, stack_of(&one.spec.labels))
        });
        Arc::make_mut(&mut self.access).secrets = secrets;
        configs.values().for_each(|config| self.put_config(config.clone()));
        self.created_networks = filtered(&all.created_networks, |name, _| {
            self.owns(NameKind::Network, name) || self.network(name).is_some()
        });
        let hosts = self.acme_hosts();
        let records = filtered(&all.acme.hosts, |host, _| hosts.contains(host.as_str()));
        self.acme.hosts = records;
    }

    /// Data outlives its service, as does the owner of the service's backups.
    fn copy_data(&mut self, all: &Self) {
        let is_own = |name: &str| match all.service_by_name(name) {
            Some(service) => self.services.contains_key(&service.id),
            None => self.owns(NameKind::Backup, name),
        };
        self.volumes = self.volumes.clone().with_data_of(&all.volumes, is_own);
    }

    /// Omits receivers, routes and custom rules, which can refer to any stack.
    fn copy_alerts(&mut self, all: &Self, scope: &ReadScope) {
        let is_own = |labels: &LabelSet| match (all.stack_of_alert(labels), labels.get("host")) {
            ("", Some(host)) => self.owns(NameKind::Host, host),
            (stack, _) => scope.includes(stack),
        };
        let alerts = filtered(&all.alerts.alerts, |labels, _| is_own(labels));
        let silences = filtered(&all.alerts.silences, |_, silence| {
            let matchers = silence.matchers.iter().filter_map(|text| matcher(text).ok());
            let exact = matchers.filter(|one| one.op() == MatchOp::Equal);
            is_own(&exact.map(|one| (one.label().to_owned(), one.value().to_owned())).collect())
        });
        let config = all.alerts.config();
        // A custom rule replaces the default rule with its name.
        let disabled =
            config.disabled.iter().chain(config.rules.iter().map(|rule| &rule.name)).cloned().collect();
        let config = Arc::new(AlertConfig { disabled, ..AlertConfig::default() });
        self.alerts = Arc::new(AlertingState { config, alerts, silences, ..AlertingState::default() });
    }
}

fn filtered<K: Ord + Clone, V: Clone>(map: &OrdMap<K, V>, keep: impl Fn(&K, &V) -> bool) -> OrdMap<K, V> {
    map.iter()
        .filter(|(key, value)| keep(key, value))
        .map(|(key, value)| (key.clone(), value.clone()))
        .collect()
}

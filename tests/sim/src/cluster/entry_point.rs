//! Simulates the DNS records of the entry point, and a provider that fails at times.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use skein_common::cluster::EntryPointConfig;
use skein_master_leader::{effect::EntryPointCall, epoch::LeaderEpoch};

use super::SimCluster;
use crate::promise::Promise;

/// Longer than the delay with which a node leaves traffic, which would otherwise hide a missing wait.
const TTL: u64 = 30_000;

#[derive(Debug, Default)]
pub struct SimEntryPoint {
    pub is_wanted: bool,
    records: BTreeSet<String>,
    /// Until when resolvers may cache each address that was removed.
    cached_until: BTreeMap<String, u64>,
    /// Machines that were leaving while no other could take their visitors.
    pub were_last: BTreeSet<usize>,
}

impl SimEntryPoint {
    pub fn config(&self) -> EntryPointConfig {
        let config = || EntryPointConfig {
            provider: Some("dns".to_owned()),
            names: vec!["shop.example".to_owned()],
            ttl: Some(Duration::from_millis(TTL)),
            private: Some(true),
            ..EntryPointConfig::default()
        };
        self.is_wanted.then(config).unwrap_or_default()
    }
}

impl SimCluster {
    pub(super) fn move_entry_point(
        &mut self,
        master: usize,
        epoch: LeaderEpoch,
        call: &EntryPointCall,
    ) -> Result<(), String> {
        if (self.raft.leader, self.raft.epoch) != (Some(master), epoch) {
            return Err("not the leader".to_owned());
        }
        if self.now < self.outages.offline_until || !self.calm && self.dice.percent(15) {
            return Err("the name server does not respond".to_owned());
        }
        let records: BTreeSet<_> = call.nodes.values().flat_map(|node| node.addresses.clone()).collect();
        self.coverage.check(Promise::VisitorsFollowTheNodes);
        if records.is_empty() {
            self.violate(Promise::VisitorsFollowTheNodes, "the entry point is empty".to_owned());
        }
        let (until, model) = (self.calendar() + TTL, &mut self.entry_point);
        model.cached_until.extend(model.records.difference(&records).map(|old| (old.clone(), until)));
        model.records = records;
        Ok(())
    }

    pub(super) fn check_visitors_have_left(&mut self, node: usize) {
        let (now, model, machine) = (self.calendar(), &mut self.entry_point, &self.nodes[node]);
        let is_cached =
            model.cached_until.get(&machine.description.address).is_some_and(|until| now < *until);
        let has_visitors = is_cached || model.records.contains(&machine.description.address);
        if !model.were_last.remove(&node) && has_visitors && self.has_entry_point() {
            let message = format!("{} reboots while visitors still resolve to it", self.nodes[node].name);
            self.violate(Promise::VisitorsFollowTheNodes, message);
        }
    }

    pub(super) fn unconverged_entry_point(&self) -> Option<String> {
        let entries =
            self.nodes.iter().filter(|node| node.destroyed_at.is_none() && node.description.balances);
        let expected: BTreeSet<_> = entries.map(|node| node.description.address.clone()).collect();
        let records = &self.entry_point.records;
        (self.has_entry_point() && *records != expected)
            .then(|| format!("the entry point leads to {records:?} instead of {expected:?}"))
    }

    /// A restore can remove or suspend it.
    fn has_entry_point(&self) -> bool {
        self.raft.state.settings().config.entry_point.provider.is_some()
    }
}

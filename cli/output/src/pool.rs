//! Table rows for pools, their past actions and their simulated actions.

use serde_json::Value;
use skein_common::{Timestamp, pool::HourlyCost};
use skein_proto::v1::{Pool, PoolAction, PoolPhase, SimulatedPool, pool_provider::Provider};

use super::{Column, TableRow, column, json, text, wide};

impl TableRow for Pool {
    const COLUMNS: &'static [Column] = &[
        column("NAME"),
        wide("ID"),
        column("PROVIDER"),
        column("NODES"),
        column("MIN"),
        column("MAX"),
        column("COMING"),
        column("GOING"),
        column("NODE"),
        column("COST"),
        column("HOURLY"),
        column("START"),
        column("AGE"),
        column("MESSAGE"),
    ];

    fn cells(&self, now: Timestamp) -> Vec<String> {
        let spec = self.spec.clone().unwrap_or_default();
        let capacity = self.node_capacity.or(spec.template.unwrap_or_default().capacity).unwrap_or_default();
        let price = self.node_cost.parse().ok();
        let cost = |cost: Option<HourlyCost>| cost.map_or_else(|| "-".to_owned(), |cost| cost.to_string());
        let count = |phases: &[PoolPhase]| {
            self.nodes.iter().filter(|node| phases.contains(&node.phase())).count().to_string()
        };
        let node = format!("{}/{}", text::cores(capacity.cpu_millis), text::bytes(capacity.memory_bytes));
        let start = self.start_time.and_then(|time| time.try_into().ok());
        let message = match (&self.manual, self.trouble.is_empty()) {
            (_, false) => self.trouble.clone(),
            (Some(manual), _) if text::instant(manual.until.as_ref()).is_some_and(|until| until > now) => {
                format!("manually held at {}. {}", manual.nodes, self.note)
            }
            _ => self.note.clone(),
        };
        let kind = spec.provider.and_then(|provider| provider.provider);
        vec![
            spec.name.clone(),
            self.id.clone(),
            provider(kind.as_ref()).to_owned(),
            // A static pool has no records of its nodes.
            if matches!(kind, Some(Provider::Static(_))) {
                "-".to_owned()
            } else {
                count(&[PoolPhase::Joined])
            },
            spec.min.to_string(),
            spec.max.to_string(),
            count(&[PoolPhase::Asked, PoolPhase::Arriving]),
            count(&[PoolPhase::Cordoned, PoolPhase::Draining, PoolPhase::Deleting]),
            node,
            cost(price),
            cost(price.and(self.hourly_cost.parse().ok())),
            start.map(text::duration).unwrap_or_default(),
            text::age(self.created_at.as_ref(), now),
            message,
        ]
    }

    fn name(&self) -> String {
        self.spec.clone().unwrap_or_default().name
    }

    fn json(&self) -> Value {
        json::of_message("Pool", self)
    }
}

const fn provider(provider: Option<&Provider>) -> &'static str {
    match provider {
        Some(Provider::Static(_)) => "static",
        Some(Provider::Exec(_)) => "exec",
        Some(Provider::ExternalGrpc(_)) => "externalgrpc",
        Some(Provider::Hetzner(_)) => "hetzner",
        None => "",
    }
}

impl TableRow for PoolAction {
    const COLUMNS: &'static [Column] = &[column("TIME"), column("WHAT"), column("NODE"), column("WHY")];

    fn cells(&self, _now: Timestamp) -> Vec<String> {
        let at = text::instant(self.at.as_ref()).map(text::rfc3339_seconds).unwrap_or_default();
        vec![at, self.kind.clone(), self.node.clone(), self.reason.clone()]
    }

    fn name(&self) -> String {
        self.node.clone()
    }

    fn json(&self) -> Value {
        json::of_message("PoolAction", self)
    }
}

impl TableRow for SimulatedPool {
    const COLUMNS: &'static [Column] =
        &[column("POOL"), column("NODES"), column("ASKED"), column("IDLE"), column("WHY")];

    fn cells(&self, _now: Timestamp) -> Vec<String> {
        let why = if self.reason.is_empty() { &self.note } else { &self.reason };
        let idle = if self.idle.is_empty() { "-".to_owned() } else { self.idle.join(", ") };
        vec![self.name.clone(), self.nodes.to_string(), self.asked.to_string(), idle, why.clone()]
    }

    fn name(&self) -> String {
        self.name.clone()
    }

    fn json(&self) -> Value {
        json::of_message("SimulatedPool", self)
    }
}

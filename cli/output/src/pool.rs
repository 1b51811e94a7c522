//! Table rows for pools, their past actions and their simulated actions.

use skein_common::{Timestamp, pool::HourlyCost};
use skein_proto::v1::{Pool, PoolAction, PoolPhase, SimulatedPool, pool_provider::Provider};

use super::{Column, TableRow, column, text};

impl TableRow for Pool {
    columns!(|row, now| {
        let spec = row.spec.clone().unwrap_or_default();
        let capacity = row.node_capacity.or(spec.template.unwrap_or_default().capacity).unwrap_or_default();
        let price = row.node_cost.parse().ok();
        let cost = |cost: Option<HourlyCost>| cost.map_or_else(|| "-".to_owned(), |cost| cost.to_string());
        let count = |phases: &[PoolPhase]| {
            row.nodes.iter().filter(|node| phases.contains(&node.phase())).count().to_string()
        };
        let node = format!("{}/{}", text::cores(capacity.cpu_millis), text::bytes(capacity.memory_bytes));
        let start = row.start_time.and_then(|time| time.try_into().ok());
        let message = match (&row.manual, row.trouble.is_empty()) {
            (_, false) => row.trouble.clone(),
            (Some(manual), _) if text::instant(manual.until.as_ref()).is_some_and(|until| until > now) => {
                format!("manually held at {}. {}", manual.nodes, row.note)
            }
            _ => row.note.clone(),
        };
        let kind = spec.provider.and_then(|provider| provider.provider);
        [
            column("NAME", spec.name.clone()),
            wide("ID", row.id.clone()),
            column("PROVIDER", provider(kind.as_ref()).to_owned()),
            // A static pool has no records of its nodes.
            column(
                "NODES",
                if matches!(kind, Some(Provider::Static(_))) {
                    "-".to_owned()
                } else {
                    count(&[PoolPhase::Joined])
                },
            ),
            column("MIN", spec.min.to_string()),
            column("MAX", spec.max.to_string()),
            column("COMING", count(&[PoolPhase::Asked, PoolPhase::Arriving])),
            column("GOING", count(&[PoolPhase::Cordoned, PoolPhase::Draining, PoolPhase::Deleting])),
            column("NODE", node),
            column("COST", cost(price)),
            column("HOURLY", cost(price.and(row.hourly_cost.parse().ok()))),
            column("START", start.map(text::duration).unwrap_or_default()),
            column("AGE", text::age(row.created_at.as_ref(), now)),
            column("MESSAGE", message),
        ]
    });

    name_and_json!(|row| row.spec.clone().unwrap_or_default().name, "Pool");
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

    name_and_json!(|row| row.node.clone(), "PoolAction");
}

impl TableRow for SimulatedPool {
    const COLUMNS: &'static [Column] =
        &[column("POOL"), column("NODES"), column("ASKED"), column("IDLE"), column("WHY")];

    fn cells(&self, _now: Timestamp) -> Vec<String> {
        let why = if self.reason.is_empty() { &self.note } else { &self.reason };
        let idle = if self.idle.is_empty() { "-".to_owned() } else { self.idle.join(", ") };
        vec![self.name.clone(), self.nodes.to_string(), self.asked.to_string(), idle, why.clone()]
    }

    name_and_json!(|row| row.name.clone(), "SimulatedPool");
}

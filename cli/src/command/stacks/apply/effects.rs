//! Reports what an update changes in a service, which an unchanged file does not show after an upgrade.
//!
//! Invariant: it names fields without their values, which may be passwords. `skein plan` shows those.

use serde_json::{Map, Value};
use skein_common::service::{PortPublishing, PortSpec, Protocol, ServiceSpec};
use skein_master_state::workloads::deployments::definition;
use skein_output::{json::with_field_names, text::printable};
use skein_proto::v1::{self, Service};

use crate::{
    app::App,
    difference::{self, Difference},
    images::spec_of,
};

const MAX_FIELDS: usize = 12;

pub fn report(app: &App, before: &Service, after: &Service) {
    let Some((before, after)) = spec_of(before).zip(spec_of(after)) else { return };
    if let Some(summary) = summary(&before, &after) {
        app.terminal.note(&printable(&format!("{}: {summary}", after.name)));
    }
    for closed in closed_ports(&before, &after) {
        app.warn(&format!("{}: {closed}", after.name));
    }
}

/// `None` = it only restarts, or changes its number of replicas, which has its own note.
fn summary(before: &ServiceSpec, after: &ServiceSpec) -> Option<String> {
    let json =
        |spec: &ServiceSpec| with_field_names("ServiceSpec", &v1::ServiceSpec::from(&definition(spec)));
    let mut fields: Vec<_> =
        difference::between(&json(before), &json(after)).into_iter().flat_map(leaves).collect();
    fields.retain(|field| field != "replicated.replicas");
    let more = match fields.len() {
        0 => return None,
        1..=MAX_FIELDS => String::new(),
        count => format!(" and {} more", count - MAX_FIELDS),
    };
    fields.truncate(MAX_FIELDS);
    let effect = if before.can_reuse_instances(after) { "keeps" } else { "replaces" };
    Some(format!("this {effect} its instances, and changes {}{more}", fields.join(", ")))
}

/// The fields in a message that is entirely new or removed. An item of a list stays one field.
fn leaves(Difference { field, from, to }: Difference) -> Vec<String> {
    let inner = match from.xor(to) {
        Some(Value::Object(inner)) if !field.ends_with(']') => inner,
        _ => Map::new(),
    };
    if inner.is_empty() { vec![field] } else { inner.keys().map(|key| format!("{field}.{key}")).collect() }
}

/// The ports that stay published, but no longer on every address. Clients elsewhere lose them.
fn closed_ports(before: &ServiceSpec, after: &ServiceSpec) -> Vec<String> {
    let published = |port: &PortSpec| match port.publish {
        PortPublishing::Ingress { port: number } => Some((port.protocol, number?)),
        PortPublishing::Host { port: number } => Some((port.protocol, number)),
    };
    let was_open = |(protocol, number): &(Protocol, u16)| {
        before.ports.iter().filter_map(published).any(|old| old == (*protocol, *number))
            && before.balance.address_of(*protocol, *number).is_none()
    };
    let describe = |(protocol, number): (Protocol, u16)| {
        let address = after.balance.address_of(protocol, number)?;
        Some(format!("this limits port {number}/{protocol} to {address}; it was open on all addresses"))
    };
    after.ports.iter().filter_map(published).filter(was_open).filter_map(describe).collect()
}

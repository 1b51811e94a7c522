//! Conversions of placement policies. Users write them, so every violation is reported, by field path.

use std::{fmt::Display, str::FromStr};

use skein_common::{
    Violations,
    placement::{
        Affinity, AffinityKind, DEFAULT_PRIORITY, DeviceShare, GenericRequest, GenericResource,
        PlacementPolicy, PlacementStrategy, ProjectHome, TopologyKey, TopologySpread, WHOLE_MILLIS,
    },
};

use crate::{
    convert::{
        field_reader::{FieldReader, read},
        mirrored::WireEnum,
        non_empty,
    },
    v1,
};

mirror_enum!(PlacementStrategy <=> v1::Strategy { Spread, Binpack, Balanced });
mirror_enum!(AffinityKind <=> v1::AffinityDirection { Near, Away });
mirror!(ProjectHome <=> v1::ProjectHome { stack, node_id, node, directory });
mirror_checked!(DeviceShare <=> v1::DeviceShare { name, device, millis } in "devices.");

/// A value that is too large becomes the maximum, which `check` rejects.
fn saturating_narrow<T: TryFrom<u32>>(number: u32, largest: T) -> T {
    T::try_from(number).unwrap_or(largest)
}

pub(super) fn policy(found: &mut Violations, wire: v1::PlacementPolicy) -> PlacementPolicy {
    let strategy = FieldReader { found }.variant("spec.placement.strategy", wire.strategy);
    let spread = wire.spread.into_iter().enumerate();
    let affinities = wire.affinities.into_iter().enumerate();
    PlacementPolicy {
        constraints: texts(found, "constraints", &wire.constraints),
        priority: wire.priority.map_or(DEFAULT_PRIORITY, |priority| saturating_narrow(priority, u8::MAX)),
        strategy,
        max_replicas_per_node: wire.max_replicas_per_node,
        spread: spread.filter_map(|(position, wire)| topology_spread(found, position, &wire)).collect(),
        preferences: texts(found, "preferences", &wire.preferences),
        affinities: affinities.filter_map(|(position, wire)| affinity(found, position, wire)).collect(),
        generic: wire.generic.into_iter().map(GenericRequest::from).collect(),
        tolerations: wire.tolerations,
        home: wire.home.map(|home| Box::new(home.into())),
    }
}

fn texts<T: FromStr<Err: Display>>(found: &mut Violations, name: &str, texts: &[String]) -> Vec<T> {
    let texts = texts.iter().enumerate();
    texts
        .filter_map(|(position, text)| read(found, &format!("spec.placement.{name}[{position}]"), text))
        .collect()
}

fn topology_spread(
    found: &mut Violations,
    position: usize,
    wire: &v1::TopologySpread,
) -> Option<TopologySpread> {
    let key = read(found, &format!("spec.placement.spread[{position}].key"), &wire.key)?;
    Some(TopologySpread { key, max_skew: wire.max_skew.unwrap_or(1), min_domains: wire.min_domains })
}

fn affinity(found: &mut Violations, position: usize, wire: v1::Affinity) -> Option<Affinity> {
    let field = |name: &str| format!("spec.placement.affinities[{position}].{name}");
    let direction = AffinityKind::from_number(wire.direction).ok().flatten();
    if direction.is_none() {
        found.add(field("direction"), "is required: near or away");
    }
    let key = match wire.key.as_str() {
        "" => Some(TopologyKey::Node),
        text => read(found, &field("key"), text),
    };
    Some(Affinity {
        service: wire.service,
        key: key?,
        direction: direction?,
        weight: wire.weight.map(|weight| saturating_narrow(weight, u8::MAX)),
    })
}

impl From<v1::GenericRequest> for GenericRequest {
    fn from(wire: v1::GenericRequest) -> Self {
        Self {
            name: wire.name,
            count: saturating_narrow(wire.count.unwrap_or(1), 0),
            millis: saturating_narrow(wire.millis.unwrap_or(WHOLE_MILLIS.into()), u16::MAX),
            models: wire.models,
        }
    }
}

outgoing! {
    PlacementPolicy => v1::PlacementPolicy { max_replicas_per_node, tolerations }
    to_wire(policy) {
        constraints: policy.constraints.iter().map(ToString::to_string).collect(),
        priority: Some(policy.priority.into()),
        strategy: policy.strategy.map_or(0, WireEnum::number),
        spread: policy.spread.iter().map(v1::TopologySpread::from).collect(),
        preferences: policy.preferences.iter().map(ToString::to_string).collect(),
        affinities: policy.affinities.iter().map(v1::Affinity::from).collect(),
        generic: policy.generic.iter().map(v1::GenericRequest::from).collect(),
        home: policy.home.as_deref().map(Into::into),
    }
}

impl From<&TopologySpread> for v1::TopologySpread {
    fn from(spread: &TopologySpread) -> Self {
        Self { key: spread.key.to_string(), max_skew: Some(spread.max_skew), min_domains: spread.min_domains }
    }
}

outgoing! {
    Affinity => v1::Affinity { service, direction, weight }
    to_wire(affinity) { key: affinity.key.to_string() }
}

outgoing! {
    GenericRequest => v1::GenericRequest { name, models }
    to_wire(request) { count: Some(request.count.into()), millis: Some(request.millis.into()) }
}

mirror_checked! {
    GenericResource <=> v1::GenericResource { model, count } in "description.generic."
    to_wire(resource) { name: resource.name.clone() }
    from_wire(wire) { name: non_empty("description.generic.name", wire.name)? }
}

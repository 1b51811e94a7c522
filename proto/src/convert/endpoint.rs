//! Conversions of the endpoints that the leader sends to a node's balancer.

use skein_common::{
    ServiceId, Violations,
    endpoint::{BalancedPort, Endpoint, EndpointPlace, EndpointsUpdate, RefusedEndpoints, ServiceEndpoints},
};

use super::{
    InvalidMessage,
    field_reader::FieldReader,
    parse,
    service::{balance::balance_policy, route::routes},
};
use crate::v1;

outgoing! {
    EndpointsUpdate => v1::EndpointsUpdate { term, generation, from as from_generation }
    to_wire(update) {
        services: update.services.iter().map(v1::ServiceEndpoints::from).collect(),
        removals: update.removals.iter().map(ServiceId::to_string).collect(),
        labels: update.labels.as_ref().map(|labels| v1::NodeLabels {
            labels: labels.iter().map(|(label, value)| (label.clone(), value.clone())).collect(),
        }),
    }
}

impl From<v1::EndpointsUpdate> for EndpointsUpdate {
    /// Never fails, so that one service in the format of a newer master does not block the others. Services without a
    /// readable id are ignored, because this node cannot know them.
    fn from(wire: v1::EndpointsUpdate) -> Self {
        let (mut services, mut refused) = (Vec::with_capacity(wire.services.len()), Vec::new());
        for service in wire.services {
            let (text, name) = (service.service_id.clone(), service.service_name.clone());
            match ServiceEndpoints::try_from(service) {
                Ok(service) => services.push(service),
                Err(error) => refused.extend(text.parse().ok().map(|service| RefusedEndpoints {
                    service,
                    name,
                    reason: error.to_string(),
                })),
            }
        }
        Self {
            term: wire.term,
            generation: wire.generation,
            from: wire.from_generation,
            services,
            refused,
            removals: wire.removals.iter().filter_map(|text| text.parse().ok()).collect(),
            labels: wire.labels.map(|wire| wire.labels.into_iter().collect()),
        }
    }
}

outgoing! {
    ServiceEndpoints => v1::ServiceEndpoints {
        name as service_name, stack, aliases, route_keys_on_disk, port_claim, ports,
    }
    to_wire(service) {
        service_id: service.service.to_string(),
        virtual_address: service.address.map(|address| address.to_string()).unwrap_or_default(),
        policy: Some((&service.policy).into()),
        routes: service.routes.iter().map(v1::Route::from).collect(),
        all_routes: Vec::new(),
    }
}

impl TryFrom<v1::ServiceEndpoints> for ServiceEndpoints {
    type Error = InvalidMessage;

    fn try_from(wire: v1::ServiceEndpoints) -> Result<Self, InvalidMessage> {
        let mut found = Violations::default();
        let policy = balance_policy(&mut FieldReader { found: &mut found }, wire.policy.unwrap_or_default());
        let listed = if wire.all_routes.is_empty() { wire.routes } else { wire.all_routes };
        let routes = routes(&mut FieldReader { found: &mut found }, "routes", listed);
        let (policy, routes) =
            found.into_result((policy, routes)).map_err(|found| InvalidMessage::invalid("policy", found))?;
        let address = Some(&wire.virtual_address).filter(|text| !text.is_empty());
        Ok(incoming!(wire => ServiceEndpoints { stack, aliases, route_keys_on_disk, port_claim } with {
            service: parse("service_id", &wire.service_id)?,
            name: wire.service_name,
            address: address.map(|text| parse("virtual_address", text)).transpose()?,
            ports: wire.ports.into_iter().map(BalancedPort::try_from).collect::<Result<_, _>>()?,
            policy,
            routes,
        }))
    }
}

mirror_checked!(BalancedPort <=> v1::BalancedPort {
    container_port, protocol, published as published_port, endpoints,
});

mirror_checked! {
    Endpoint <=> v1::BalancedEndpoint { instance as instance_id, host, port, weight }
    to_wire(endpoint) {
        node_id: endpoint.place.as_ref().map(|place| place.node.to_string()).unwrap_or_default(),
        zone: endpoint.place.as_ref().map(|place| place.zone.clone()).unwrap_or_default(),
    }
    from_wire(wire) {
        place: match wire.node_id.as_str() {
            "" => None,
            node => Some(EndpointPlace { node: parse("node_id", node)?, zone: wire.zone }),
        },
    }
}

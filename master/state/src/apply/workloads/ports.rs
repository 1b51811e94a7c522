//! Rejects a service whose published ports another service has.

use skein_common::{
    ServiceId,
    service::{PortPublishing, Protocol, ServiceSpec},
};

use crate::{
    apply::precondition,
    command::{Precondition, Rejection},
    replay_rules::ReplayRule,
    state::{ClusterState, Service},
};

/// Rejects the start of a stopped service whose port another has taken.
pub(in crate::apply) fn check_start(state: &ClusterState, service: &Service) -> Result<(), Rejection> {
    if !(service.is_stopped() && state.follows(ReplayRule::ReleasedPorts)) {
        return Ok(());
    }
    check_ports(state, service.id, &service.spec).map_err(|why| {
        precondition(Precondition::PortTaken, format!("service {} cannot start: {why}", service.spec.name))
    })
}

pub(super) fn check_ports(state: &ClusterState, id: ServiceId, spec: &ServiceSpec) -> Result<(), Rejection> {
    let named = |id: ServiceId| state.services.get(&id).map(|service| service.spec.name.clone());
    for (position, port) in spec.ports.iter().enumerate() {
        let PortPublishing::Ingress { port: Some(number) } = port.publish else { continue };
        let sharer = state.sharing(number).map(|(owner, _)| owner).find(|owner| *owner != id);
        if let Some(name) = sharer.filter(|_| port.protocol == Protocol::Tcp).and_then(named) {
            return Precondition::PortTaken.reject(format!(
                "spec.ports[{position}].published_port: {number}/tcp is shared by routes, of service {name} among others"
            ));
        }
        let owner = state.ingress_owner(port.protocol, number).filter(|owner| *owner != id);
        if let Some(owner) = owner.and_then(|owner| state.services.get(&owner)) {
            let may_be_renamed = owner.spec.stack() == spec.stack()
                && !spec.stack().is_empty()
                && owner.owner.is_none()
                && state.service_by_name(&spec.name).is_none();
            return Precondition::PortTaken.reject(format!(
                "spec.ports[{position}].published_port: {number}/{} is published by service {}{}",
                port.protocol,
                owner.spec.name,
                if may_be_renamed {
                    "; if that was renamed, add --prune or --remove-orphans"
                } else if state.follows(ReplayRule::ReleasedPorts) && !owner.spec.stack().is_empty() {
                    "; stop that first, or use another port"
                } else {
                    ""
                }
            ));
        }
    }
    Ok(())
}

//! Rejects a change that makes a network internal while services of other stacks would keep their outside access.
//!
//! A service that joins an external network takes the setting over only when it is deployed.

use skein_common::service::ServiceSpec;
use skein_master_state::{ClusterState, CommandKind, Rejection, command::Precondition};

/// # Errors
/// The network would be listed as internal, although that is not true for one of its services.
pub fn check(state: &ClusterState, kind: &CommandKind) -> Result<(), Rejection> {
    let specs = match kind {
        CommandKind::CreateService { spec, .. } | CommandKind::UpdateService { spec, .. } => {
            std::slice::from_ref(spec)
        }
        CommandKind::DeployStack(deploy) if !deploy.is_rollback() => &deploy.services[..],
        _ => return Ok(()),
    };
    for spec in specs {
        for defined in spec.networking.networks.iter().filter(|one| one.internal && !one.external) {
            let name = &defined.name;
            // Avoids reading all services for a network that the service already has.
            let known = state.service_by_name(&spec.name);
            if known.is_some_and(|known| known.spec.networking.networks.contains(defined)) {
                continue;
            }
            let Some(network) = state.network(name).filter(|one| !(one.internal || one.created)) else {
                continue;
            };
            let stays_open = |other: &ServiceSpec| {
                let networks = &other.networking.networks;
                other.stack() != spec.stack()
                    && !networks.is_empty()
                    && networks.iter().all(|one| if one.name == *name { one.external } else { one.internal })
            };
            if let Some(other) = network.services.iter().find(|one| !one.deleting && stays_open(&one.spec)) {
                let message = format!(
                    "network {name} cannot become internal, because service {} would still reach the outside: \
                     remove that service from the network, and add it again afterward",
                    other.spec.name
                );
                return Err(Rejection::FailedPrecondition { message, precondition: Precondition::InUse });
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use skein_common::{
        ServiceId,
        service::{NetworkAttachment, STACK_LABEL},
    };

    use super::*;
    use crate::testing::{Cluster, spec};

    fn member(stack: &str, internal: bool, external: bool) -> ServiceSpec {
        let mut spec = spec(stack);
        spec.labels.insert(STACK_LABEL.to_owned(), stack.to_owned());
        spec.networking.networks =
            vec![NetworkAttachment { name: "shared".to_owned(), aliases: Vec::new(), internal, external }];
        spec
    }

    #[test]
    fn a_network_that_another_stack_has_joined_cannot_become_internal() {
        let mut cluster = Cluster::routed(1);
        let close = CommandKind::CreateService {
            id: ServiceId::from_random(1),
            spec: Arc::new(member("shop", true, false)),
        };
        cluster.create(member("shop", false, false));
        assert_eq!(check(&cluster.state, &close), Ok(()));
        cluster.create(member("blog", false, true));
        assert!(check(&cluster.state, &close).is_err());
    }
}

//! Warns where a service cannot see the addresses of its clients.

use skein_common::service::ServiceSpec;
use skein_master_state::ClusterState;

/// Warns if the spec asks for the addresses of clients in vain. `skein doctor` covers the default.
#[must_use]
pub fn address_warnings(state: &ClusterState, spec: &ServiceSpec) -> Vec<String> {
    let service = state.service_by_name(&spec.name).filter(|_| spec.balance.keep_client_address.is_some());
    let cause = service.and_then(|one| one.client_address_warning());
    Vec::from_iter(
        cause.map(|cause| format!("spec.balance.keep_client_address: has no effect, because {cause}")),
    )
}

#[cfg(test)]
mod tests {
    use skein_common::service::PortPublishing;

    use super::*;
    use crate::testing::{Cluster, publishing, spec};

    #[test]
    fn a_service_or_node_that_cannot_keep_client_addresses_says_so() {
        use crate::node_conditions::{NodeChecks, conditions};
        let mut mail = publishing(spec("mail"), 25, PortPublishing::Ingress { port: Some(25) });
        mail.balance.keep_client_address = Some(true);
        for (mut cluster, is_routed) in [(Cluster::new(1), false), (Cluster::routed(1), true)] {
            cluster.create(mail.clone());
            assert_eq!(address_warnings(&cluster.state, &mail).is_empty(), is_routed);
            let checks = NodeChecks { client_address_error: "no zones".to_owned(), ..NodeChecks::default() };
            let checks = [(cluster.state.nodes().next().unwrap().id, checks)].into();
            let found = conditions(&cluster.state, &Default::default(), &checks);
            assert_eq!(found.iter().any(|one| one.message.ends_with("no zones")), is_routed);
        }
    }
}

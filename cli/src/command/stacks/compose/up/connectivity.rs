//! Warns of connections that work with Docker Compose, but not in a cluster with host ports, and of nodes without
//! a working Docker.

use skein_common::{cluster::NetworkMode, service::ServiceSpec};
use skein_compose::Stack;
use skein_output::text::printable;
use skein_proto::v1::Service;

use super::super::deploy::find;
use crate::app::App;

/// Warns only when a service is added. The deployment does not depend on this, so a failed call is ignored.
pub async fn warn(app: &App, stack: &Stack, known: &[Service]) {
    let added = stack.services.iter().filter(|one| find(known, &one.spec.name).is_none()).count();
    if added == 0 {
        return;
    }
    let conditions = app.api.node_conditions().await.unwrap_or_default().conditions;
    if let Some(fault) = conditions.iter().find(|one| one.r#type == "EngineUnresponsive") {
        let cause = printable(&fault.message);
        app.terminal.note(&format!("warning: a node cannot start containers: {cause}\nnext: skein doctor"));
    }
    if added + known.len() < 2
        || !app.api.network_mode().await.is_ok_and(|mode| mode == NetworkMode::HostPorts)
    {
        return;
    }
    let unprivileged = conditions.iter().filter(|one| one.r#type == "Unprivileged").count();
    let nodes = app.api.nodes().await.map_or(0, |nodes| nodes.len());
    let has_aliases = stack.services.iter().any(|one| has_own_aliases(&one.spec));
    for warning in warnings(nodes, unprivileged, has_aliases) {
        app.terminal.note(&warning);
    }
}

/// A container's name and hostname are also aliases, but Docker resolves those.
fn has_own_aliases(spec: &ServiceSpec) -> bool {
    spec.aliases.iter().any(|alias| *alias != spec.container_name(1) && *alias != spec.container.hostname)
}

/// On a node whose agent lacks root, containers connect directly, so they reach every port.
fn warnings(nodes: usize, unprivileged: usize, has_aliases: bool) -> Vec<String> {
    let mut warnings = Vec::new();
    if unprivileged > 0 && (nodes > 1 || has_aliases) {
        warnings.push(
            "warning: an agent runs without root, so its containers cannot resolve network aliases, links, or the \
             names of services on other nodes\nnext: if you use them, run the agents as root"
                .to_owned(),
        );
    }
    // A file does not show on which ports its services call each other.
    if unprivileged < nodes {
        warnings.push(
            "warning: this cluster uses host ports, so services reach each other only on declared ports\nnext: list \
             any others under expose, or use routed networks (docs/operate/network-switch.md)"
                .to_owned(),
        );
    }
    warnings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_limits_that_can_affect_the_project_are_reported() {
        assert!(warnings(1, 1, false).is_empty());
        assert!(warnings(1, 0, false)[0].contains("only on declared ports"));
        assert_eq!(warnings(1, 0, true).len(), 1);
        assert!(warnings(1, 1, true)[0].contains("without root"));
        assert_eq!(warnings(2, 1, false).len(), 2);
    }
}

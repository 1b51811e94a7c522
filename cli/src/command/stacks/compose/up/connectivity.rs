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
    let portless = stack.services.iter().filter(|one| one.spec.ports.is_empty() && !one.spec.mode.is_job());
    let portless: Vec<_> = portless.map(|one| one.key.as_str()).collect();
    for warning in warnings(nodes, unprivileged, has_aliases, &portless) {
        app.terminal.note(&warning);
    }
}

/// A container's name and hostname are also aliases, but Docker resolves those.
fn has_own_aliases(spec: &ServiceSpec) -> bool {
    spec.aliases.iter().any(|alias| *alias != spec.container_name(1) && *alias != spec.container.hostname)
}

/// On a node whose agent lacks root, containers connect directly, so they reach every port.
fn warnings(nodes: usize, unprivileged: usize, has_aliases: bool, portless: &[&str]) -> Vec<String> {
    let mut warnings = Vec::new();
    if unprivileged > 0 && (nodes > 1 || has_aliases) {
        warnings.push(
            "warning: an agent runs without root, so its containers cannot resolve network aliases, links, or the \
             names of services on other nodes\nnext: if you use them, run the agents as root"
                .to_owned(),
        );
    }
    if unprivileged < nodes && !portless.is_empty() {
        warnings.push(format!(
            "warning: this cluster uses host ports, so other services reach {} only on ports that the image \
             declares\nnext: list any other ports under expose, or use routed networks (docs/operate/network-switch.md)",
            printable(&portless.join(", "))
        ));
    }
    warnings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_limits_that_can_affect_the_project_are_reported() {
        assert!(warnings(1, 0, true, &[]).is_empty());
        assert!(warnings(1, 1, false, &["api"]).is_empty());
        assert!(warnings(1, 0, false, &["api"])[0].contains("reach api only"));
        assert!(warnings(1, 1, true, &[])[0].contains("without root"));
        assert_eq!(warnings(2, 1, false, &["api"]).len(), 2);
    }
}

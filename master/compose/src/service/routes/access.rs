//! Connects routes to their authentication services, and warns about ports and routes that lead around a restriction.

use skein_common::service::{PortPublishing, Protocol, Route, RouteAuth, ServiceSpec};

use crate::{StackService, diagnostic::DiagnosticReport};

/// Gives each authentication service of the same stack its full name, and declares its port.
pub(crate) fn resolve(services: &mut [StackService], report: &mut DiagnosticReport) {
    let names: Vec<_> = services.iter().map(|one| [one.key.clone(), one.spec.name.clone()]).collect();
    let mut ports = Vec::new();
    for StackService { spec, origins, .. } in services.iter_mut() {
        for position in 0..spec.routes.len() {
            let mut warnings: Vec<_> = way_around(spec, &spec.routes[position]).into_iter().collect();
            if let Some(RouteAuth::Forward(forward)) = &mut spec.routes[position].rules.auth {
                if let Some(found) = names.iter().position(|names| names.contains(&forward.service)) {
                    forward.service.clone_from(&names[found][1]);
                    ports.push((found, forward.port));
                } else if !forward.service.contains('_') {
                    let name = &forward.service;
                    warnings.push(format!("auth.forward: {name} is not a service in this file; refer to a service of another stack as STACK_SERVICE"));
                }
            }
            let Some(origin) = origins.find(&format!("spec.routes[{position}]")) else { continue };
            for warning in warnings {
                report.warn(origin.at, &origin.path, warning);
            }
        }
    }
    for (service, port) in ports {
        super::declare_port(&mut services[service].spec, port);
    }
}

fn way_around(spec: &ServiceSpec, protected: &Route) -> Option<String> {
    let port = Some(protected.port).filter(|_| protected.rules.restricts_access())?;
    let mut declared =
        spec.ports.iter().filter(|one| (one.container_port, one.protocol) == (port, Protocol::Tcp));
    if declared.any(|one| one.publish != PortPublishing::Ingress { port: None }) {
        return Some(format!(
            "container port {port} is also published, where auth and allow_from do not apply: remove it from ports"
        ));
    }
    let path = if protected.rules.strip_path { "/" } else { &protected.path };
    let is_below = |path: &str, route: &Route| {
        format!("{path}/").starts_with(&format!("{}/", route.path.trim_end_matches('/')))
    };
    let is_open = |route: &&Route| {
        route.port == port && !route.rules.restricts_access() && route.rules.redirect_to.is_none()
    };
    // A restriction on a whole host is meant for that host only.
    let is_related = |route: &&Route| protected.path != "/" || route.shares_host_with(protected);
    spec.routes.iter().filter(is_open).filter(is_related).find_map(|open| {
        let request = format!("{}{path}", if open.rules.strip_path { open.path.trim_end_matches('/') } else { "" });
        let wins = |other: &Route| {
            let is_closer = if other.host == open.host { other.path.len() > open.path.len() } else { protected.path == "/" && other.host == protected.host && open.covers_host_of(other) };
            other.listen == open.listen && is_closer && is_below(&request, other)
        };
        (is_below(&request, open) && !spec.routes.iter().any(wins)).then(|| {
            let (host, listen) = (&open.host, open.listen);
            format!("{host}{request} on port {listen} reaches the same path of the service without auth or allow_from: add a route with these rules for it")
        })
    })
}

//! Conversions of routes. Users write them, so every violation is reported.

use skein_common::{
    config::ConfigRef,
    service::{HTTP_PORT, HTTPS_PORT, Route, RouteAcme, RouteTls},
};

use super::{FieldReader, route_rules::rules};
use crate::v1;

pub(crate) fn routes(reader: &mut FieldReader<'_>, field: &str, wire: Vec<v1::Route>) -> Vec<Route> {
    wire.into_iter()
        .enumerate()
        .map(|(position, wire)| route(reader, &format!("{field}[{position}]"), wire))
        .collect()
}

fn route(reader: &mut FieldReader<'_>, field: &str, wire: v1::Route) -> Route {
    let tls = wire.tls.map(|wire| RouteTls {
        certificate: wire.certificate.map(ConfigRef::from).unwrap_or_else(|| ConfigRef::named("")),
        acme: wire.acme.map(|acme| RouteAcme { thumbprint: acme.thumbprint }),
        key: wire.key.map(ConfigRef::from),
        redirect_from: Some(reader.port(&format!("{field}.tls.redirect_from"), wire.redirect_from))
            .filter(|port| *port > 0),
    });
    let rules = wire.rules.map(|wire| rules(reader, &format!("{field}.rules"), wire)).unwrap_or_default();
    let listen = match wire.listen {
        0 if tls.is_some() || rules.tls_passthrough => HTTPS_PORT,
        0 => HTTP_PORT,
        number => reader.port(&format!("{field}.listen"), number),
    };
    Route {
        host: wire.host,
        path: if wire.path.is_empty() { "/".to_owned() } else { wire.path },
        port: reader.port(&format!("{field}.port"), wire.port),
        listen,
        tls,
        request_timeout: reader.duration(&format!("{field}.request_timeout"), wire.request_timeout),
        rules,
    }
}

outgoing! {
    Route => v1::Route { host, path, port, listen, request_timeout }
    to_wire(route) {
        tls: route.tls.as_ref().map(|tls| v1::RouteTls {
            certificate: (tls.certificate != ConfigRef::named("")).then(|| (&tls.certificate).into()),
            acme: tls.acme.as_ref().map(|acme| v1::RouteAcme { thumbprint: acme.thumbprint.clone() }),
            key: tls.key.as_ref().map(v1::ConfigRef::from),
            redirect_from: tls.redirect_from.unwrap_or(0).into(),
        }),
        rules: (!route.rules.is_empty()).then(|| (&route.rules).into()),
    }
}

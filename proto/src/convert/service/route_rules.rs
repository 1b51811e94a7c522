//! Conversions of the rules of a route.

use std::time::Duration;

use skein_common::{
    network::cidr::Cidr,
    service::{ForwardAuth, RouteAuth, RouteRateLimit, RouteRules},
};

use super::FieldReader;
use crate::v1::{self, route_rules::Auth};

pub(super) fn rules(reader: &mut FieldReader<'_>, field: &str, wire: v1::RouteRules) -> RouteRules {
    incoming!(wire => RouteRules {
        tls_passthrough, redirect_to, strip_path, request_headers, response_headers, compress,
    } with {
        allow_from: reader.ranges(&format!("{field}.allow_from"), &wire.allow_from),
        rate_limit: wire.rate_limit.map(|wire| RouteRateLimit {
            requests: wire.requests,
            per: reader
                .duration(&format!("{field}.rate_limit.per"), wire.per)
                .unwrap_or(Duration::from_secs(1)),
            burst: if wire.burst == 0 { wire.requests } else { wire.burst },
        }),
        auth: wire.auth.map(|auth| match auth {
            Auth::BasicAuth(users) => RouteAuth::Basic(users.into()),
            Auth::ForwardAuth(wire) => RouteAuth::Forward(ForwardAuth {
                service: wire.service,
                port: reader.port(&format!("{field}.forward_auth.port"), wire.port),
                path: if wire.path.is_empty() { "/".to_owned() } else { wire.path },
                copy: wire.copy_headers,
            }),
        }),
    })
}

outgoing!(RouteRateLimit => v1::RouteRateLimit { requests, per, burst });
outgoing!(ForwardAuth => v1::ForwardAuth { service, port, path, copy as copy_headers });

outgoing! {
    RouteRules => v1::RouteRules {
        tls_passthrough, redirect_to, strip_path, request_headers, response_headers, compress,
    }
    to_wire(rules) {
        allow_from: rules.allow_from.iter().map(Cidr::to_string).collect(),
        rate_limit: rules.rate_limit.map(Into::into),
        auth: rules.auth.as_ref().map(|auth| match auth {
            RouteAuth::Basic(users) => Auth::BasicAuth(users.into()),
            RouteAuth::Forward(forward) => Auth::ForwardAuth(forward.into()),
        }),
    }
}

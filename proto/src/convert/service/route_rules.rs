//! Conversions of the rules of a route.

use std::time::Duration;

use skein_common::{
    network::cidr::Cidr,
    service::{ForwardAuth, RouteAuth, RouteRateLimit, RouteRules},
};

use super::FieldReader;
use crate::{
    convert::duration_to_wire,
    v1::{self, route_rules::Auth},
};

pub(super) fn rules(reader: &mut FieldReader<'_>, field: &str, wire: v1::RouteRules) -> RouteRules {
    let ranges = wire.allow_from.iter().enumerate().filter_map(|(position, text)| {
        let field = format!("{field}.allow_from[{position}]");
        text.parse::<Cidr>().map_err(|error| reader.found.add(field, format!("{text:?}: {error}"))).ok()
    });
    RouteRules {
        allow_from: ranges.collect(),
        rate_limit: wire.rate_limit.map(|wire| RouteRateLimit {
            requests: wire.requests,
            per: reader
                .duration(&format!("{field}.rate_limit.per"), wire.per)
                .unwrap_or(Duration::from_secs(1)),
            burst: if wire.burst == 0 { wire.requests } else { wire.burst },
        }),
        tls_passthrough: wire.tls_passthrough,
        redirect_to: Some(wire.redirect_to).filter(|url| !url.is_empty()),
        auth: wire.auth.map(|auth| match auth {
            Auth::BasicAuth(users) => RouteAuth::Basic(users.into()),
            Auth::ForwardAuth(wire) => RouteAuth::Forward(ForwardAuth {
                service: wire.service,
                port: reader.port(&format!("{field}.forward_auth.port"), wire.port),
                path: if wire.path.is_empty() { "/".to_owned() } else { wire.path },
                copy: wire.copy_headers,
            }),
        }),
        strip_path: wire.strip_path,
        request_headers: wire.request_headers.into_iter().collect(),
        response_headers: wire.response_headers.into_iter().collect(),
        compress: wire.compress,
    }
}

impl From<&RouteRules> for v1::RouteRules {
    fn from(rules: &RouteRules) -> Self {
        Self {
            allow_from: rules.allow_from.iter().map(Cidr::to_string).collect(),
            rate_limit: rules.rate_limit.map(|RouteRateLimit { requests, per, burst }| v1::RouteRateLimit {
                requests,
                per: Some(duration_to_wire(per)),
                burst,
            }),
            tls_passthrough: rules.tls_passthrough,
            redirect_to: rules.redirect_to.clone().unwrap_or_default(),
            auth: rules.auth.as_ref().map(|auth| match auth {
                RouteAuth::Basic(users) => Auth::BasicAuth(users.into()),
                RouteAuth::Forward(forward) => Auth::ForwardAuth(v1::ForwardAuth {
                    service: forward.service.clone(),
                    port: forward.port.into(),
                    path: forward.path.clone(),
                    copy_headers: forward.copy.clone(),
                }),
            }),
            strip_path: rules.strip_path,
            request_headers: rules.request_headers.clone().into_iter().collect(),
            response_headers: rules.response_headers.clone().into_iter().collect(),
            compress: rules.compress,
        }
    }
}

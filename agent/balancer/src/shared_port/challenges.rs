//! Responds to ACME HTTP-01 challenges.
//!
//! Invariant: a response is the token and the account's thumbprint, so any node can give it without knowing the order.
//! It is useless to anyone without the account's key.

use std::{collections::BTreeMap, sync::Arc};

use hyper::{
    Response,
    header::{CONTENT_TYPE, HeaderValue},
};
use skein_agent_core::routes::RouteTable;
use skein_common::{
    endpoint::ServiceEndpoints,
    network::acme::challenge_token,
    service::{HTTP_PORT, Protocol},
};

use crate::response_body::ResponseBody;

/// The thumbprint for each host whose certificate is validated with HTTP-01.
pub(crate) type Thumbprints<'a> = BTreeMap<&'a str, &'a str>;

#[derive(Debug, Default)]
pub(crate) struct Challenges(RouteTable<String>);

impl Challenges {
    pub(crate) fn new(thumbprints: &Thumbprints<'_>) -> Self {
        let mut hosts = RouteTable::default();
        thumbprints.iter().for_each(|(host, thumbprint)| hosts.insert(host, "/", (*thumbprint).to_owned()));
        Self(hosts)
    }

    pub(crate) fn respond(&self, host: &str, path: &str) -> Option<Response<ResponseBody>> {
        let (token, thumbprint) = (challenge_token(path)?, self.0.find_host(host)?);
        let mut response = Response::new(ResponseBody::line(format!("{token}.{thumbprint}")));
        response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/octet-stream"));
        Some(response)
    }
}

/// Also returns whether port 80 must be opened for a host that has no redirect. A service that publishes it keeps it.
pub(crate) fn thumbprints(services: &[Arc<ServiceEndpoints>]) -> (Thumbprints<'_>, bool) {
    let (mut thumbprints, mut needs_port) = (Thumbprints::new(), false);
    for route in services.iter().flat_map(|service| &service.routes) {
        if let Some(tls) = &route.tls
            && let Some(acme) = tls.acme.as_ref().filter(|acme| !acme.thumbprint.is_empty())
        {
            thumbprints.insert(&route.host, &acme.thumbprint);
            needs_port |= tls.redirect_from.is_none();
        }
    }
    let mut ports = services.iter().flat_map(|service| &service.ports);
    (
        thumbprints,
        needs_port && !ports.any(|port| (port.published, port.protocol) == (Some(HTTP_PORT), Protocol::Tcp)),
    )
}

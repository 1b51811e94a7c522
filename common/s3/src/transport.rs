//! Configures the connections to an S3 server: the trusted CAs and the proxy.
//!
//! The proxy variables mean what they do for Docker and restic. ureq's own lookup is not used, because it ignores the
//! server's scheme and does not support networks in `NO_PROXY`.

use std::{net::IpAddr, sync::Arc};

use ipnet::IpNet;
use ureq::{
    Agent, Proxy, ProxyProtocol,
    tls::{Certificate, RootCerts, TlsConfig},
};
use url::Url;

/// Enough for the threads of a restore to reuse their connections.
const IDLE_CONNECTIONS: usize = 10;

pub(crate) fn agent(server: &Url, environment: impl Fn(&str) -> Option<String>) -> Result<Agent, String> {
    // The machine's trust store, unless `SSL_CERT_FILE` or `SSL_CERT_DIR` is set.
    let trusted = rustls_native_certs::load_native_certs().certs;
    let trusted: Vec<_> = trusted.iter().map(|one| Certificate::from_der(one).to_owned()).collect();
    let tls = TlsConfig::builder()
        .root_certs(RootCerts::new_with_certs(&trusted))
        .unversioned_rustls_crypto_provider(Arc::new(rustls::crypto::ring::default_provider()));
    let config = Agent::config_builder()
        .tls_config(tls.build())
        .proxy(proxy(server, environment)?)
        .user_agent(concat!("skein/", env!("CARGO_PKG_VERSION")))
        .max_idle_connections_per_host(IDLE_CONNECTIONS)
        .http_status_as_error(false)
        .max_redirects(0)
        .max_redirects_will_error(false);
    Ok(config.build().into())
}

/// The URL of the proxy for this server, which may contain a password. Other HTTP clients call this so that all
/// requests of a process follow the same rules.
///
/// # Errors
/// The variable that applies is not the URL of an HTTP proxy.
pub fn proxy_url(
    server: &Url,
    environment: impl Fn(&str) -> Option<String>,
) -> Result<Option<String>, String> {
    Ok(proxy(server, environment)?.map(|proxy| proxy.uri().to_string()))
}

fn proxy(server: &Url, environment: impl Fn(&str) -> Option<String>) -> Result<Option<Proxy>, String> {
    let variable = |name: &str| {
        [name, &name.to_lowercase()].into_iter().filter_map(&environment).find(|value| !value.is_empty())
    };
    let name = if server.scheme() == "https" { "HTTPS_PROXY" } else { "HTTP_PROXY" };
    let no_proxy = variable("NO_PROXY").unwrap_or_default().to_lowercase();
    let Some(url) = variable(name).filter(|_| !is_exempt(server, &no_proxy)) else { return Ok(None) };
    match Proxy::new(&url) {
        Ok(proxy) if matches!(proxy.protocol(), ProxyProtocol::Http | ProxyProtocol::Https) => {
            Ok(Some(proxy))
        }
        // The value may contain a password.
        _ => Err(format!("{name} is not the URL of an HTTP proxy")),
    }
}

fn is_exempt(server: &Url, no_proxy: &str) -> bool {
    let host = server.host_str().unwrap_or_default().trim_matches(['[', ']']);
    let port = format!(":{}", server.port_or_known_default().unwrap_or_default());
    let mut entries = no_proxy.split(',').map(str::trim).chain(["localhost", "127.0.0.0/8", "::1"]);
    entries.any(|entry| {
        let name = entry.strip_suffix(&port).unwrap_or(entry).trim_matches(['*', '.', '[', ']']);
        let contains_host = match host.parse::<IpAddr>() {
            Ok(address) => entry.parse::<IpNet>().is_ok_and(|network| network.contains(&address)),
            Err(_) => !name.is_empty() && host.ends_with(&format!(".{name}")),
        };
        entry == "*" || name == host || contains_host
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_proxy_depends_on_the_scheme_and_no_proxy() {
        for (server, no_proxy, is_used) in [
            ("https://s3.shop.test", "", true),
            ("http://s3.shop.test", "", false),
            ("https://s3.shop.test", "other, Shop.test", false),
            ("https://s3.shop.test", "*.shop.test:443", false),
            ("https://s3.shop.test", "op.test,shop.test:9000,", true),
            ("https://s3.shop.test", "*", false),
            ("https://10.1.2.3", "10.0.0.0/8", false),
            ("https://10.1.2.3", "10.0.0.0/16,2.3", true),
            ("https://127.0.0.1:9000", "", false),
            ("https://[::1]", "", false),
        ] {
            let environment = |name: &str| match name {
                "https_proxy" => Some("proxy.test:3128".to_owned()),
                "NO_PROXY" => Some(no_proxy.to_owned()),
                _ => None,
            };
            assert_eq!(
                proxy(&server.parse().unwrap(), environment).unwrap().is_some(),
                is_used,
                "{server} {no_proxy}"
            );
        }
        let socks = proxy(&"https://s3.test".parse().unwrap(), |_| Some("socks5://a:b@proxy".to_owned()));
        assert_eq!(socks.unwrap_err(), "HTTPS_PROXY is not the URL of an HTTP proxy");
    }
}

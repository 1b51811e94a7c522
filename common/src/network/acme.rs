//! The parts of ACME (RFC 8555) that masters, balancers and Compose files share.

use std::net::Ipv4Addr;

/// Selects an automatic certificate where the name of a secret is expected.
pub const AUTO: &str = "auto";
/// The path of an HTTP-01 challenge, up to its token.
pub const CHALLENGE_PATH: &str = "/.well-known/acme-challenge/";

/// Why no certificate can be ordered for an otherwise valid host.
#[must_use]
pub fn host_error(host: &str) -> Option<&'static str> {
    if host.is_empty() || host.parse::<Ipv4Addr>().is_ok() {
        return Some("an automatic certificate requires a host name, such as shop.example");
    }
    host.contains('_').then_some("certificates cannot be issued for a host name with an underscore")
}

/// The token of an HTTP-01 challenge: at least 128 bits in base64url. Nothing else is echoed to a client.
#[must_use]
pub fn challenge_token(path: &str) -> Option<&str> {
    path.strip_prefix(CHALLENGE_PATH).filter(|token| {
        (22..=128).contains(&token.len())
            && token.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
    })
}

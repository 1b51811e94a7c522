//! Sources of external metrics, which the masters query.
//!
//! Invariant: plain data. A source must return a single non-negative number.

use serde::{Deserialize, Serialize};

/// The leader queries it before every decision. A metric without a source can only be set through `Evaluate`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum MetricSource {
    /// An instant query to the Prometheus server at `url`. Its result must be a single number.
    Prometheus { url: String, query: String },
    /// A GET request to `url` that returns JSON. `pointer` (RFC 6901, empty = the whole document) selects the number.
    Json { url: String, pointer: String },
    /// The gRPC service `skein.v1.MetricSource` at `address` (`host:port`), called with `query`.
    Grpc { address: String, query: String },
}

const MAX_TEXT: usize = 4096;

impl MetricSource {
    /// Returns the invalid field and the reason.
    #[must_use]
    pub fn invalid_field(&self) -> Option<(&'static str, String)> {
        let (Self::Prometheus { url: text, query: more }
        | Self::Json { url: text, pointer: more }
        | Self::Grpc { address: text, query: more }) = self;
        if text.len() > MAX_TEXT || more.len() > MAX_TEXT {
            return Some(("", format!("is longer than {MAX_TEXT} bytes")));
        }
        let is_url = |url: &str| {
            let rest = url.strip_prefix("http://").or_else(|| url.strip_prefix("https://"));
            rest.is_some_and(|rest| {
                !rest.is_empty() && !rest.starts_with('/') && !url.contains(char::is_whitespace)
            })
        };
        match self {
            Self::Prometheus { url, .. } | Self::Json { url, .. } if !is_url(url) => {
                Some((".url", format!("{url:?} is not an http:// or https:// URL")))
            }
            Self::Prometheus { query, .. } if query.trim().is_empty() => {
                Some((".query", "a query is required, such as sum(rate(jobs_total[1m]))".to_owned()))
            }
            Self::Json { pointer, .. } if !pointer.is_empty() && !pointer.starts_with('/') => {
                Some((".pointer", format!("{pointer:?} is not a JSON pointer such as /queue/length")))
            }
            Self::Grpc { address, .. } if !is_address(address) => {
                Some((".address", format!("{address:?} must have the form HOST:PORT")))
            }
            _ => None,
        }
    }
}

fn is_address(text: &str) -> bool {
    text.rsplit_once(':').is_some_and(|(host, port)| {
        !host.is_empty()
            && !host.contains(|c: char| c.is_whitespace() || c == '/')
            && port.parse::<u16>().is_ok()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_sources_are_reported() {
        let prometheus =
            |url: &str, query: &str| MetricSource::Prometheus { url: url.into(), query: query.into() };
        let json = |url: &str, pointer: &str| MetricSource::Json { url: url.into(), pointer: pointer.into() };
        let grpc = |address: &str| MetricSource::Grpc { address: address.into(), query: String::new() };
        for (source, leaf) in [
            (prometheus("http://prometheus:9090", "up"), None),
            (prometheus("prometheus:9090", "up"), Some(".url")),
            (prometheus("http:///x", "up"), Some(".url")),
            (prometheus("http://a b", "up"), Some(".url")),
            (prometheus("http://prometheus:9090", " "), Some(".query")),
            (json("https://queue/stats", "/length"), None),
            (json("https://queue/stats", ""), None),
            (json("https://queue/stats", "length"), Some(".pointer")),
            (json("ftp://queue/stats", ""), Some(".url")),
            (grpc("scaler:9000"), None),
            (grpc("http://scaler:9000"), Some(".address")),
            (grpc("scaler"), Some(".address")),
            (prometheus("http://prometheus:9090", &"x".repeat(5000)), Some("")),
        ] {
            assert_eq!(source.invalid_field().map(|(leaf, _)| leaf), leaf, "{source:?}");
        }
    }
}

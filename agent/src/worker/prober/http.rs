//! An HTTP probe: a GET request for which only the status code matters.

use std::{collections::BTreeMap, net::SocketAddr};

use skein_agent_balancer::http_probe::{self, ProbeResponse};
use tokio::net::TcpStream;

/// A status from 200 to 399 means healthy. Anything else is an error with the reason.
pub(super) async fn get(
    stream: TcpStream,
    target: SocketAddr,
    path: &str,
    given: &BTreeMap<String, String>,
) -> Result<(), String> {
    let host = target.to_string();
    let mut headers = vec![("host", host.as_str()), ("user-agent", "skein-probe")];
    headers.extend(given.iter().map(|(name, value)| (name.as_str(), value.as_str())));
    match http_probe::get(stream, path, &headers).await.map_err(|error| format!("{target} {error}"))? {
        ProbeResponse { status: 200..=399, .. } => Ok(()),
        ProbeResponse { status, first_line } if first_line.is_empty() => Err(format!("HTTP status {status}")),
        ProbeResponse { status, first_line } => Err(format!("HTTP status {status}: {first_line}")),
    }
}

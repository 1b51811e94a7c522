//! Assigns Hetzner Cloud's floating IPs to an entry node.
//!
//! Invariant: an address stays where it is while that server is an entry node, because a move breaks its connections.

use std::{net::IpAddr, time::Duration};

use hyper::Method;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::{Publication, TIMEOUT};
use crate::provider::{
    ProviderError,
    hetzner::{DEFAULT_ENDPOINT, api::HetznerApi},
};

const POLL_EVERY: Duration = Duration::from_millis(500);

#[derive(Deserialize)]
struct FloatingIp {
    id: u64,
    /// An IPv6 one is a /64 network.
    ip: String,
    server: Option<u64>,
}

#[derive(Deserialize)]
struct ServerAddresses {
    id: u64,
    public_net: Value,
    #[serde(default)]
    private_net: Vec<Value>,
}

impl ServerAddresses {
    fn has(&self, address: &IpAddr) -> bool {
        let mut networks = self.private_net.iter().chain([&self.public_net["ipv4"]]);
        networks.any(|network| network["ip"] == address.to_string())
    }
}

pub(super) async fn publish(publication: &Publication<'_>) -> Result<(), ProviderError> {
    let [endpoint] = publication.options(["endpoint"])?;
    let api = HetznerApi {
        endpoint: endpoint.unwrap_or(DEFAULT_ENDPOINT).to_owned(),
        token: publication.secret.to_owned(),
        secrets: publication.secrets(),
        deadline: Instant::now() + TIMEOUT,
    };
    let (floating, mut servers): (Vec<FloatingIp>, Vec<ServerAddresses>) =
        tokio::try_join!(api.list("floating_ips", ("sort", "id")), api.list("servers", ("sort", "id")))?;
    servers.retain(|server| publication.addresses.iter().any(|address| server.has(address)));
    let refused = |message: String| ProviderError::Refused(message);
    let first = servers
        .first()
        .ok_or_else(|| refused("no server of the token's project is an entry node".to_owned()))?;
    for name in &publication.config.names {
        let found = floating.iter().find(|one| one.ip.trim_end_matches("/64") == name);
        let found =
            found.ok_or_else(|| refused(format!("{name} is not a floating IP of the token's project")))?;
        if !servers.iter().any(|server| Some(server.id) == found.server) {
            assign(&api, found.id, first.id).await?;
        }
    }
    Ok(())
}

/// Returns when the action has finished.
async fn assign(api: &HetznerApi, floating_ip: u64, server: u64) -> Result<(), ProviderError> {
    let path = format!("floating_ips/{floating_ip}/actions/assign");
    let mut body = api.send(Method::POST, &path, Some(&json!({ "server": server }))).await?;
    loop {
        let response: Value = serde_json::from_slice(&body).unwrap_or_default();
        let action = &response["action"];
        match (action["status"].as_str(), action["id"].as_u64()) {
            (Some("success"), _) => return Ok(()),
            (Some("running"), Some(id)) => {
                sleep(POLL_EVERY).await;
                body = api.send(Method::GET, &format!("actions/{id}"), None).await?;
            }
            _ => {
                let status =
                    action["error"]["message"].as_str().unwrap_or("the assignment failed").to_owned();
                return Err(ProviderError::Call { method: "Hetzner", status });
            }
        }
    }
}

//! The few Docker calls that setting up and checking a machine need. The `docker` CLI may not be installed.

use std::{error::Error, time::Duration};

use http_body_util::BodyExt as _;
use hyper::{Method, Request, StatusCode, client::conn::http1};
use hyper_util::rt::TokioIo;
use serde_json::Value;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::{TcpStream, UnixStream},
    time::timeout,
};

use super::settings_file::SettingsFile;

const TIMEOUT: Duration = Duration::from_secs(30);

pub struct DockerEndpoint(String);

impl DockerEndpoint {
    /// The engine that the agent uses.
    pub fn of(agent: &SettingsFile) -> Self {
        Self(agent.get("docker-host").unwrap_or("unix:///var/run/docker.sock").to_owned())
    }

    pub async fn get(&self, path: &str) -> Result<Value, String> {
        self.call(Method::GET, path).await
    }

    /// The IDs of a node's running containers, or of all its containers.
    pub async fn containers(&self, node: &str, all: bool) -> Result<Vec<String>, String> {
        Ok(of_node(&self.get(&format!("/containers/json?all={all}")).await?, node, "Id"))
    }

    /// The names of the volumes that a node has created.
    pub async fn volumes(&self, node: &str) -> Result<Vec<String>, String> {
        Ok(of_node(&self.get("/volumes").await?["Volumes"], node, "Name"))
    }

    /// Stops a container gracefully and removes it. Its volumes are kept.
    pub async fn remove(&self, id: &str) -> Result<(), String> {
        let _killed_below = self.call(Method::POST, &format!("/containers/{id}/stop")).await;
        self.call(Method::DELETE, &format!("/containers/{id}?force=true")).await.map(drop)
    }

    /// Removes the networks of routed containers, which would make Docker wait for Skein's driver.
    pub async fn remove_network(&self) -> Result<(), String> {
        let listed = self.get("/networks").await.unwrap_or_default();
        let own = listed.as_array().into_iter().flatten().filter(|network| network["Driver"] == "skein");
        for id in own.filter_map(|network| network["Id"].as_str()) {
            let network = self.call(Method::GET, &format!("/networks/{id}")).await?;
            // Containers from `docker run --network` would prevent the removal.
            let guests = network["Labels"].get("io.skein.guests").and(network["Containers"].as_object());
            for (guest, _) in guests.into_iter().flatten() {
                let _reported_below = self.call(Method::POST, &format!("/containers/{guest}/stop")).await;
            }
            self.call(Method::DELETE, &format!("/networks/{id}")).await?;
        }
        Ok(())
    }

    async fn call(&self, method: Method, path: &str) -> Result<Value, String> {
        let call = async {
            let request =
                Request::builder().method(method).uri(path).header("host", "docker").body(String::new())?;
            match self.0.strip_prefix("tcp://").or_else(|| self.0.strip_prefix("http://")) {
                Some(address) => exchange(TcpStream::connect(address).await?, request).await,
                None => {
                    exchange(UnixStream::connect(self.0.trim_start_matches("unix://")).await?, request).await
                }
            }
        };
        let response = timeout(TIMEOUT, call).await.unwrap_or_else(|_| Err("timed out".into()));
        response.map_err(|error| format!("Docker at {}: {error}", self.0))
    }
}

/// One field of each listed object that belongs to the node.
fn of_node(list: &Value, node: &str, field: &str) -> Vec<String> {
    let own = list.as_array().into_iter().flatten().filter(|one| one["Labels"]["io.skein.node"] == node);
    own.filter_map(|one| one[field].as_str().map(str::to_owned)).collect()
}

async fn exchange(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    request: Request<String>,
) -> Result<Value, Box<dyn Error>> {
    let is_removal = request.method() == Method::DELETE;
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
    tokio::spawn(connection);
    let response = sender.send_request(request).await?;
    let status = response.status();
    let body: Value = serde_json::from_slice(&response.collect().await?.to_bytes()).unwrap_or_default();
    // A conflict means that a removal is already in progress.
    if status.is_success() || (is_removal && matches!(status, StatusCode::NOT_FOUND | StatusCode::CONFLICT)) {
        return Ok(body);
    }
    Err(body["message"].as_str().unwrap_or(status.as_str()).into())
}

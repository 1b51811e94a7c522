//! The provider for Hetzner Cloud.
//!
//! Invariant: a server gets the labels of its cluster and pool in the request that creates it. Only servers with both
//! labels are listed or deleted.

pub(super) mod api;

use std::{collections::BTreeMap, time::Duration};

use futures_util::FutureExt as _;
use hyper::Method;
use parking_lot::Mutex;
use serde_json::{Value, json};
use skein_common::{
    Resources,
    node::Platform,
    placement::constraint::POOL_LABEL,
    pool::{HetznerProvider, NodeTemplate, PoolNode, PoolSpec},
};
use skein_master_planner::{
    disruption::DeletionPermit,
    node_pools::{Machine, MachineState, NodeFailures, ProviderCall, ProviderListing},
};
use skein_os::settings::with_causes;
use tokio::time::Instant;

use self::api::{HetznerApi, Identified, Server, ServerType};
use super::{Provider, ProviderContext, ProviderError, boot_script::BootScript, cut, for_each_node};

const CLUSTER_LABEL: &str = "io.skein.cluster";
pub(super) const DEFAULT_ENDPOINT: &str = "https://api.hetzner.cloud/v1";
const DEFAULT_LOCATION: &str = "fsn1";
const DEFAULT_IMAGE: &str = "debian-13";
const SETUP_ACTIONS: [&str; 3] = ["create_server", "attach_to_network", "start_server"];
const BILLING_PERIOD: Duration = Duration::from_hours(1);
const CATALOG_LIFE: Duration = Duration::from_hours(1);

#[derive(Debug)]
pub struct Hetzner {
    spec: PoolSpec,
    settings: HetznerProvider,
    context: ProviderContext,
    /// The pool's server type, if it exists, and when it was read.
    catalog: Mutex<Option<(Instant, Option<ServerType>)>>,
}

impl Hetzner {
    pub fn new(spec: &PoolSpec, settings: &HetznerProvider, context: &ProviderContext) -> Self {
        let mut settings = settings.clone();
        for (value, default) in [
            (&mut settings.endpoint, DEFAULT_ENDPOINT),
            (&mut settings.location, DEFAULT_LOCATION),
            (&mut settings.image, DEFAULT_IMAGE),
        ] {
            if value.is_empty() {
                default.clone_into(value);
            }
        }
        Self { spec: spec.clone(), settings, context: context.clone(), catalog: Mutex::default() }
    }

    /// Reads the token for every call, so that a rotated secret takes effect.
    fn api(&self) -> Result<HetznerApi, ProviderError> {
        let (HetznerProvider { token, endpoint, .. }, secrets) =
            self.context.credentials.resolve(&self.settings)?;
        Ok(HetznerApi { endpoint, token, secrets, deadline: Instant::now() + self.spec.pace.call_timeout() })
    }

    fn labels(&self) -> Result<BTreeMap<&'static str, String>, ProviderError> {
        let cluster = self
            .context
            .cluster
            .ok_or_else(|| ProviderError::Refused("the cluster has no ID yet".to_owned()))?;
        Ok([(CLUSTER_LABEL, cluster.to_string()), (POOL_LABEL, self.spec.name.clone())].into())
    }

    fn owns(&self, server: &Server) -> bool {
        self.labels()
            .is_ok_and(|labels| labels.iter().all(|(key, value)| server.labels.get(*key) == Some(value)))
    }

    async fn servers(&self, api: &HetznerApi) -> Result<Vec<Server>, ProviderError> {
        let selector: Vec<_> = self.labels()?.iter().map(|(key, value)| format!("{key}={value}")).collect();
        let mut servers = api.list("servers", ("label_selector", &selector.join(","))).await?;
        servers.retain(|server| self.owns(server));
        Ok(servers)
    }

    async fn server_type(&self, api: &HetznerApi) -> Result<Option<ServerType>, ProviderError> {
        let cached = self.catalog.lock().clone().filter(|(at, _)| at.elapsed() < CATALOG_LIFE);
        if let Some((_, known)) = cached {
            return Ok(known);
        }
        let found: Option<ServerType> = api.find("server_types", &self.settings.server_type).await?;
        *self.catalog.lock() = Some((Instant::now(), found.clone()));
        Ok(found)
    }

    /// The part of a create request that all of the pool's servers share.
    async fn blueprint(&self) -> Result<Value, ProviderError> {
        if self.settings.firewalls.is_empty() {
            return Err(ProviderError::Refused(HetznerProvider::NO_FIREWALL.to_owned()));
        }
        let (api, settings) = (self.api()?, &self.settings);
        let (mut firewalls, mut networks) = (Vec::new(), Vec::new());
        for name in &settings.firewalls {
            firewalls.push(json!({ "firewall": id_of(&api, "firewall", name).await? }));
        }
        if !settings.network.is_empty() {
            networks.push(id_of(&api, "network", &settings.network).await?);
        }
        Ok(json!({
            "server_type": settings.server_type,
            "location": settings.location,
            "image": settings.image,
            "ssh_keys": settings.ssh_keys,
            "firewalls": firewalls,
            "networks": networks,
            "labels": self.labels()?,
        }))
    }

    async fn create_one(&self, mut request: Value, name: &str) -> Result<(), ProviderError> {
        let boot = BootScript::for_node(&self.spec, name, &self.context).await.ok_or_else(|| {
            ProviderError::Refused("cannot issue a join token; see skein cluster secure".to_owned())
        })?;
        let mut api = self.api()?;
        boot.conceal(&mut api.secrets);
        request["name"] = name.into();
        request["user_data"] = boot.user_data.into();
        let Err(error) = api.send(Method::POST, "servers", Some(&request)).await else { return Ok(()) };
        // An earlier attempt may have succeeded without a response.
        let exists = error.code == "uniqueness_error"
            && api.find("servers", name).await?.is_some_and(|server| self.owns(&server));
        if exists { Ok(()) } else { Err(error.into()) }
    }

    async fn delete_one(&self, owned: &[Server], node: &PoolNode) -> Result<(), ProviderError> {
        let Some(server) = owned.iter().find(|server| node.provider_id == Some(server.id.to_string())) else {
            return Ok(());
        };
        match self.api()?.send(Method::DELETE, &format!("servers/{}", server.id), None).await {
            Err(error) if error.code != "not_found" => Err(error.into()),
            _ => Ok(()),
        }
    }
}

#[tonic::async_trait]
impl Provider for Hetzner {
    async fn list(&self) -> Result<ProviderListing, ProviderError> {
        let (api, HetznerProvider { server_type, location, .. }) = (self.api()?, &self.settings);
        let mut machines = Vec::new();
        for server in self.servers(&api).await? {
            let mut failed = Vec::new();
            if server.status == "off" {
                // Without the cause, the machine still times out.
                failed = api
                    .list(&format!("servers/{}/actions", server.id), ("status", "error"))
                    .await
                    .unwrap_or_default();
            }
            machines.push(machine(server, &failed));
        }
        let offered = self.server_type(&api).await?;
        let price = offered.iter().flat_map(|one| &one.prices).find(|price| price.location == *location);
        Ok(ProviderListing {
            machines,
            unavailable: price.is_none().then(|| {
                format!("Hetzner has no server type {server_type} in {location}; change type or location")
            }),
            notice: offered.as_ref().and_then(|offered| notice(offered, server_type, location)),
            cost: price.and_then(|price| price.price_hourly.gross.parse().ok()),
            template: offered.as_ref().map(template),
            billing_period: Some(BILLING_PERIOD),
            ..ProviderListing::default()
        })
    }

    async fn create(&self, call: &ProviderCall) -> NodeFailures {
        match self.blueprint().await {
            Ok(request) => {
                for_each_node(call, |node| self.create_one(request.clone(), &node.name).boxed()).await
            }
            Err(error) => call.failed(&with_causes(&error)),
        }
    }

    async fn delete(&self, permit: DeletionPermit) -> NodeFailures {
        let call = &ProviderCall::from(permit);
        // A user may have removed the labels since the last listing.
        match async { self.servers(&self.api()?).await }.await {
            Ok(owned) => for_each_node(call, |node| self.delete_one(&owned, node).boxed()).await,
            Err(error) => call.failed(&with_causes(&error)),
        }
    }
}

async fn id_of(api: &HetznerApi, kind: &str, name: &str) -> Result<u64, ProviderError> {
    let found: Option<Identified> = api.find(&format!("{kind}s"), name).await?;
    found
        .map(|one| one.id)
        .ok_or_else(|| ProviderError::Refused(format!("the Hetzner project has no {kind} named {name:?}")))
}

fn notice(offered: &ServerType, name: &str, location: &str) -> Option<String> {
    let there = offered.locations.iter().find(|one| one.name == location)?;
    let problem = match &there.deprecation {
        Some(end) => format!("will be retired after {}", cut(&end.unavailable_after)),
        None => (there.available == Some(false)).then(|| "is currently unavailable".to_owned())?,
    };
    Some(format!("server type {name} in {location} {problem}; change type or location"))
}

/// The actions that set a server up can fail after its creation was accepted.
fn machine(server: Server, failed_actions: &[Value]) -> Machine {
    let failure = failed_actions.iter().find_map(|action| {
        let command = action["command"].as_str().filter(|command| SETUP_ACTIONS.contains(command))?;
        Some(format!("{command} failed: {}", cut(action["error"]["message"].as_str()?)))
    });
    let state = match server.status.as_str() {
        "initializing" | "starting" => MachineState::Creating,
        "deleting" => MachineState::Deleting,
        // A server that is off keeps its disk and its price, so repair decides about it.
        _ => failure.map_or(MachineState::Running, MachineState::Failed),
    };
    Machine { provider_id: server.id.to_string(), name: server.name, state }
}

#[expect(clippy::cast_possible_truncation, reason = "a fraction of a byte does not matter")]
fn template(offered: &ServerType) -> NodeTemplate {
    let arch = if offered.architecture == "arm" { "arm64" } else { "amd64" };
    NodeTemplate {
        capacity: Resources {
            cpu_millis: u64::from(offered.cores) * 1_000,
            memory_bytes: (offered.memory * f64::from(1 << 30)) as u64,
        },
        platform: Platform { os: "linux".to_owned(), arch: arch.to_owned() },
        ..NodeTemplate::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_failed_setup_fails_a_machine() {
        let failed = MachineState::Failed("start_server failed: no host".to_owned());
        for (command, expected) in [("start_server", failed), ("create_image", MachineState::Running)] {
            let server = Server { id: 1, name: "a".to_owned(), status: "off".to_owned(), labels: [].into() };
            let action = json!({ "command": command, "error": { "message": "no host" } });
            assert_eq!(machine(server, &[action]).state, expected);
        }
    }

    #[test]
    fn a_retired_or_unavailable_type_is_reported_for_its_location() {
        let locations = json!([
            { "name": "fsn1", "available": true, "deprecation": null },
            { "name": "nbg1", "available": false },
            { "name": "hel1", "deprecation": { "unavailable_after": "2030-01-01" } },
        ]);
        let offered =
            json!({ "cores": 2, "memory": 4, "architecture": "x86", "prices": [], "locations": locations });
        let offered = serde_json::from_value(offered).unwrap();
        let [fine, sold_out, retired] =
            ["fsn1", "nbg1", "hel1"].map(|location| notice(&offered, "cx23", location));
        assert!(
            fine.is_none() && sold_out.unwrap().contains("unavailable") && retired.unwrap().contains("2030")
        );
    }
}

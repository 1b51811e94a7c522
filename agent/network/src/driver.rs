//! Docker's network driver `skein`: one routed veth pair for each container.
//!
//! Invariant: it stores nothing. The agent passes an instance as options of the endpoint, and the alias of the node's
//! interface records the owner. It runs in its own process because Docker blocks while a driver is
//! missing. It speaks libnetwork's remote driver protocol.

use std::{
    collections::HashMap,
    error::Error,
    fs::{self, DirBuilder, Permissions},
    io,
    net::Ipv4Addr,
    os::unix::{
        fs::{DirBuilderExt as _, PermissionsExt as _},
        net,
    },
    path::Path,
};

use http_body_util::{BodyExt as _, Limited};
use hyper::{Request, Response, body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::TokioIo;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use skein_common::{InstanceId, ServiceId, routed::NetworkMember};
use tokio::net::UnixListener;

use crate::{
    command::failed_to,
    family::IpFamily::V6,
    guests::endpoint,
    ipv6,
    links::{self, instance_link},
    veth::VethPair,
};

/// The name of the driver, and of the one Docker network that uses it.
pub const NAME: &str = "skein";
pub(crate) const SOCKET: &str = "/run/docker/plugins/skein.sock";
const OPTION: &str = "io.skein.endpoint";
const CLOSED: &str = "this network is closed to docker run; use that of a project that runs on this node, \
                      or --network container:NAME";
/// A request lists every port that the image exposes.
const MAX_REQUEST_BYTES: usize = 8 << 20;
/// libnetwork's route type for a destination without a next hop.
const CONNECTED: u8 = 1;
/// Follows the gateway in the alias of a container's end that has an IPv6 address.
const DUAL_STACK: &str = "+ipv6";

/// What the driver needs to know about a container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndpointOptions {
    pub instance: InstanceId,
    /// The service and slot of a project's container, which can pass to the slot's next instance while it runs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replica: Option<(ServiceId, u32)>,
    pub address: Ipv4Addr,
    pub gateway: Ipv4Addr,
    pub mtu: u16,
    /// Connections to 127.0.0.1 may be translated to this container.
    pub has_host_ports: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub ipv6: bool,
}

impl EndpointOptions {
    #[must_use]
    pub fn to_driver_options(&self) -> HashMap<String, String> {
        [(OPTION.to_owned(), json!(self).to_string())].into()
    }
}

/// Serves Docker on the socket that systemd has passed, or otherwise opens it.
///
/// # Errors
/// Another driver is running, or the socket fails.
pub fn serve() -> io::Result<()> {
    let listener = match listenfd::ListenFd::from_env().take_unix_listener(0)? {
        Some(listener) => listener,
        None => listen(Path::new(SOCKET)).map_err(failed_to(&format!("listen on {SOCKET}")))?,
    };
    listener.set_nonblocking(true)?;
    // One thread serializes the changes, as the kernel does anyway.
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
        let listener = UnixListener::from_std(listener)?;
        loop {
            let stream = TokioIo::new(listener.accept().await?.0);
            tokio::spawn(
                http1::Builder::new().keep_alive(false).serve_connection(stream, service_fn(respond)),
            );
        }
    })
}

/// Replaces the socket of a driver that has exited.
fn listen(path: &Path) -> io::Result<net::UnixListener> {
    match net::UnixStream::connect(path) {
        Ok(_) => return Err(io::Error::other("another driver or skein-network.socket already serves it")),
        Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => fs::remove_file(path)?,
        Err(_) => DirBuilder::new().recursive(true).mode(0o700).create(path.with_file_name(""))?,
    }
    let listener = net::UnixListener::bind(path)?;
    fs::set_permissions(path, Permissions::from_mode(0o600))?;
    eprintln!("the network driver is listening on {}", path.display());
    Ok(listener)
}

async fn respond(request: Request<Incoming>) -> Result<Response<String>, Box<dyn Error + Send + Sync>> {
    let (head, body) = request.into_parts();
    let body = Limited::new(body, MAX_REQUEST_BYTES).collect().await?.to_bytes();
    let request: Value = serde_json::from_slice(&body).unwrap_or_default();
    let joins = head.uri.path() == "/NetworkDriver.Join";
    let run = move || call(head.uri.path(), &request);
    // A guest's Join runs programs, for which instances must not wait.
    let result = if joins { tokio::task::spawn_blocking(run).await? } else { run() };
    Ok(Response::new(result.unwrap_or_else(|error| json!({ "Err": error.to_string() })).to_string()))
}

fn call(path: &str, request: &Value) -> io::Result<Value> {
    // The container's end of the pair has this name while it is in the node's namespace.
    let inner = || {
        let id = request["EndpointID"].as_str().and_then(|id| id.get(..12));
        id.map(|id| format!("skt{id}")).ok_or_else(|| io::Error::other("the request has no valid EndpointID"))
    };
    match path {
        "/Plugin.Activate" => Ok(json!({ "Implements": ["NetworkDriver"] })),
        "/NetworkDriver.GetCapabilities" => Ok(json!({ "Scope": "local", "ConnectivityScope": "global" })),
        "/NetworkDriver.CreateEndpoint" => {
            let (address, has_ipv6) = match request["Options"][OPTION].as_str() {
                Some(options) => create_pair(&inner()?, &serde_json::from_str(options)?)?,
                None => (create_guest(&inner()?, request)?, false),
            };
            let mut interface = json!({ "Address": format!("{address}/32") });
            if has_ipv6 {
                interface["AddressIPv6"] = format!("{}/128", V6.instance(address)).into();
            }
            Ok(json!({ "Interface": interface }))
        }
        "/NetworkDriver.Join" => {
            let missing = || io::Error::other("the endpoint's interface no longer exists");
            let alias = links::find(&inner()?)?.ok_or_else(missing)?.alias;
            let (gateway, guest) = alias.split_once(' ').unwrap_or((&alias, ""));
            if !guest.is_empty() {
                endpoint::redirect_queries(request["SandboxKey"].as_str().unwrap_or_default(), guest)?;
            }
            let ipv6_gateway =
                gateway.strip_suffix(DUAL_STACK).and_then(|text| Some(V6.instance(text.parse().ok()?)));
            let gateway = gateway.trim_end_matches(DUAL_STACK);
            let routes =
                [format!("{gateway}/32")].into_iter().chain(ipv6_gateway.map(|at| format!("{at}/128")));
            let routes =
                Vec::from_iter(routes.map(|to| json!({ "Destination": to, "RouteType": CONNECTED })));
            Ok(json!({
                "InterfaceName": { "SrcName": inner()?, "DstPrefix": "eth" },
                "Gateway": gateway,
                "GatewayIPv6": ipv6_gateway,
                "StaticRoutes": routes,
            }))
        }
        // Not by the node's end, whose name a later container may already use.
        "/NetworkDriver.DeleteEndpoint" => links::delete(&inner()?).map(|()| json!({})),
        _ => Ok(json!({})),
    }
}

fn create_guest(inner: &str, request: &Value) -> io::Result<Ipv4Addr> {
    let network =
        request["NetworkID"].as_str().and_then(endpoint::offered).ok_or_else(|| io::Error::other(CLOSED))?;
    if request["Options"]["com.docker.network.portmap"].get(0).is_some() {
        return Err(io::Error::other(
            "only services can publish ports in a project's network; add the container to the Compose file",
        ));
    }
    endpoint::create(inner, network)
}

/// Returns the container's address, and whether it also has one for IPv6.
fn create_pair(inner: &str, options: &EndpointOptions) -> io::Result<(Ipv4Addr, bool)> {
    let &EndpointOptions { instance, replica, address, gateway, mtu, has_host_ports, ipv6 } = options;
    // The node may have disabled IPv6 since the container was created.
    let pair = VethPair { address, gateway, mtu, ipv6: ipv6 && ipv6::is_enabled() };
    let owner = replica.map_or_else(|| instance.to_string(), replica_alias);
    pair.create(links::message(inner, Vec::new()), owner, has_host_ports)?;
    // Docker does not pass the endpoint's options to Join.
    let suffix = if pair.ipv6 { DUAL_STACK } else { "" };
    links::set_alias(inner, format!("{gateway}{suffix}")).map(|()| (address, pair.ipv6))
}

fn replica_alias((service, slot): (ServiceId, u32)) -> String {
    format!("{service}.{slot}")
}

/// Whether a container with this address is connected to the node. Blocks.
///
/// # Errors
/// The netlink request fails.
pub fn has_interface(address: Ipv4Addr) -> io::Result<bool> {
    Ok(links::find(&instance_link(address))?.is_some())
}

/// Disconnects a container that still uses the address of `owner`, before it would gain the owner's networks.
pub(crate) fn evict_other_owner(owner: &NetworkMember) -> io::Result<()> {
    let name = instance_link(owner.address);
    let aliases = [owner.instance.to_string(), replica_alias((owner.service, owner.slot))];
    match links::find(&name)? {
        Some(link) if !aliases.contains(&link.alias) => links::delete(&name),
        _ => Ok(()),
    }
}

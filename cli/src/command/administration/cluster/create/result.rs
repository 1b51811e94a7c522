//! Checks what `skein cluster create` has built: that this computer reaches the API, and the nodes reach each other.

use std::{collections::BTreeMap, time::Duration};

use futures_util::future::join_all;
use skein_output::text::printable;
use skein_proto::v1::{Liveness, NodeCondition};

use crate::{
    api::ApiClient,
    app::App,
    command::access::login::{self, LoginArgs},
    failure::{Failure, Result},
    masters::{DEFAULT_PORT, FailoverClient},
    progress::{poll::Poller, probes},
    ssh_tunnel,
    target::contexts,
};

/// A tunnel's first handshake is repeated after five seconds.
const CONNECTED_WITHIN: Duration = Duration::from_secs(15);
const POLL_EVERY: Duration = Duration::from_secs(1);
/// The conditions that concern the network between the nodes.
const NETWORK_FAULTS: [&str; 4] = ["Unreachable", "Isolated", "NetworkUnavailable", "NetworkBroken"];
/// A master may have just restarted with its public address.
const CONNECT_ATTEMPTS: usize = 3;

/// How this computer could reach one of the listed masters.
pub struct MasterAccess {
    pub name: String,
    /// Set with `--public`.
    pub public: Option<String>,
    pub tunnel: String,
}

/// Logs in directly if that is possible, and otherwise through SSH. `login` is `TOKEN@HOST:PORT,...`.
pub async fn log_in(app: &mut App, login: String, masters: &[MasterAccess]) -> Result<ApiClient> {
    let token = login.split('@').next().unwrap_or_default().to_owned();
    let target = LoginArgs { token: login }.target()?;
    let responds = async |address: &String| {
        for _ in 0..CONNECT_ATTEMPTS {
            if target.access.connect(address).await.is_ok() {
                return Some(address.clone());
            }
        }
        None
    };
    let mut addresses =
        Vec::from_iter(join_all(target.addresses.iter().map(responds)).await.into_iter().flatten());
    let closed = masters.iter().filter_map(|master| {
        let public = master.public.as_ref().filter(|public| !addresses.contains(public))?;
        Some(format!("{} at {public}", master.name))
    });
    let closed = Vec::from_iter(closed).join(", ");
    if !closed.is_empty() {
        return Err(failed!(
            "the cluster is running, but this computer cannot reach {closed}\n\
             next: repeat the command without --public, to connect through SSH; or allow TCP port {DEFAULT_PORT} \
             in the provider's firewall, and repeat it"
        ));
    }
    if addresses.is_empty() {
        app.terminal.note("this computer is outside the cluster's network, so skein connects through SSH");
        addresses = masters.iter().map(|master| master.tunnel.clone()).collect();
        // Masters that an earlier run has listed, but this one has not.
        let contexts = contexts::load(&contexts::path(&app.environment))?;
        for known in target.access.pin().map(|pin| contexts.masters_of(pin)).unwrap_or_default() {
            let leads_to =
                |tunnel: &str, api: &str| ssh_tunnel::split(tunnel).is_some_and(|(_, own)| own == api);
            let lacks = |api: &&String| !addresses.iter().any(|tunnel| leads_to(tunnel, api));
            if target.addresses.iter().filter(lacks).any(|api| leads_to(&known, api)) {
                addresses.push(known);
            }
        }
    }
    app.terminal.note(&format!("logging in at {}", addresses.join(", ")));
    let login = LoginArgs { token: format!("{token}@{}", addresses.join(",")) };
    let masters =
        FailoverClient::new(addresses, target.access, app.api.masters.retry_timeout(), Box::new(|_| {}));
    app.api = ApiClient::new(masters, false);
    login::log_in(app, &login).await.map_err(|failure| match failure {
        Failure::Unreachable(attempts) => failed!(
            "the cluster is running, but this computer cannot reach its API:{}\n\
             next: allow TCP port {DEFAULT_PORT} from this computer, and repeat the command with --public",
            String::from_iter(attempts.iter().map(|attempt| format!("\n  {attempt}")))
        ),
        other => other,
    })
}

/// Fails unless the nodes with these names are up, and reach the others.
pub async fn check_network(api: &ApiClient, names: &[&str]) -> Result<()> {
    let poller = Poller::start(POLL_EVERY, CONNECTED_WITHIN);
    loop {
        let (report, mut nodes) = (probes::conditions(api).await?, api.nodes().await?);
        let name = |node: &skein_proto::v1::Node| node.description.clone().unwrap_or_default().name;
        nodes.retain(|node| names.contains(&name(node).as_str()));
        let listed: BTreeMap<_, _> = nodes.iter().map(|node| (&node.id, name(node))).collect();
        let is_fault =
            |one: &&NodeCondition| one.breaks_traffic && NETWORK_FAULTS.contains(&one.r#type.as_str());
        let faults = report.conditions.iter().filter(is_fault);
        let faults = Vec::from_iter(faults.filter_map(|one| Some((listed.get(&one.node_id)?, one))));
        let down = nodes.iter().filter(|node| node.liveness() != Liveness::Ready);
        let mut lines =
            Vec::from_iter(faults.iter().map(|(name, fault)| format!("{name}: {}", fault.message)));
        lines.extend(down.map(|node| format!("{}: not ready", name(node))));
        if lines.is_empty() && report.pending_nodes > 0 {
            lines.push("some nodes have not finished probing the others".to_owned());
        }
        if lines.is_empty() {
            return Ok(());
        }
        if !poller.again().await {
            let remedy =
                faults.first().map_or("run skein doctor, fix what it reports", |(_, fault)| &fault.remedy);
            return Err(failed!(
                "the cluster is running, but its nodes do not reach each other:{}\nnext: {}; then repeat this command",
                String::from_iter(lines.iter().map(|line| format!("\n  {}", printable(line)))),
                printable(remedy)
            ));
        }
    }
}

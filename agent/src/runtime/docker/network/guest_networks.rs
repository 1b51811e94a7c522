//! Gives Docker a network with the name of each project network on this node, for `docker run --network`.
//!
//! Invariant: no instance waits for this, and only networks with Skein's driver and this module's label are removed.

use std::{collections::BTreeMap, error::Error, sync::Arc, time::Duration};

use bollard::models::NetworkDisconnectRequest;
use skein_agent_network::{
    GuestNetwork, NetworkHandle, driver::NAME as DRIVER, guest_networks, offer_to_guests,
};
use skein_common::{NodeId, routed::NetworkView};
use tokio::{task, time};

use super::stack_networks;
use crate::runtime::docker::connection::EngineConnection;

const LABEL: &str = "io.skein.guests";
/// A network can be pruned, its name can become free, and its last guest can exit.
const CHECK_EVERY: Duration = Duration::from_secs(5);

pub(in crate::runtime::docker) async fn run(
    connection: &EngineConnection,
    network: &NetworkHandle,
    node: NodeId,
) {
    // Until then, the networks may belong to another agent on this machine.
    if network.progress().wait_for(|progress| progress.is_running).await.is_err() {
        return;
    }
    let (mut views, mut known, mut is_idle) = (network.view(), Vec::new(), false);
    let mut checks = time::interval(CHECK_EVERY);
    checks.set_missed_tick_behavior(time::MissedTickBehavior::Delay);
    loop {
        let is_due = tokio::select! {
            _ = checks.tick(), if !is_idle => true,
            Ok(()) = views.changed() => false,
            else => return,
        };
        let view = Arc::clone(&views.borrow_and_update());
        let mut wanted = Vec::from_iter(guest_networks(&view, node).into_values());
        wanted.retain(|network| !stack_networks::is_routed(&network.name));
        if is_due || wanted != known {
            is_idle = reconcile(connection, &view, &wanted).await.unwrap_or_else(|error| {
                tracing::debug!(%error, "failed to update the networks for docker run");
                false
            });
            known = wanted;
        }
    }
}

/// Returns whether no network is wanted or left.
async fn reconcile(
    connection: &EngineConnection,
    view: &NetworkView,
    wanted: &[GuestNetwork],
) -> Result<bool, Box<dyn Error + Send + Sync>> {
    let listed =
        connection.read("networks", |docker| async move { docker.list_networks(None).await }).await?;
    let (mut offers, mut is_idle) = (BTreeMap::new(), wanted.is_empty());
    for found in &listed {
        let is_ours = found.driver.as_deref() == Some(DRIVER)
            && found.labels.as_ref().is_some_and(|labels| labels.contains_key(LABEL));
        let Some(id) = found.id.as_ref().filter(|_| is_ours) else { continue };
        if let Some(network) = wanted.iter().find(|network| found.name.as_ref() == Some(&network.name)) {
            offers.insert(id.clone(), network.clone());
        } else {
            let name = found.name.as_deref().unwrap_or_default();
            let is_gone = view.services.values().all(|service| !service.networks.contains_key(name));
            let removal = connection.call(connection.limits.change, |docker| async move {
                // Guests prevent the removal. They outlast a restart, but after `down` Docker Compose may need the name.
                if is_gone {
                    let guests = docker.inspect_network(id, None).await?.containers.unwrap_or_default();
                    for container in guests.into_keys() {
                        docker
                            .disconnect_network(id, NetworkDisconnectRequest { container, force: Some(true) })
                            .await?;
                    }
                }
                docker.remove_network(id).await
            });
            is_idle &= removal.await.is_ok();
        }
    }
    for network in wanted {
        if listed.iter().all(|found| found.name.as_ref() != Some(&network.name)) {
            match stack_networks::create(connection, &network.name, Some(LABEL)).await {
                Ok(id) => drop(offers.insert(id, network.clone())),
                Err(error) => tracing::debug!(%error, "failed to create a network for docker run"),
            }
        }
    }
    task::spawn_blocking(move || offer_to_guests(&offers)).await??;
    Ok(is_idle)
}

//! Gives the cluster the external networks that a user has created with `docker network create`.
//!
//! Invariant: only a bridge without containers counts, because services could not reach the members of any other.

use std::collections::BTreeSet;

use serde_json::json;
use skein_compose::Stack;
use skein_proto::v1::Network;

use crate::{app::App, images::docker};

/// The deployment reports a network that is still missing, for example because this user may not create it.
pub async fn create_external_networks(app: &App, stack: &Stack) {
    let attachments = stack.services.iter().flat_map(|one| &one.spec.networking.networks);
    for name in BTreeSet::from_iter(attachments.filter(|one| one.external).map(|one| &one.name)) {
        if app.api.network(name.clone()).await.is_err_and(|failure| failure.is_not_found())
            && let Some(local) = docker::inspect_network(name).await
            && local["Driver"] == "bridge"
            && local["Containers"] == json!({})
        {
            let network =
                Network { name: name.clone(), internal: local["Internal"] == true, ..Network::default() };
            if app.api.create_network(network).await.is_ok() {
                app.terminal.note(&format!(
                    "network {name} created in the cluster; containers that Docker starts in its own {name} cannot reach it"
                ));
            }
        }
    }
}

//! Read access to users, tokens and the cluster's other access control data.

use std::sync::Arc;

use skein_common::{ConfigId, access::credential::HasCredentials as _};

use super::ClusterState;
use crate::access::{AccessState, SecretVersion};

impl ClusterState {
    #[must_use]
    pub fn access(&self) -> &AccessState {
        &self.access
    }

    /// Like [`ClusterState::access`]. The pointer changes only with the content.
    #[must_use]
    pub fn shared_access(&self) -> Arc<AccessState> {
        self.access.clone()
    }

    /// Describes the alert receivers, pools and settings that use a secret.
    #[must_use]
    pub fn credential_users(&self, secret: &str) -> Vec<String> {
        let receivers =
            self.alerts().config().receivers.iter().filter(|one| one.kind.secret_names().contains(secret));
        let pools = self.pools().filter(|pool| pool.spec.provider.secret_names().contains(secret));
        let pools = pools.map(|pool| format!("pool {}", pool.spec.name));
        receivers
            .map(|one| format!("receiver {}", one.name))
            .chain(pools)
            .chain(self.settings_with_secret(secret))
            .collect()
    }

    /// The version of a secret that a spec refers to.
    #[must_use]
    pub fn secret_version(&self, name: &str, id: ConfigId) -> Option<&SecretVersion> {
        self.access.secrets.get(name)?.versions.iter().find(|version| version.id == id)
    }
}

//! Read access to users, tokens and the cluster's other access control data.

use std::sync::Arc;

use skein_common::ConfigId;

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

    /// The version of a secret that a spec refers to.
    #[must_use]
    pub fn secret_version(&self, name: &str, id: ConfigId) -> Option<&SecretVersion> {
        self.access.secrets.get(name)?.versions.iter().find(|version| version.id == id)
    }
}

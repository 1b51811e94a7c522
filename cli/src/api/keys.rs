//! API calls for the cluster key.
//!
//! Invariant: a call that may have taken effect is never retried, because each call generates a new key.

use skein_proto::v1::{
    LockMastersRequest, ReplaceClusterKeyRequest, ReplaceClusterKeyResponse, UnlockMasterRequest,
};

use super::{ApiClient, cluster_key};
use crate::{failure::Failure, masters::RetrySafety};

impl ApiClient {
    /// Replaces the cluster key on all masters.
    pub async fn replace_cluster_key(&self) -> Result<ReplaceClusterKeyResponse, Failure> {
        call!(self, RetrySafety::WhenNotDone, cluster_key.replace_cluster_key(ReplaceClusterKeyRequest {}))
    }

    /// Locks the masters and returns the unlock key, or disables locking if `off` is set.
    pub async fn lock_masters(&self, off: bool) -> Result<String, Failure> {
        let request = LockMastersRequest { off };
        Ok(call!(self, RetrySafety::WhenNotDone, cluster_key.lock_masters(request))?.unlock_key)
    }

    /// Unlocks a locked master.
    pub async fn unlock_master(&self, unlock_key: String) -> Result<(), Failure> {
        let request = UnlockMasterRequest { unlock_key };
        call!(self, RetrySafety::WhenNotDone, cluster_key.unlock_master(request)).map(drop)
    }
}

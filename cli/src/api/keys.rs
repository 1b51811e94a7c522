//! API calls for the cluster key.
//!
//! Invariant: a call that may have taken effect is never retried, because each call generates a new key.

use skein_proto::v1;

use super::cluster_key;

wrappers! {
    /// Replaces the cluster key on all masters.
    fn replace_cluster_key() -> v1::ReplaceClusterKeyResponse =
        WhenNotDone cluster_key.replace_cluster_key(ReplaceClusterKeyRequest);

    /// Locks the masters and returns the unlock key, or disables locking if `off` is set.
    fn lock_masters(off: bool) -> String =
        WhenNotDone cluster_key.lock_masters(LockMastersRequest).unlock_key;

    /// Unlocks a locked master.
    fn unlock_master(unlock_key: String) =
        WhenNotDone cluster_key.unlock_master(UnlockMasterRequest);
}

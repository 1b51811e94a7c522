//! Startup of a locked master, which waits on its local socket for the unlock key.
//!
//! Invariant: the unlock key is accepted only from root on this machine or from the master's settings. Other masters
//! cannot distinguish this master from an attacker who has stolen its disk, so they never send it their key.
//!
//! See `security/key_files.rs` for the locked files.

use std::fs;

use skein_os::systemd;
use skein_proto::v1::{
    self,
    cluster_key_service_server::{ClusterKeyService, ClusterKeyServiceServer},
};
use skein_security::{
    TokenText,
    cluster_key::{ClusterKeyError, LockedKey},
};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status};

use super::{
    MasterConfig, StartError,
    ports::{API_FRAME_BYTES, drain, own_socket, serve},
    routes::{Handler, Routes, refuse},
};
use crate::{
    listener,
    security::{KEY_FILE, disable_core_dumps},
    status::CallError,
};

const UNLOCK: &str = "/skein.v1.ClusterKeyService/UnlockMaster";

/// Returns the unlock key as soon as it is received.
pub(super) async fn wait(locked: LockedKey, config: &MasterConfig) -> Result<TokenText, StartError> {
    let path = config.data_dir.join(KEY_FILE);
    let Some(socket) = &config.socket else { return Err(ClusterKeyError::Locked { path }.into()) };
    disable_core_dumps();
    let (found, mut unlock) = watch::channel(None);
    let stop = CancellationToken::new();
    let incoming = listener::accept_local(own_socket(socket)?);
    let keys = Routes::default()
        .with(ClusterKeyServiceServer::new(UnlockService { key: locked, found }))
        .into_handler();
    let only_unlock = Handler::new(move |request| match request.uri().path() {
        UNLOCK => keys.handle_request(request),
        _ => refuse(CallError::MasterLocked.into()),
    });
    let served = serve(incoming, only_unlock, API_FRAME_BYTES, stop.clone());
    tracing::warn!(
        name = config.name,
        "this master is locked and is waiting for its unlock key. Run skein cluster unlock as root on this machine"
    );
    // Otherwise systemd's startup timeout would stop the waiting master.
    systemd::ready();
    let key = unlock.wait_for(Option::is_some).await.ok().and_then(|key| key.clone());
    stop.cancel();
    drain(served).await;
    let _is_gone = fs::remove_file(socket);
    key.ok_or_else(|| ClusterKeyError::Locked { path }.into())
}

/// Serves only the call that unlocks the master.
struct UnlockService {
    key: LockedKey,
    found: watch::Sender<Option<TokenText>>,
}

#[tonic::async_trait]
impl ClusterKeyService for UnlockService {
    async fn unlock_master(
        &self,
        request: Request<v1::UnlockMasterRequest>,
    ) -> Result<Response<v1::UnlockMasterResponse>, Status> {
        let unlock = request.into_inner().unlock_key.parse::<TokenText>().ok();
        let unlock =
            unlock.filter(|unlock| self.key.open(unlock).is_some()).ok_or(CallError::WrongUnlockKey)?;
        self.found.send_replace(Some(unlock));
        Ok(Response::new(v1::UnlockMasterResponse {}))
    }

    async fn replace_cluster_key(
        &self,
        _request: Request<v1::ReplaceClusterKeyRequest>,
    ) -> Result<Response<v1::ReplaceClusterKeyResponse>, Status> {
        Err(CallError::MasterLocked.into())
    }

    async fn store_cluster_key(
        &self,
        _request: Request<v1::StoreClusterKeyRequest>,
    ) -> Result<Response<v1::StoreClusterKeyResponse>, Status> {
        Err(CallError::MasterLocked.into())
    }

    async fn lock_masters(
        &self,
        _request: Request<v1::LockMastersRequest>,
    ) -> Result<Response<v1::LockMastersResponse>, Status> {
        Err(CallError::MasterLocked.into())
    }
}

//! ClusterKeyService: rotates the cluster key, and locks it on the masters' disks.
//!
//! Invariant: every master has the new key on disk before the state refers to it, so no master can be left with only
//! the old key. If a master is unreachable, the rotation is aborted before anything has changed. Until a secret is
//! re-encrypted, the new key can decrypt it just as the old key did.
//!
//! See `security.rs` for how a master switches to the new key.

use std::{collections::BTreeSet, time::Duration};

use skein_common::{ConfigId, access::Digest};
use skein_master_consensus::store::Member;
use skein_master_state::{
    ClusterState, CommandKind, Rejection,
    access::{AccessCommand, AccessState, SealedVersion},
    certificates::SealedKey,
    command::Precondition,
};
use skein_proto::v1::{
    self, LockMastersRequest, LockMastersResponse, ReplaceClusterKeyRequest, ReplaceClusterKeyResponse,
    StoreClusterKeyRequest, StoreClusterKeyResponse, UnlockMasterRequest, UnlockMasterResponse,
    cluster_key_service_client::ClusterKeyServiceClient, cluster_key_service_server::ClusterKeyService,
};
use skein_security::{ClusterKey, TokenPurpose, TokenText, sealing};
use tokio::time::timeout;
use tonic::{Response, Status, transport::Endpoint};

use crate::{
    current_call::forwarded_request,
    grpc::{
        Api, Call, RpcResult,
        request::write::{MAX_TURNS, WriteResult},
    },
    security::{KeyChangeError, Security},
    status::CallError,
};

/// Maximum bytes of encrypted secrets in one command. A single secret can be half a megabyte.
const SECRETS_AT_ONCE: usize = 8 << 20;
/// Timeout for connecting to another master and having it write a small file.
const STORED_WITHIN: Duration = Duration::from_secs(5);

impl Api {
    /// Proposes a change with encrypted content. The change is rebuilt if the cluster key is rotated in the meantime.
    pub(crate) async fn change_encrypted(
        &self,
        command: impl Fn(&AccessState, &ClusterKey) -> Result<AccessCommand, CallError>,
    ) -> Result<WriteResult, CallError> {
        let mut turn = 0;
        loop {
            let state = self.store.snapshot();
            let key = self.security.key_of(state.access()).ok_or(CallError::NoClusterKey)?;
            let command = command(state.access(), &key)?;
            self.check_certificates(&CommandKind::Access(command.clone()))?;
            let changed = self.change_access(command).await;
            let is_stale = matches!(&changed, Err(CallError::Rejected(rejection)) if is_stale(rejection));
            if !is_stale || turn == MAX_TURNS {
                return changed;
            }
            turn += 1;
            self.store.linearize().await?;
        }
    }

    /// Stores the key on all masters that are not in `have`. Returns the operator-provided files that contain the old
    /// key.
    async fn distribute_key(
        &self,
        key: &ClusterKey,
        have: &mut BTreeSet<String>,
    ) -> Result<Vec<v1::OutdatedKeyFile>, CallError> {
        let own = self.store.status().name;
        let text = key.to_text();
        let members = self.store.status().members.into_iter();
        let lacking: Vec<Member> = members.filter(|member| !have.contains(&member.name)).collect();
        let (own, text) = (&own, &text);
        let stored = futures_util::future::join_all(lacking.iter().map(|member| async move {
            if member.name == *own { self.store_key(text).ok() } else { self.store_at(member, text).await }
        }));
        let (mut outdated, mut missing) = (Vec::new(), Vec::new());
        for (member, stored) in lacking.iter().zip(stored.await) {
            match stored {
                Some(answer) => {
                    have.insert(member.name.clone());
                    outdated.extend(answer.outdated_file);
                }
                None => missing.push(member.name.clone()),
            }
        }
        if missing.is_empty() {
            return Ok(outdated);
        }
        Err(CallError::MastersWithoutKey { names: missing.join(", ") })
    }

    async fn store_at(&self, member: &Member, text: &str) -> Option<StoreClusterKeyResponse> {
        let endpoint = Endpoint::from_shared(format!("http://{}", member.cluster_address)).ok()?;
        let channel = self.security.trust_with_key()?.connect_lazy(&endpoint.connect_timeout(STORED_WITHIN));
        let request = StoreClusterKeyRequest { cluster_key: text.to_owned() };
        let mut client = ClusterKeyServiceClient::new(channel);
        let stored = timeout(STORED_WITHIN, client.store_cluster_key(forwarded_request(request))).await;
        let status = match stored {
            Ok(Ok(answer)) => return Some(answer.into_inner()),
            Ok(Err(status)) => status,
            Err(_) => Status::deadline_exceeded("timed out waiting for a response"),
        };
        tracing::warn!(
            master = member.name,
            reason = status.message(),
            "a master did not save the new cluster key"
        );
        None
    }

    fn store_key(&self, text: &str) -> Result<StoreClusterKeyResponse, CallError> {
        let key = ClusterKey::parse(text).ok_or(KeyChangeError::Unrelated)?;
        self.security.store_next(key, self.store.snapshot().access())?;
        let outdated_file = self.security.given_key_file().map(|(given, new)| v1::OutdatedKeyFile {
            master: self.store.status().name,
            path: given.display().to_string(),
            new_path: new.display().to_string(),
        });
        Ok(StoreClusterKeyResponse { outdated_file })
    }

    /// Re-encrypts as many of the secrets that are not in `done` as fit into one command.
    fn reencrypt_batch(
        &self,
        state: &ClusterState,
        new: &ClusterKey,
        done: &mut BTreeSet<ConfigId>,
    ) -> Result<Vec<SealedVersion>, CallError> {
        let (mut again, mut bytes) = (Vec::new(), 0);
        let secrets = state.access().secrets.values().flat_map(|secret| {
            secret.versions.iter().map(|version| (secret.name.clone(), version.id, &version.sealed))
        });
        let acme_keys = state.acme().sealed_keys().map(|key| (SealedKey::name(key.id), key.id, &key.sealed));
        for (name, id, sealed) in secrets.chain(acme_keys).filter(|(_, id, _)| !done.contains(id)) {
            bytes += sealed.len();
            if bytes > SECRETS_AT_ONCE {
                break;
            }
            let content = self.security.open(&name, sealed);
            let content = content.ok_or_else(|| CallError::UnreadableSecret { name: name.clone() })?;
            again.push(SealedVersion {
                id,
                sealed: sealing::seal(new, &name, &content).into(),
                fingerprint: sealing::fingerprint(new, &name, &content),
            });
        }
        done.extend(again.iter().map(|version| version.id));
        Ok(again)
    }

    /// Makes `new`, which all masters already have, the current key, and re-encrypts all secrets with it.
    async fn use_key(&self, former: Option<Digest>, new: &ClusterKey) -> Result<(), CallError> {
        let pin = Some(new.pin());
        let (mut present, mut state) = (former, self.linearizable_state().await?);
        let mut done = BTreeSet::new();
        loop {
            let secrets = self.reencrypt_batch(&state, new, &mut done)?;
            if present == pin && secrets.is_empty() {
                return Ok(());
            }
            self.propose_key(present, new, &secrets).await?;
            if present != pin {
                // Secrets set from now on are encrypted with the new key, so only the secrets in this state remain.
                (present, state) = (pin, self.linearizable_state().await?);
            }
        }
    }

    async fn propose_key(
        &self,
        present: Option<Digest>,
        new: &ClusterKey,
        secrets: &[SealedVersion],
    ) -> Result<(), CallError> {
        loop {
            let state = self.linearizable_state().await?;
            let access = state.access();
            if access.cluster_key != present {
                return Err(CallError::KeyReplaced);
            }
            let unlock = self.security.unlock_key(access)?;
            let command = AccessCommand::ReplaceClusterKey {
                former: present,
                former_unlock_key: access.unlock_key.clone(),
                new: new.pin(),
                secrets: secrets.to_vec(),
                unlock_key: unlock.map(|unlock| Security::seal_unlock_key(new, &unlock).into()),
            };
            match self.change_access(command).await {
                // The masters were locked concurrently; retry.
                Err(CallError::Rejected(rejection)) if is_stale(&rejection) => {}
                changed => return changed.map(drop),
            }
        }
    }
}

fn is_stale(rejection: &Rejection) -> bool {
    matches!(rejection, Rejection::FailedPrecondition { precondition: Precondition::StaleKey, .. })
}

#[tonic::async_trait]
impl ClusterKeyService for Api {
    async fn replace_cluster_key(
        &self,
        _request: Call<ReplaceClusterKeyRequest>,
    ) -> RpcResult<ReplaceClusterKeyResponse> {
        self.cluster_key()?;
        if self.security.accepts_plain() {
            return Err(CallError::AcceptsPlain.into());
        }
        let state = self.linearizable_state().await?;
        let former = self.security.key_of(state.access()).ok_or(CallError::NoClusterKey)?;
        let new = former.successor();
        let (mut have, mut outdated_files) = (BTreeSet::new(), Vec::new());
        // Masters that were added in the meantime also need the key.
        while self.store.status().members.iter().any(|member| !have.contains(&member.name)) {
            outdated_files.extend(self.distribute_key(&new, &mut have).await?);
        }
        self.use_key(state.access().cluster_key, &new).await?;
        Ok(Response::new(ReplaceClusterKeyResponse { cluster_pin: new.pin().to_string(), outdated_files }))
    }

    async fn store_cluster_key(
        &self,
        request: Call<StoreClusterKeyRequest>,
    ) -> RpcResult<StoreClusterKeyResponse> {
        Ok(Response::new(self.store_key(&request.into_inner().cluster_key)?))
    }

    async fn lock_masters(&self, request: Call<LockMastersRequest>) -> RpcResult<LockMastersResponse> {
        let key = self.cluster_key()?;
        let unlock =
            (!request.into_inner().off).then(|| TokenText::generate(TokenPurpose::Unlock, key.pin()));
        let command = |access: &AccessState, key: &ClusterKey| {
            Ok(AccessCommand::SetUnlockKey {
                cluster_key: access.cluster_key,
                unlock_key: unlock.as_ref().map(|unlock| Security::seal_unlock_key(key, unlock).into()),
            })
        };
        self.change_encrypted(command).await?;
        let unlock_key = unlock.map(|unlock| unlock.to_string()).unwrap_or_default();
        Ok(Response::new(LockMastersResponse { unlock_key }))
    }

    async fn unlock_master(&self, _request: Call<UnlockMasterRequest>) -> RpcResult<UnlockMasterResponse> {
        Err(CallError::NotLocked.into())
    }
}

//! The gRPC API: one file per service, which decodes, executes and encodes each call, plus shared code.
//!
//! Invariant: the state machine and the planner receive only domain types, never wire types. Errors are returned
//! only as [`crate::status::CallError`].
//!
//! See `server/api_services.rs` for the servers and their limits.

mod access;
pub mod agent;
mod alert;
mod autoscale;
mod backup;
mod balance;
mod certificate;
pub mod cluster;
pub mod config;
mod console;
pub mod event;
mod image;
pub mod instance;
mod metrics;
pub mod network;
mod node;
pub mod pool;
pub mod request;
pub mod response;
mod route_hosts;
pub mod service;
mod stack;
pub mod usage;
mod volume;

use std::path::PathBuf;

use skein_master_consensus::{shared::ErasedArc, store::Store};
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status};

use crate::{
    backup::BackupManager,
    blocking,
    leadership::LeaderHandle,
    security::{Security, credentials::CredentialReader},
};
use instance::exec::ExecCalls;
use instance::logs::LogCalls;
use request::forward_to_leader::Forwarder;
use response::watch::WatchSpawner;

type Call<T> = Request<T>;
type RpcResult<T> = Result<Response<T>, Status>;

/// Like [`blocking::run`], for cancelable work. When the caller disconnects or the deadline passes, the call's future
/// is dropped, which `work` can detect with [`CallerPresence::is_waiting`].
async fn run_for_caller<T: Send + 'static>(work: impl FnOnce(&CallerPresence) -> T + Send + 'static) -> T {
    let caller = CallerPresence(CancellationToken::new());
    let _gone = caller.0.clone().drop_guard();
    blocking::run(move || work(&caller)).await
}

/// Indicates whether the caller is still waiting for the response.
struct CallerPresence(CancellationToken);

impl CallerPresence {
    fn is_waiting(&self) -> bool {
        !self.0.is_cancelled()
    }
}

/// Implements all services of the API. [`ErasedArc`], because the future of every call holds it.
#[derive(Debug, Clone)]
pub struct Api(ErasedArc<ApiParts>);

impl Api {
    #[must_use]
    pub fn new(parts: ApiParts) -> Self {
        Self(ErasedArc::new(parts))
    }
}

impl std::ops::Deref for Api {
    type Target = ApiParts;

    fn deref(&self) -> &ApiParts {
        &self.0
    }
}

/// The dependencies shared by all API services.
#[derive(Debug)]
pub struct ApiParts {
    store: Store,
    leader: LeaderHandle,
    watches: WatchSpawner,
    forwarder: Forwarder,
    logs: LogCalls,
    exec: ExecCalls,
    security: Security,
    credentials: CredentialReader,
    provider_dir: Option<PathBuf>,
    backups: BackupManager,
    backup_senders: backup::BackupStreamLimiter,
}

impl ApiParts {
    #[must_use]
    pub fn new(
        store: Store,
        leader: LeaderHandle,
        watches: WatchSpawner,
        security: Security,
        backups: BackupManager,
        credentials: CredentialReader,
        provider_dir: Option<PathBuf>,
    ) -> Self {
        let forwarder = Forwarder::new(store.clone(), leader.clone(), security.clone());
        let logs = LogCalls::new(store.clone(), forwarder.clone());
        let exec = ExecCalls::new(store.clone(), forwarder.clone());
        let backup_senders = backup::BackupStreamLimiter::default();
        Self {
            store,
            leader,
            watches,
            forwarder,
            logs,
            exec,
            security,
            credentials,
            provider_dir,
            backups,
            backup_senders,
        }
    }
}

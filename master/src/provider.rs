//! Providers create and delete the machines of node pools. One trait covers all kinds of provider.
//!
//! Invariant: every call completes or fails within the pool's call timeout, and every response is validated before use.
//! Calls may be retried, so they are idempotent: providers receive names or target sizes, never "one more".
//!
//! See `skein_master_planner::node_pools` for when providers are called.

pub mod dns;
pub mod exec;
pub mod externalgrpc;
pub mod r#static;

use std::{fmt, io, path::PathBuf, sync::Arc, time::Duration};

use skein_common::pool::{PoolSpec, ProviderSpec};
use skein_master_planner::node_pools::{NodeFailures, ProviderCall, ProviderListing};

use self::{exec::ExecutableProvider, externalgrpc::ExternalGrpc, r#static::StaticPoolProvider};
use crate::security::{
    credentials::{CredentialError, CredentialReader},
    pool_join_tokens::PoolJoinTokens,
};

/// Maximum number of machines of one provider; a longer list is treated as an error.
const MAX_MACHINES: usize = 10_000;
/// Maximum length of a name or an id.
const MAX_NAME: usize = 253;

/// Why a call to a provider failed.
#[derive(Debug, thiserror::Error)]
pub enum ProviderError {
    #[error("this master is not allowed to run provider programs: start the masters with --provider-dir")]
    NoFolder,
    #[error("failed to run {}", program.display())]
    Start { program: PathBuf, source: io::Error },
    #[error("{program} did not exit within {within:?}")]
    Hangs { program: String, within: Duration },
    #[error("{program} wrote more than {limit} bytes")]
    TooMuch { program: String, limit: u64 },
    #[error("{program} failed with {status}{said}")]
    Exit { program: String, status: String, said: String },
    #[error("the response from {who} is invalid: {reason}")]
    Garbage { who: String, reason: String },
    #[error("{method}: {status}")]
    Call { method: &'static str, status: String },
    #[error("{0}")]
    Refused(String),
    #[error(transparent)]
    Credential(#[from] CredentialError),
}

/// The operations that a pool's controller uses.
#[tonic::async_trait]
pub trait Provider: fmt::Debug + Send + Sync {
    /// Lists the existing machines. The caller fills in `at`.
    async fn list(&self) -> Result<ProviderListing, ProviderError>;
    /// Creates the nodes of the call that do not exist yet, and returns those that could not be created.
    async fn create(&self, call: &ProviderCall) -> NodeFailures;
    /// Deletes the nodes of the call. A node that does not exist is not a failure.
    async fn delete(&self, call: &ProviderCall) -> NodeFailures;
}

/// What providers need to know about this master.
#[derive(Debug, Clone, Default)]
pub struct ProviderContext {
    /// The directory of executables that may be run.
    pub folder: Option<PathBuf>,
    /// API addresses of the masters, for new nodes.
    pub masters: Vec<String>,
    /// Issues the join token that each new node of a secured cluster needs.
    pub tokens: Option<PoolJoinTokens>,
    pub credentials: CredentialReader,
}

/// Creates the provider of a pool.
#[must_use]
pub fn of(spec: &PoolSpec, context: &ProviderContext) -> Arc<dyn Provider> {
    match &spec.provider {
        ProviderSpec::Static => Arc::new(StaticPoolProvider),
        ProviderSpec::Exec(commands) => Arc::new(ExecutableProvider::new(spec, commands, context)),
        ProviderSpec::ExternalGrpc(server) => Arc::new(ExternalGrpc::new(spec, server)),
    }
}

/// Checks that a string is a valid machine name or ID.
fn check_word(what: &str, text: &str) -> Result<(), String> {
    let plain = !text.is_empty()
        && text.len() <= MAX_NAME
        && !text.chars().any(|c| c.is_whitespace() || c.is_control());
    if plain {
        Ok(())
    } else {
        Err(format!("{what} {:?} must be 1 to {MAX_NAME} characters without whitespace", cut(text)))
    }
}

/// Truncates a string that may be long.
fn cut(text: &str) -> String {
    text.trim().chars().take(300).collect()
}

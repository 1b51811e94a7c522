//! Providers create and delete the machines of node pools. One trait covers all kinds of provider.
//!
//! Invariant: every call completes or fails within the pool's call timeout, and every response is validated before use.
//! Calls may be retried, so they are idempotent: providers receive names or target sizes, never "one more".
//!
//! See `skein_master_planner::node_pools` for when providers are called.

mod boot_script;
pub mod dns;
pub mod entry_point;
pub mod exec;
pub mod externalgrpc;
mod hetzner;
pub mod r#static;

use std::{fmt, io, path::PathBuf, sync::Arc, time::Duration};

use futures_util::future::{BoxFuture, join_all};
use skein_common::{
    ClusterId,
    pool::{PoolNode, PoolSpec, ProviderSpec},
};
use skein_master_planner::{
    disruption::DeletionPermit,
    node_pools::{FRESH, NodeFailures, NodeOperation, ProviderCall, ProviderListing},
};
use skein_os::settings::with_causes;
use tokio::time::Instant;

use self::{
    exec::ExecutableProvider, externalgrpc::ExternalGrpc, hetzner::Hetzner, r#static::StaticPoolProvider,
};
use crate::security::{
    credentials::{CredentialError, CredentialReader},
    pool_join_tokens::PoolJoinTokens,
};

/// Maximum number of machines of one provider; a longer list is treated as an error.
const MAX_MACHINES: usize = 10_000;
/// Maximum length of a name or an id.
const MAX_NAME: usize = 253;
/// Maximum number of machines of one pool that are created or deleted concurrently.
const MAX_CONCURRENT: usize = 8;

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
    /// Deletes the permitted nodes. A node that does not exist is not a failure.
    async fn delete(&self, permit: DeletionPermit) -> NodeFailures;
}

/// What providers need to know about this master.
#[derive(Debug, Clone, Default)]
pub struct ProviderContext {
    /// The directory of executables that may be run.
    pub folder: Option<PathBuf>,
    pub cluster: Option<ClusterId>,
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
        ProviderSpec::Hetzner(settings) => Arc::new(Hetzner::new(spec, settings, context)),
        ProviderSpec::ExternalGrpc(server) => Arc::new(ExternalGrpc::new(spec, server)),
    }
}

/// Fails a list that is too old to be used when it arrives. The pool would otherwise stop without a reason.
pub(crate) async fn require_fresh(
    list: impl Future<Output = Result<ProviderListing, ProviderError>>,
) -> Result<ProviderListing, ProviderError> {
    let started = Instant::now();
    let listing = list.await?;
    if started.elapsed() < FRESH {
        return Ok(listing);
    }
    let limit = FRESH.as_secs();
    Err(ProviderError::Refused(format!("a list must take less than {limit} s, regardless of call_timeout")))
}

/// Runs an operation for the nodes of a call, in batches.
async fn for_each_node<'a>(
    call: &'a ProviderCall,
    operation: impl Fn(&'a PoolNode) -> BoxFuture<'a, Result<(), ProviderError>>,
) -> NodeFailures {
    let (mut failures, mut parts) = (NodeFailures::new(), call.nodes.chunks(MAX_CONCURRENT));
    while let Some(part) = parts.next() {
        let running: Vec<_> = part.iter().map(&operation).collect();
        let results = join_all(running).await;
        let failed: NodeFailures = part
            .iter()
            .zip(results)
            .filter_map(|(node, result)| Some((node.name.clone(), with_causes(&result.err()?))))
            .collect();
        // If no node of this batch could be created, the others are not tried, because each may take the full timeout.
        let is_hopeless = call.verb == NodeOperation::Create && failed.len() == part.len();
        if let Some(why) = failed.values().next().filter(|_| is_hopeless) {
            failures.extend(parts.by_ref().flatten().map(|node| (node.name.clone(), why.clone())));
        }
        failures.extend(failed);
    }
    failures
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

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_list_that_is_stale_on_arrival_fails() {
        for (takes, is_ok) in [(FRESH / 2, true), (FRESH, false)] {
            let list = async {
                tokio::time::advance(takes).await;
                Ok(ProviderListing::default())
            };
            assert_eq!(require_fresh(list).await.is_ok(), is_ok);
        }
    }
}

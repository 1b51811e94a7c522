//! The provider for nodes that operators add and remove manually.
//!
//! Invariant: this provider never creates or deletes machines, and the planner never requests that it do so.

use skein_master_planner::{
    disruption::DeletionPermit,
    node_pools::{NodeFailures, ProviderCall, ProviderListing},
};

use super::{Provider, ProviderError};

#[derive(Debug)]
pub struct StaticPoolProvider;

#[tonic::async_trait]
impl Provider for StaticPoolProvider {
    async fn list(&self) -> Result<ProviderListing, ProviderError> {
        Ok(ProviderListing::default())
    }

    async fn create(&self, call: &ProviderCall) -> NodeFailures {
        call.failed("a static pool cannot create nodes; add them manually")
    }

    async fn delete(&self, permit: DeletionPermit) -> NodeFailures {
        let call = &ProviderCall::from(permit);
        call.failed("a static pool cannot delete nodes; remove them manually")
    }
}

//! The provider for nodes that operators add and remove manually.
//!
//! Invariant: this provider never creates or deletes machines, and the planner never requests that it do so.

use skein_master_planner::node_pools::{Call, Failures, Listing};

use super::{Provider, ProviderError};

#[derive(Debug)]
pub struct Static;

#[tonic::async_trait]
impl Provider for Static {
    async fn list(&self) -> Result<Listing, ProviderError> {
        Ok(Listing::default())
    }

    async fn create(&self, call: &Call) -> Failures {
        call.failed("a static pool cannot create nodes; add them manually")
    }

    async fn delete(&self, call: &Call) -> Failures {
        call.failed("a static pool cannot delete nodes; remove them manually")
    }
}

//! API calls for the entry point.

use skein_proto::v1;

use super::{ApiClient, cluster};
use crate::{failure::Result, masters::RetrySafety};

impl ApiClient {
    pub async fn entry_point(&self) -> Result<v1::GetEntryPointResponse> {
        let request = v1::GetEntryPointRequest { consistency: self.consistency };
        call!(self, RetrySafety::Read, cluster.get_entry_point(request))
    }

    /// Returns the provider's error, which is empty if the call succeeded.
    pub async fn test_entry_point(&self, request: v1::TestEntryPointRequest) -> Result<String> {
        Ok(call!(self, RetrySafety::Resumable, cluster.test_entry_point(request))?.problem)
    }
}

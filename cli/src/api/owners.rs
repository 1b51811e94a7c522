//! API calls for the owners of names.

use skein_proto::v1::{self, Exemption, NameKind, Owner};

use super::{ApiClient, PAGE, missing, owners, request_id};
use crate::{failure::Failure, masters::RetrySafety};

impl ApiClient {
    pub async fn owners(&self) -> Result<Vec<Owner>, Failure> {
        let request = v1::ListOwnersRequest { page_size: PAGE, ..Default::default() };
        pages!(self, owners.list_owners(request), owners)
    }

    pub async fn set_owner(&self, owner: Owner) -> Result<Owner, Failure> {
        let request =
            v1::SetOwnerRequest { owner: Some(owner), request_id: request_id(), validate_only: false };
        call!(self, RetrySafety::Write, owners.set_owner(request), owner)
    }

    /// Returns the new owner if the name is still in use.
    pub async fn delete_owner(&self, kind: NameKind, name: String) -> Result<Option<Owner>, Failure> {
        let request = v1::DeleteOwnerRequest {
            kind: kind.into(),
            name,
            request_id: request_id(),
            validate_only: false,
        };
        Ok(call!(self, RetrySafety::Write, owners.delete_owner(request))?.owner)
    }

    pub async fn exemptions(&self) -> Result<Vec<Exemption>, Failure> {
        let request = v1::ListExemptionsRequest { page_size: PAGE, ..Default::default() };
        pages!(self, owners.list_exemptions(request), exemptions)
    }
}

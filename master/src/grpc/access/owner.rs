//! The OwnerService handlers.

use std::collections::BTreeSet;

use skein_master_state::{
    CommandKind,
    authorization::{Exemption, exemptions},
    owners::{NameKind, Owner},
};
use skein_proto::v1::{
    self, DeleteOwnerRequest, DeleteOwnerResponse, ListExemptionsRequest, ListExemptionsResponse,
    ListOwnersRequest, ListOwnersResponse, SetOwnerRequest, SetOwnerResponse,
    owner_service_server::OwnerService,
};
use tonic::Response;

use crate::{
    blocking,
    grpc::{
        Api, Call, RpcResult,
        request::write::RequestValidator,
        response::page::{PageRequest, cut_by_key},
    },
    status::CallError,
};

#[tonic::async_trait]
impl OwnerService for Api {
    async fn list_owners(&self, request: Call<ListOwnersRequest>) -> RpcResult<ListOwnersResponse> {
        let request = request.into_inner();
        let page = PageRequest::decode(request.page_size, &request.page_token, "owners")?;
        let state = self.linearizable_state().await?;
        let owners = blocking::run(move || state.owners()).await;
        let page = cut_by_key(
            page,
            owners.entries().map(|(kind, name, owner)| (format!("{kind} {name}"), view(kind, name, owner))),
        );
        Ok(Response::new(ListOwnersResponse { owners: page.items, next_page_token: page.next_token }))
    }

    async fn set_owner(&self, request: Call<SetOwnerRequest>) -> RpcResult<SetOwnerResponse> {
        let SetOwnerRequest { owner, request_id, validate_only } = request.into_inner();
        let owner = owner.unwrap_or_default();
        let stacks = Some(owner.stacks.iter().cloned().collect());
        let owner = self.change_owner(owner.kind(), &owner.name, stacks, request_id, validate_only).await?;
        Ok(Response::new(SetOwnerResponse { owner }))
    }

    async fn delete_owner(&self, request: Call<DeleteOwnerRequest>) -> RpcResult<DeleteOwnerResponse> {
        let request = request.into_inner();
        let owner = self
            .change_owner(request.kind(), &request.name, None, request.request_id, request.validate_only)
            .await?;
        Ok(Response::new(DeleteOwnerResponse { owner }))
    }

    async fn list_exemptions(
        &self,
        request: Call<ListExemptionsRequest>,
    ) -> RpcResult<ListExemptionsResponse> {
        let request = request.into_inner();
        let page = PageRequest::decode(request.page_size, &request.page_token, "exemptions")?;
        let state = self.linearizable_state().await?;
        let keyed = |Exemption { object, user, denial }| {
            (format!("{object} {denial}"), v1::Exemption { object, user, denial: denial.to_string() })
        };
        let page = cut_by_key(page, blocking::run(move || exemptions(&state)).await.into_iter().map(keyed));
        Ok(Response::new(ListExemptionsResponse { exemptions: page.items, next_page_token: page.next_token }))
    }
}

impl Api {
    /// Returns the name's owner after the change.
    async fn change_owner(
        &self,
        kind: v1::NameKind,
        name: &str,
        stacks: Option<BTreeSet<String>>,
        request_id: String,
        validate_only: bool,
    ) -> Result<Option<v1::Owner>, CallError> {
        let mut checks = RequestValidator::default();
        let kind =
            checks.required(if stacks.is_some() { "owner.kind" } else { "kind" }, kind_from_wire(kind));
        let write = checks.write(request_id, validate_only, &("set_owner", kind, name, &stacks))?;
        let Some(kind) = kind else { return Ok(None) };
        let name = kind.normalize(name);
        let written =
            write.run(&self.store, CommandKind::SetOwner { kind, name: name.clone(), stacks }).await?;
        Ok(written.state.owners().exact(kind, &name).map(|owner| view(kind, &name, owner)))
    }
}

const fn kind_from_wire(kind: v1::NameKind) -> Option<NameKind> {
    Some(match kind {
        v1::NameKind::Unspecified => return None,
        v1::NameKind::Service => NameKind::Service,
        v1::NameKind::Config => NameKind::Config,
        v1::NameKind::Secret => NameKind::Secret,
        v1::NameKind::Volume => NameKind::Volume,
        v1::NameKind::Backup => NameKind::Backup,
        v1::NameKind::Host => NameKind::Host,
        v1::NameKind::Port => NameKind::Port,
        v1::NameKind::Network => NameKind::Network,
    })
}

fn view(kind: NameKind, name: &str, owner: &Owner) -> v1::Owner {
    let kind = match kind {
        NameKind::Service => v1::NameKind::Service,
        NameKind::Config => v1::NameKind::Config,
        NameKind::Secret => v1::NameKind::Secret,
        NameKind::Volume => v1::NameKind::Volume,
        NameKind::Backup => v1::NameKind::Backup,
        NameKind::Host => v1::NameKind::Host,
        NameKind::Port => v1::NameKind::Port,
        NameKind::Network => v1::NameKind::Network,
    };
    v1::Owner {
        kind: kind.into(),
        name: name.to_owned(),
        stacks: owner.stacks.iter().cloned().collect(),
        retained: owner.retained_since.is_some(),
    }
}

//! Users, tokens and secrets of the fake masters. A call without a token is rejected unless it came through a socket.

use std::sync::OnceLock;

use skein_common::access::Digest;
use skein_proto::v1::{self, TokenKind, access_service_server::AccessService};
use skein_security::{TokenPurpose, TokenText};
use tonic::{Code, Request, Response, Status, transport::server::UdsConnectInfo};

use super::{FakeMasterServer, FakeResult, not_found, status};

/// Returns the token that every login receives.
pub fn api_token() -> String {
    static TOKEN: OnceLock<String> = OnceLock::new();
    TOKEN.get_or_init(|| TokenText::generate(TokenPurpose::Api, Digest([7; 32])).to_string()).clone()
}

/// Returns the token of a call.
fn bearer<T>(request: &Request<T>) -> Result<String, Status> {
    if request.extensions().get::<UdsConnectInfo>().is_some() {
        return Ok("root".to_owned());
    }
    let header = request.metadata().get("authorization").and_then(|value| value.to_str().ok());
    let token = header.and_then(|value| value.strip_prefix("Bearer "));
    token
        .map(str::to_owned)
        .ok_or_else(|| status(Code::Unauthenticated, "UNAUTHENTICATED", "this call needs a token"))
}

#[tonic::async_trait]
impl AccessService for FakeMasterServer {
    async fn login(&self, request: Request<v1::LoginRequest>) -> FakeResult<v1::LoginResponse> {
        let world = self.call("login", request.into_inner().token)?;
        let user = world.users.first().cloned();
        Ok(Response::new(v1::LoginResponse { token: api_token(), user, expires_at: None }))
    }

    async fn get_authority(
        &self,
        _: Request<v1::GetAuthorityRequest>,
    ) -> FakeResult<v1::GetAuthorityResponse> {
        drop(self.call("get_authority", "")?);
        let certificate = "-----BEGIN CERTIFICATE-----\n".to_owned();
        Ok(Response::new(v1::GetAuthorityResponse { certificate }))
    }

    async fn get_security(&self, _: Request<v1::GetSecurityRequest>) -> FakeResult<v1::GetSecurityResponse> {
        drop(self.call("get_security", "")?);
        Ok(Response::new(v1::GetSecurityResponse {
            has_cluster_key: true,
            requires_tls: false,
            nodes_without_key: vec!["n2".to_owned()],
            plain_clients: vec![v1::PlainClient {
                address: "10.0.0.9".to_owned(),
                call: "NodeService/ListNodes".to_owned(),
                at: None,
            }],
        }))
    }

    async fn require_tls(
        &self,
        request: Request<v1::RequireTlsRequest>,
    ) -> FakeResult<v1::RequireTlsResponse> {
        drop(self.call("require_tls", request.into_inner().force)?);
        Ok(Response::new(v1::RequireTlsResponse {}))
    }

    async fn get_caller(&self, request: Request<v1::GetCallerRequest>) -> FakeResult<v1::GetCallerResponse> {
        let token = bearer(&request)?;
        let world = self.call("get_caller", &token)?;
        let user = world.users.first().filter(|_| token != "root").cloned();
        Ok(Response::new(v1::GetCallerResponse { user }))
    }

    async fn set_user(&self, request: Request<v1::SetUserRequest>) -> FakeResult<v1::SetUserResponse> {
        let user = request.into_inner().user.unwrap_or_default();
        let mut world = self.call("set_user", &user.name)?;
        world.users.retain(|known| known.name != user.name);
        world.users.push(user.clone());
        Ok(Response::new(v1::SetUserResponse { user: Some(user) }))
    }

    async fn list_users(&self, _: Request<v1::ListUsersRequest>) -> FakeResult<v1::ListUsersResponse> {
        Ok(Response::new(v1::ListUsersResponse {
            users: self.call("list_users", "")?.users.clone(),
            ..Default::default()
        }))
    }

    async fn delete_user(
        &self,
        request: Request<v1::DeleteUserRequest>,
    ) -> FakeResult<v1::DeleteUserResponse> {
        let name = request.into_inner().name;
        let world = self.call("delete_user", &name)?;
        let known = world.users.iter().any(|user| user.name == name);
        if known { Ok(Response::new(v1::DeleteUserResponse {})) } else { Err(not_found("user", &name)) }
    }

    /// The token contains its kind and user, so that tests can compare whole lines.
    async fn create_token(
        &self,
        request: Request<v1::CreateTokenRequest>,
    ) -> FakeResult<v1::CreateTokenResponse> {
        let request = request.into_inner();
        let life = request.valid_for.map(|life| life.seconds);
        let key = format!("{} {life:?} {} {}", request.user, request.uses, request.node_name);
        drop(self.call("create_token", key)?);
        let token = match request.kind() {
            TokenKind::Login => "skl_1",
            TokenKind::Api => "skt_1",
            _ => "skj_1",
        };
        let end = prost_types::Timestamp { seconds: 86_400, nanos: 0 };
        Ok(Response::new(v1::CreateTokenResponse {
            token: token.to_owned(),
            info: Some(v1::Token { kind: request.kind, expires_at: Some(end), ..Default::default() }),
            api_addresses: vec!["m1:7070".to_owned(), "m2:7070".to_owned()],
            cluster_pin: "0707".to_owned(),
        }))
    }

    async fn list_tokens(
        &self,
        request: Request<v1::ListTokensRequest>,
    ) -> FakeResult<v1::ListTokensResponse> {
        drop(self.call("list_tokens", request.into_inner().user)?);
        Ok(Response::new(v1::ListTokensResponse::default()))
    }

    async fn revoke_token(
        &self,
        request: Request<v1::RevokeTokenRequest>,
    ) -> FakeResult<v1::RevokeTokenResponse> {
        drop(self.call("revoke_token", request.into_inner().token)?);
        Ok(Response::new(v1::RevokeTokenResponse {}))
    }
}

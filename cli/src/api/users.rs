//! API calls for users and tokens.
//!
//! Invariant: a command never creates a token twice, because the first token would remain valid without anyone knowing
//! it.

use skein_proto::v1::{self, CreateTokenRequest, CreateTokenResponse, Token, User};

use super::{ApiClient, PAGE, access, missing};
use crate::{failure::Failure, masters::RetrySafety};

impl ApiClient {
    /// Exchanges a single-use login token for an API token.
    pub async fn log_in(&self, token: String) -> Result<v1::LoginResponse, Failure> {
        call!(self, RetrySafety::WhenNotDone, access.login(v1::LoginRequest { token }))
    }

    /// Returns the status of the migration to TLS, as seen by the responding master.
    pub async fn security(&self) -> Result<v1::GetSecurityResponse, Failure> {
        call!(self, RetrySafety::Read, access.get_security(v1::GetSecurityRequest {}))
    }

    /// Permanently disables plaintext connections.
    pub async fn require_tls(&self, force: bool) -> Result<(), Failure> {
        call!(self, RetrySafety::Write, access.require_tls(v1::RequireTlsRequest { force })).map(drop)
    }

    /// Returns the cluster's CA certificate in PEM format.
    pub async fn authority(&self) -> Result<String, Failure> {
        Ok(call!(self, RetrySafety::Read, access.get_authority(v1::GetAuthorityRequest {}))?.certificate)
    }

    /// Returns the calling user, which is `None` for root on a master and in clusters without users.
    pub async fn caller(&self) -> Result<v1::GetCallerResponse, Failure> {
        call!(self, RetrySafety::Read, access.get_caller(v1::GetCallerRequest {}))
    }

    /// Creates or changes a user.
    pub async fn set_user(&self, user: User) -> Result<User, Failure> {
        let request = v1::SetUserRequest { read_all_stacks: !user.restricted, user: Some(user) };
        call!(self, RetrySafety::Write, access.set_user(request), user)
    }

    pub async fn users(&self) -> Result<Vec<User>, Failure> {
        let request = v1::ListUsersRequest { page_size: PAGE, ..Default::default() };
        pages!(self, access.list_users(request), users)
    }

    pub async fn delete_user(&self, name: &str) -> Result<(), Failure> {
        let request = v1::DeleteUserRequest { name: name.to_owned() };
        call!(self, RetrySafety::WhenNotDone, access.delete_user(request)).map(drop)
    }

    pub async fn create_token(&self, request: CreateTokenRequest) -> Result<CreateTokenResponse, Failure> {
        call!(self, RetrySafety::WhenNotDone, access.create_token(request))
    }

    /// Returns a user's tokens, or all user and join tokens if `user` is empty.
    pub async fn tokens(&self, user: &str) -> Result<Vec<Token>, Failure> {
        let request = v1::ListTokensRequest { user: user.to_owned(), page_size: PAGE, ..Default::default() };
        pages!(self, access.list_tokens(request), tokens)
    }

    /// Returns the time against which tokens expire.
    pub async fn token_clock(&self) -> Result<Option<prost_types::Timestamp>, Failure> {
        let request = v1::ListTokensRequest { page_size: 1, ..Default::default() };
        Ok(call!(self, RetrySafety::Read, access.list_tokens(request))?.cluster_time)
    }

    /// `token` is a token ID or the token itself.
    pub async fn revoke_token(&self, token: &str) -> Result<(), Failure> {
        let request = v1::RevokeTokenRequest { token: token.to_owned() };
        call!(self, RetrySafety::WhenNotDone, access.revoke_token(request)).map(drop)
    }
}

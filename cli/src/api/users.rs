//! API calls for users and tokens.
//!
//! Invariant: a command never creates a token twice, because the first token would remain valid without anyone knowing
//! it.

use skein_proto::v1::{self, Token, User};

use super::{ApiClient, access, missing};
use crate::{failure::Result, masters::RetrySafety};

wrappers! {
    /// Exchanges a single-use login token for an API token.
    fn log_in(token: String) -> v1::LoginResponse =
        WhenNotDone access.login(LoginRequest);

    /// Returns the status of the migration to TLS, as seen by the responding master.
    fn security() -> v1::GetSecurityResponse =
        Read access.get_security(GetSecurityRequest);

    /// Permanently disables plaintext connections.
    fn require_tls(force: bool) =
        Write access.require_tls(RequireTlsRequest);

    /// Returns the cluster's CA certificate in PEM format.
    fn authority() -> String =
        Read access.get_authority(GetAuthorityRequest).certificate;

    /// Returns the calling user, which is `None` for root on a master and in clusters without users.
    fn caller() -> v1::GetCallerResponse =
        Read access.get_caller(GetCallerRequest);

    fn users() -> Vec<User> =
        Pages access.list_users(ListUsersRequest { page_size }).users;

    fn delete_user(name: &str) =
        WhenNotDone access.delete_user(DeleteUserRequest);

    /// Returns a user's tokens, or all user and join tokens if `user` is empty.
    fn tokens(user: &str) -> Vec<Token> =
        Pages access.list_tokens(ListTokensRequest { page_size }).tokens;

    /// `token` is a token ID or the token itself.
    fn revoke_token(token: &str) =
        WhenNotDone access.revoke_token(RevokeTokenRequest);
}

forwarders! {
    fn create_token(CreateTokenRequest) -> v1::CreateTokenResponse = WhenNotDone access.create_token;
}

impl ApiClient {
    /// Creates or changes a user.
    pub async fn set_user(&self, user: User) -> Result<User> {
        let request = v1::SetUserRequest { read_all_stacks: !user.restricted, user: Some(user) };
        call!(self, RetrySafety::Write, access.set_user(request), user)
    }

    /// Returns the time against which tokens expire.
    pub async fn token_clock(&self) -> Result<Option<prost_types::Timestamp>> {
        let request = v1::ListTokensRequest { page_size: 1, ..Default::default() };
        Ok(call!(self, RetrySafety::Read, access.list_tokens(request))?.cluster_time)
    }
}

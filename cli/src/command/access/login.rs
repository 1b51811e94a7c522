//! `skein login`, `skein logout` and `skein whoami`.
//!
//! Invariant: a login token is single-use, so the API token is stored before anything else can fail.

use std::{path::Path, time::Duration};

use skein_output::access::rights;
use skein_proto::v1::LoginResponse;
use skein_security::{TokenPurpose, TokenText};

use crate::{
    api::ApiClient,
    app::App,
    connection::ClientCredentials,
    failure::{Failure, Result},
    target::{
        self, ConnectionTarget, PIN,
        contexts::{self, ClusterContext},
    },
    terminal::Terminal,
};

/// The longest delay of a command's exit by [`follow_masters`]. Shorter than the time after which a wait is reported.
const MASTERS_WITHIN: Duration = Duration::from_millis(900);

/// Log in to a cluster
///
/// An admin generates the full login command with skein user add or skein user login. It can be used only once. skein
/// stores the credentials in a context (see skein context) and makes it the current context.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  skein login skl_...@10.0.0.1:7070
  skein login skl_...@10.0.0.1:7070,10.0.0.2:7070 --context prod")]
pub struct LoginArgs {
    /// Login token and master addresses
    #[arg(value_name = "TOKEN@HOST:PORT,...")]
    pub token: String,
}

/// Remove a context's credentials from this machine
///
/// The token remains valid until an admin revokes it with skein token rm.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  skein logout\n  skein logout --context prod")]
pub struct LogoutArgs {}

/// Show the current user and their permissions
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:\n  skein whoami")]
pub struct WhoamiArgs {}

impl LoginArgs {
    fn parse(&self) -> Result<(TokenText, Vec<String>)> {
        let incomplete = || {
            // A token must not appear in logs.
            let typed = if self.token.starts_with("sk") { "this" } else { &self.token };
            usage!(
                "{typed} is not a complete login: expected skl_...@HOST:PORT\n\
                 next: ask an admin to run skein user login NAME; to log in to an image registry, use skein \
                 secret set registry.HOST, or docker login on each node"
            )
        };
        let (token, addresses) = self.token.split_once('@').ok_or_else(incomplete)?;
        let token = token.parse::<TokenText>().map_err(|error| usage!("{error}"))?;
        match token.purpose {
            TokenPurpose::Login => {}
            TokenPurpose::Join => {
                return Err(usage!(
                    "this is a join token, which adds a machine to the cluster\n\
                     next: skein join skj_...@HOST:PORT"
                ));
            }
            TokenPurpose::Unlock => {
                return Err(usage!(
                    "this is an unlock key for a master\nnext: run skein cluster unlock on that master's machine"
                ));
            }
            TokenPurpose::Api => {
                return Err(usage!(
                    "this is an API token, not a login token\nnext: set SKEIN_TOKEN and SKEIN_CLUSTER_PIN"
                ));
            }
        }
        let addresses: Vec<String> = addresses.split(',').map(str::to_owned).collect();
        Ok((token, target::parse(&addresses)?))
    }

    /// Returns the masters of the cluster that the token belongs to.
    ///
    /// # Errors
    /// When the token or an address is invalid.
    pub fn target(&self) -> Result<ConnectionTarget> {
        let (token, addresses) = self.parse()?;
        let pin = token.pin.ok_or_else(|| usage!("the token does not identify a cluster"))?;
        let access = ClientCredentials::encrypted(pin, None).map_err(Failure::Failed)?;
        Ok(ConnectionTarget { addresses, access })
    }
}

/// # Errors
/// When the masters reject the token, or the login cannot be stored.
pub async fn run(app: &App, args: &LoginArgs) -> Result<()> {
    log_in(app, args).await?;
    app.terminal.note("next: skein service ls, or skein --help");
    Ok(())
}

/// Returns a client with the new credentials.
///
/// # Errors
/// As [`run`].
pub async fn log_in(app: &App, args: &LoginArgs) -> Result<ApiClient> {
    let (token, addresses) = args.parse()?;
    let path = contexts::path(&app.environment);
    let mut contexts = contexts::load(&path)?;
    let LoginResponse { token: received, user, .. } = app.api.log_in(token.to_string()).await?;
    let pin = token.pin.map(|pin| pin.to_string());
    let mut login = ClusterContext { masters: addresses, pin, token: Some(received) };
    let name = contexts.log_in(app.context.as_deref(), login.clone());
    contexts::save(&path, &contexts)?;
    let api = client(app, &token, &login)?;
    for address in all_masters(&api).await {
        if !login.masters.contains(&address) {
            login.masters.push(address);
        }
    }
    contexts.log_in(Some(&name), login);
    contexts::save(&path, &contexts)?;
    let user = user.unwrap_or_default();
    app.print_done(
        &user,
        &format!("logged in as {} ({}); {name} is the current context", user.name, rights(&user)),
    )?;
    Ok(api)
}

/// Stores the cluster's new pin after a key rotation. The old pin remains valid for a long time, but anyone who has the
/// old key could use it to impersonate a master.
pub fn follow_cluster_key(app: &App) {
    let access = app.api.masters.access();
    let Some((former, new)) = access.pin().zip(access.successor()) else { return };
    let path = contexts::path(&app.environment);
    let stored = contexts::load(&path).and_then(|mut contexts| {
        let is_known = contexts.replace_pin(former, new);
        if is_known { contexts::save(&path, &contexts).map(|()| true) } else { Ok(false) }
    });
    match stored {
        Ok(true) => {}
        Ok(false) => app.terminal.note(&format!("the cluster key was rotated: set {PIN}={new}")),
        Err(failure) => {
            app.terminal.print_stderr(&format!("failed to save the new cluster pin: {failure}"));
        }
    }
}

/// Stores the addresses of masters that have joined since the login, so that commands survive the loss of the others.
/// The next command repeats this after a failure.
pub async fn follow_masters(app: &App) {
    let Some(pin) = app.api.masters.access().pin().filter(|_| app.api.masters.was_reached()) else { return };
    let path = contexts::path(&app.environment);
    if !path.exists() || app.api.masters.is_tunneled() {
        return;
    }
    let Ok(Ok(status)) = tokio::time::timeout(MASTERS_WITHIN, app.api.status()).await else { return };
    let masters: Vec<_> = status.members.into_iter().map(|member| member.api_address).collect();
    if let Ok(mut contexts) = contexts::load(&path)
        && contexts.learn_masters(pin, app.api.masters.addresses(), &masters)
    {
        let _ = contexts::save(&path, &contexts);
    }
}

fn client(app: &App, token: &TokenText, login: &ClusterContext) -> Result<ApiClient> {
    let received = login.token.as_ref().and_then(|text| text.parse::<TokenText>().ok());
    let access = token.pin.map(|pin| ClientCredentials::encrypted(pin, received.as_ref()));
    let access = access.transpose().map_err(Failure::Failed)?.unwrap_or_default();
    Ok(ApiClient::silent(login.masters.clone(), access, app.api.masters.retry_timeout()))
}

/// Returns the addresses of all masters, or none if the request fails.
async fn all_masters(api: &ApiClient) -> Vec<String> {
    if api.masters.is_tunneled() {
        return Vec::new();
    }
    let status = api.status().await.unwrap_or_default();
    let addresses = status.members.into_iter().map(|member| member.api_address);
    addresses.filter(|address| !address.is_empty()).collect()
}

/// # Errors
/// When there is no such context, or the file cannot be written.
pub fn log_out(terminal: &Terminal, path: &Path, context: Option<&str>) -> Result<()> {
    let mut contexts = contexts::load(path)?;
    let (name, was_logged_in) = contexts.log_out(context)?;
    if !was_logged_in {
        return Ok(terminal.print_line(&format!("not logged in to {name}"))?);
    }
    contexts::save(path, &contexts)?;
    terminal.print_line(&format!("logged out of {name}"))?;
    terminal.note("the token remains valid until an admin revokes it with skein token rm ID");
    Ok(())
}

/// # Errors
/// Any error that the masters return.
pub async fn who_am_i(app: &App) -> Result<()> {
    let caller = app.api.caller().await?;
    match &caller.user {
        _ if !app.is_table() => app.print_one(&caller),
        Some(user) => Ok(app.terminal.print_line(&format!("{}: {}", user.name, rights(user)))?),
        None => Ok(app.terminal.print_line("you have full access")?),
    }
}

#[cfg(test)]
mod tests {
    use skein_common::access::Digest;

    use super::*;

    #[test]
    fn login_token_provides_the_cluster_pin_and_masters() {
        let parse = |token: String| LoginArgs { token }.parse();
        let text = |purpose| TokenText::generate(purpose, Digest([7; 32])).to_string();
        let login = text(TokenPurpose::Login);
        let (token, addresses) = parse(format!("{login}@m1,m2:80")).unwrap();
        assert_eq!(
            (token.pin, addresses),
            (Some(Digest([7; 32])), vec!["m1:7070".to_owned(), "m2:80".to_owned()])
        );
        for (typed, said) in [
            (login.clone(), "this is not a complete login"),
            (format!("{}@m1", &login[..70]), "incomplete token"),
            (format!("{}@m1", text(TokenPurpose::Join)), "skein join"),
            (format!("{}@m1", text(TokenPurpose::Api)), "SKEIN_TOKEN"),
            (format!("{login}@"), "HOST:PORT"),
            ("registry.example".to_owned(), "docker login"),
        ] {
            let failure = parse(typed.clone()).unwrap_err();
            assert_eq!(failure.exit_code(), 64);
            let message = failure.to_string();
            assert!(message.contains(said) && !message.contains(&login), "{typed}: {message}");
        }
    }
}

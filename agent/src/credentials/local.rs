//! Joins the master on the same machine without a user-supplied token, since root may use the master's local socket.

use std::{
    fs, io,
    path::{Path, PathBuf},
    time::Duration,
};

use skein_proto::v1::{CreateTokenRequest, TokenKind, access_service_client::AccessServiceClient};
use tokio::time::sleep;
use tonic::transport::Endpoint;

use super::JoinTarget;

/// The directory of the masters' local sockets.
const SOCKETS: &str = "/run/skein";
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// The master on this machine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LocalMaster {
    /// Any master that has a socket in the default directory.
    Any,
    Socket(PathBuf),
}

impl LocalMaster {
    /// Parses `local` and `unix:/path`. Returns `None` for any other string.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        match text.trim() {
            "local" => Some(Self::Any),
            other => other.strip_prefix("unix:").map(|path| Self::Socket(path.into())),
        }
    }

    /// Waits for the master, then requests a token that only this node can use.
    pub async fn token(&self, node: &str) -> JoinTarget {
        let mut said = String::new();
        loop {
            match self.ask(node).await {
                Ok(target) => return target,
                Err(reason) if reason != said => {
                    tracing::info!(reason, "waiting for the master on this machine");
                    said = reason;
                }
                Err(_) => {}
            }
            sleep(RETRY_AFTER).await;
        }
    }

    async fn ask(&self, node: &str) -> Result<JoinTarget, String> {
        let sockets = match self {
            Self::Any => sockets(Path::new(SOCKETS)).map_err(|error| format!("{SOCKETS}: {error}"))?,
            Self::Socket(path) => vec![path.clone()],
        };
        let mut reason = format!("no master socket found in {SOCKETS}");
        for socket in sockets {
            match ask(&socket, node).await {
                Ok(target) => return Ok(target),
                Err(error) => reason = format!("{}: {error}", socket.display()),
            }
        }
        Err(reason)
    }
}

async fn ask(socket: &Path, node: &str) -> Result<JoinTarget, String> {
    let endpoint = Endpoint::from_shared(format!("unix:{}", socket.display()));
    let channel = endpoint.map_err(|error| error.to_string())?.connect_lazy();
    let request = CreateTokenRequest {
        kind: TokenKind::Node.into(),
        uses: 1,
        node_name: node.to_owned(),
        allow_rename: true,
        note: "the master's own machine".to_owned(),
        ..CreateTokenRequest::default()
    };
    let answer = AccessServiceClient::new(channel).create_token(request).await;
    let answer = answer.map_err(|status| status.message().to_owned())?.into_inner();
    // A master that has just started does not know its own address yet.
    if answer.api_addresses.is_empty() {
        return Err("the master is still starting".to_owned());
    }
    let token =
        answer.token.parse().map_err(|error: skein_security::token::InvalidToken| error.to_string())?;
    Ok(JoinTarget { token, masters: answer.api_addresses })
}

/// Lists the sockets of masters on this machine. Some may be stale, left behind by a master that crashed.
fn sockets(folder: &Path) -> io::Result<Vec<PathBuf>> {
    let entries = fs::read_dir(folder)?.map(|entry| entry.map(|entry| entry.path()));
    let mut sockets = entries.collect::<io::Result<Vec<_>>>()?;
    sockets.retain(|path| path.extension().is_some_and(|extension| extension == "sock"));
    sockets.sort_unstable();
    Ok(sockets)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_local_and_unix_targets_are_parsed() {
        assert_eq!(LocalMaster::parse(" local "), Some(LocalMaster::Any));
        assert_eq!(LocalMaster::parse("unix:/run/m1.sock"), Some(LocalMaster::Socket("/run/m1.sock".into())));
        assert_eq!(LocalMaster::parse("skj_abc@m1:7070"), None);
    }

    #[test]
    fn socket_discovery_ignores_other_files() {
        let folder = tempfile::tempdir().unwrap();
        for name in ["notes", "m2.sock", "m1.sock"] {
            fs::write(folder.path().join(name), "").unwrap();
        }
        assert_eq!(
            sockets(folder.path()).unwrap(),
            ["m1.sock", "m2.sock"].map(|name| folder.path().join(name))
        );
        assert!(sockets(&folder.path().join("missing")).is_err());
    }
}

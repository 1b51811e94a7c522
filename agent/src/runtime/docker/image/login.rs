//! The registry credentials that `docker login` has stored on this node.
//!
//! Invariant: they are read for each pull, so that a new login takes effect immediately, and are neither cached nor
//! logged. If the file cannot be read, this is logged once, and images are pulled anonymously.
//!
//! Credential helpers (`credsStore`, `credHelpers`) are not supported, because they are meant for desktops.

use std::{
    collections::BTreeMap,
    env, fs, io,
    path::{Path, PathBuf},
    sync::Arc,
};

use base64::{Engine, engine::general_purpose::STANDARD};
use bollard::auth::DockerCredentials;
use parking_lot::Mutex;
use serde::Deserialize;
use skein_common::image::{HUB, HUB_HOST, login_secret, registry};
use tokio::task;

use crate::runtime::RegistryLogin;

/// Docker Hub, as `docker login` stores it.
const HUB_KEY: &str = "https://index.docker.io/v1/";
const FILE: &str = "config.json";
/// The home directory if `HOME` is unset, as it is for system services that run as root.
const HOME_OF_ROOT: &str = "/root";

/// Parts of the messages that registries send to clients without valid credentials.
const REFUSALS: &[&str] = &[
    "access denied",
    "access to the resource is denied",
    "authentication required",
    "no basic auth credentials",
    "unauthorized",
    "forbidden",
    "incorrect username or password",
];

/// The Docker configuration of the user that the agent runs as. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct DockerCredentialStore {
    /// `None` = there are no credentials.
    file: Option<PathBuf>,
    /// The last error from reading the file, kept so that it is logged only once.
    trouble: Arc<Mutex<String>>,
}

/// The credentials for the registry of one image.
#[derive(Default)]
pub(crate) struct PullCredentials {
    pub(crate) credentials: Option<DockerCredentials>,
    registry: String,
    /// Whether a credential helper is configured, which may hold other credentials.
    has_helpers: bool,
    /// The credentials are from a secret, not from this node.
    is_of_cluster: bool,
}

#[derive(Deserialize, Default)]
#[serde(default)]
struct DockerConfigFile {
    auths: BTreeMap<String, DockerAuthEntry>,
    #[serde(rename = "credsStore")]
    store: String,
    #[serde(rename = "credHelpers")]
    helpers: BTreeMap<String, String>,
}

#[derive(Deserialize, Default)]
#[serde(default)]
struct DockerAuthEntry {
    /// `name:password` in base64.
    auth: String,
    username: String,
    password: String,
    #[serde(rename = "identitytoken")]
    identity_token: String,
    #[serde(rename = "registrytoken")]
    registry_token: String,
}

impl DockerCredentialStore {
    /// Uses the same configuration directory as the Docker CLI.
    #[must_use]
    pub fn of_this_user() -> Self {
        let folder = env::var_os("DOCKER_CONFIG").filter(|folder| !folder.is_empty()).map(PathBuf::from);
        let home =
            || env::var_os("HOME").filter(|home| !home.is_empty()).unwrap_or_else(|| HOME_OF_ROOT.into());
        Self::in_folder(&folder.unwrap_or_else(|| Path::new(&home()).join(".docker")))
    }

    #[must_use]
    pub fn in_folder(folder: &Path) -> Self {
        Self { file: Some(folder.join(FILE)), trouble: Arc::default() }
    }

    pub(crate) async fn find(&self, image: &str) -> PullCredentials {
        let registry = registry(image).to_owned();
        let Some(path) = self.file.clone() else {
            return PullCredentials { registry, ..PullCredentials::default() };
        };
        let read = task::spawn_blocking(move || read(&path)).await;
        let file = read.unwrap_or_else(|panicked| Err(io::Error::other(panicked)));
        self.note(file.as_ref().err());
        let file = file.unwrap_or_default();
        PullCredentials {
            credentials: file.credentials(&registry),
            has_helpers: !file.store.is_empty() || file.helpers.contains_key(&registry),
            is_of_cluster: false,
            registry,
        }
    }

    fn note(&self, error: Option<&io::Error>) {
        let now = error.map(ToString::to_string).unwrap_or_default();
        let mut known = self.trouble.lock();
        if let Some(error) = error
            && *known != now
        {
            let (file, error) = (self.file.as_deref().map(Path::display), error as &dyn std::error::Error);
            tracing::warn!(
                file = file.map(tracing::field::display),
                error,
                "failed to read Docker's configuration; pulling images without credentials"
            );
        }
        *known = now;
    }
}

impl PullCredentials {
    /// Wraps the credentials that a master sent for this image.
    pub(crate) fn of_cluster(image: &str, login: &RegistryLogin) -> Self {
        let registry = registry(image).to_owned();
        let server = if registry == HUB { HUB_KEY } else { &registry };
        let credentials = DockerCredentials {
            username: Some(login.name.clone()),
            password: Some(login.password.clone()),
            serveraddress: Some(server.to_owned()),
            ..DockerCredentials::default()
        };
        Self { credentials: Some(credentials), registry, has_helpers: false, is_of_cluster: true }
    }

    /// Returns the registry's message, with advice if it is about credentials.
    pub(super) fn explain(&self, reason: &str) -> String {
        let lower = reason.to_lowercase();
        if !REFUSALS.iter().any(|refusal| lower.contains(refusal)) {
            return reason.to_owned();
        }
        let secret = login_secret(&self.registry);
        if self.is_of_cluster {
            return format!(
                "{reason}; the credentials in secret {secret} were rejected; run skein secret set {secret} to update them"
            );
        }
        let known = match (&self.credentials, self.has_helpers) {
            (Some(_), _) => "this node's registry credentials were rejected",
            (None, true) => "this node has no registry credentials (credsStore and credHelpers are not used)",
            (None, false) => "this node has no registry credentials",
        };
        let registry = if self.registry == HUB { "" } else { &self.registry };
        let command = format!("docker login {registry}");
        format!(
            "{reason}; {known}. If the image is private, run {} on the node as the agent's user, or \
             run skein secret set {secret} to provide credentials for all nodes",
            command.trim_end()
        )
    }
}

impl DockerConfigFile {
    /// Looks up credentials as Docker does: by registry name, then by any URL with that host.
    fn credentials(&self, registry: &str) -> Option<DockerCredentials> {
        let (key, host) = if registry == HUB { (HUB_KEY, HUB_HOST) } else { (registry, registry) };
        let exact = self.auths.get_key_value(key);
        let mut others = self.auths.iter();
        let (server, entry) =
            exact.or_else(|| others.find(|(address, _)| [host, registry].contains(&host_of(address))))?;
        entry.credentials(server)
    }
}

impl DockerAuthEntry {
    /// Returns `None` if the entry is only a placeholder for a credential helper.
    fn credentials(&self, server: &str) -> Option<DockerCredentials> {
        let decoded = STANDARD.decode(self.auth.trim()).ok().and_then(|bytes| String::from_utf8(bytes).ok());
        let pair = decoded.as_deref().and_then(|text| text.split_once(':'));
        let (username, password) = pair.unwrap_or((&self.username, &self.password));
        let some = |text: &str| (!text.is_empty()).then(|| text.to_owned());
        let credentials = DockerCredentials {
            username: some(username),
            password: some(password.trim_matches('\0')),
            serveraddress: some(server),
            identitytoken: some(&self.identity_token),
            registrytoken: some(&self.registry_token),
            ..DockerCredentials::default()
        };
        let secrets = [&credentials.password, &credentials.identitytoken, &credentials.registrytoken];
        secrets.iter().any(|secret| secret.is_some()).then_some(credentials)
    }
}

/// Reads the file. A missing file is treated as empty.
fn read(path: &Path) -> io::Result<DockerConfigFile> {
    match fs::read(path) {
        // Report only the position of the error, never the file's content.
        Ok(bytes) => serde_json::from_slice(&bytes).map_err(|error| {
            let (line, column) = (error.line(), error.column());
            io::Error::new(
                io::ErrorKind::InvalidData,
                format!("invalid JSON at line {line}, column {column}"),
            )
        }),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(DockerConfigFile::default()),
        Err(error) => Err(error),
    }
}

/// `https://registry.example.com/v1/` → `registry.example.com`.
fn host_of(address: &str) -> &str {
    let address =
        address.strip_prefix("https://").or_else(|| address.strip_prefix("http://")).unwrap_or(address);
    address.split('/').next().unwrap_or(address)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(file: &str, registry: &str) -> Option<(String, String)> {
        let file: DockerConfigFile = serde_json::from_str(file).unwrap();
        let found = file.credentials(registry)?;
        let secret = found.password.or(found.identitytoken).or(found.registrytoken);
        Some((found.username.unwrap_or_default(), secret.unwrap_or_default()))
    }

    #[test]
    fn credential_lookup_matches_docker() {
        let pair = |name: &str, secret: &str| Some((name.to_owned(), secret.to_owned()));
        for (auths, registry, expected) in [
            (r#""https://index.docker.io/v1/": {"auth": "YW5uOnM6MQ=="}"#, HUB, pair("ann", "s:1")),
            (r#""docker.io": {"auth": "YW5uOnM6MQ=="}"#, HUB, pair("ann", "s:1")),
            (r#""a.example": {"auth": "YW5uOnM6MQ=="}"#, "a.example", pair("ann", "s:1")),
            (
                r#""https://a.example/v2/": {"username": "bob", "password": "x"}"#,
                "a.example",
                pair("bob", "x"),
            ),
            (r#""a.example": {"auth": "YW5uOg==", "identitytoken": "t"}"#, "a.example", pair("ann", "t")),
            (r#""a.example:5000": {"auth": "YW5uOnM6MQ=="}"#, "a.example", None),
            (r#""a.example": {}"#, "a.example", None),
            (r#""a.example": {"auth": "?"}"#, "a.example", None),
            ("", HUB, None),
        ] {
            assert_eq!(found(&format!(r#"{{"auths": {{{auths}}}}}"#), registry), expected, "{auths}");
        }
        assert_eq!(found(r#"{"credsStore": "desktop", "psFormat": "x"}"#, HUB), None);
    }

    #[test]
    fn denied_pull_suggests_the_next_command() {
        let login = |registry: &str, has_helpers| PullCredentials {
            registry: registry.to_owned(),
            has_helpers,
            ..PullCredentials::default()
        };
        let denied = "pull access denied for web";
        let said = login("a.example", false).explain(denied);
        assert!(said.starts_with(denied) && said.contains("run docker login a.example on"), "{said}");
        let said = login(HUB, true).explain(denied);
        assert!(said.contains("run docker login on") && said.contains("credsStore"), "{said}");
        assert_eq!(login(HUB, true).explain("manifest unknown"), "manifest unknown");
        let of_cluster = RegistryLogin::parse("ann:s:1\n").unwrap();
        let login = PullCredentials::of_cluster("a.example:5000/web", &of_cluster);
        let credentials = login.credentials.as_ref().unwrap();
        assert_eq!(credentials.password.as_deref(), Some("s:1"));
        assert_eq!(credentials.serveraddress.as_deref(), Some("a.example:5000"));
        let said = login.explain(denied);
        assert!(said.ends_with("run skein secret set registry.a.example_5000 to update them"), "{said}");
    }
}

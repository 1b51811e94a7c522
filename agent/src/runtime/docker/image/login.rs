//! The registry credentials that `docker login` has stored on this node.
//!
//! Invariant: they are read for each pull, so that a new login takes effect immediately, and are neither cached nor
//! logged. If the file cannot be read, this is logged once, and images are pulled anonymously.
//!
//! See `credential_helper` for `credsStore` and `credHelpers`.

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
use skein_common::{
    cause::RegistryRefusal,
    image::{HUB, HUB_HOST, login_secret, registry},
};
use tokio::process::Command;

use super::credential_helper;
use crate::{
    host::{blocking, if_present},
    runtime::RegistryLogin,
};

/// Docker Hub, as `docker login` stores it.
const HUB_KEY: &str = "https://index.docker.io/v1/";
const FILE: &str = "config.json";
/// The home directory if `HOME` is unset, as it is for system services that run as root.
const HOME_OF_ROOT: &str = "/root";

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
    /// Why the configured credential helper provided nothing.
    helper_problem: Option<String>,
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
        Self::in_folder(&folder.unwrap_or_else(|| home().join(".docker")))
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
        let file = blocking(move || read(&path)).await;
        self.note(file.as_ref().err());
        let file = file.unwrap_or_default();
        let (mut credentials, mut helper_problem) = (file.credentials(&registry), None);
        if let Some(program) = file.helper(&registry) {
            let mut helper = Command::new(&program);
            helper.env("HOME", home());
            // Public images need no credentials, so a failure matters only if the registry denies the pull.
            match credential_helper::get(helper, server_of(&registry)).await {
                Ok(Some(found)) => credentials = Some(found),
                Ok(None) => helper_problem = Some(format!("{program} has no credentials for {registry}")),
                Err(reason) => helper_problem = Some(format!("{program} {reason}")),
            }
        }
        PullCredentials { credentials, registry, helper_problem, is_of_cluster: false }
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
        let credentials = DockerCredentials {
            username: Some(login.name.clone()),
            password: Some(login.password.clone()),
            serveraddress: Some(server_of(&registry).to_owned()),
            ..DockerCredentials::default()
        };
        Self { credentials: Some(credentials), registry, helper_problem: None, is_of_cluster: true }
    }

    /// Returns the registry's message, with advice if it is about credentials.
    pub(super) fn explain(&self, reason: &str) -> String {
        let refusal = RegistryRefusal::of(reason);
        let secret = login_secret(&self.registry);
        if refusal == Some(RegistryRefusal::RateLimited) {
            let advice = match self.credentials {
                Some(_) => "configure a registry mirror".to_owned(),
                None => format!("run skein secret set {secret} to log in"),
            };
            return format!("{reason}; to stay within the rate limit, {advice}");
        }
        if refusal != Some(RegistryRefusal::Denied) {
            return reason.to_owned();
        }
        if self.is_of_cluster {
            return format!(
                "{reason}; the credentials in secret {secret} were rejected; run skein secret set {secret} to update them"
            );
        }
        let known = match (&self.helper_problem, &self.credentials) {
            (Some(problem), _) => problem,
            (None, Some(_)) => "this node's registry credentials were rejected",
            (None, None) => "this node has no registry credentials",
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
    /// The program that provides this registry's credentials. An empty entry in `credHelpers` overrides `credsStore`.
    fn helper(&self, registry: &str) -> Option<String> {
        let own = self.helpers.get(server_of(registry)).or_else(|| self.helpers.get(registry));
        let name = own.unwrap_or(&self.store);
        (!name.is_empty()).then(|| format!("docker-credential-{name}"))
    }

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

fn home() -> PathBuf {
    env::var_os("HOME").filter(|home| !home.is_empty()).unwrap_or_else(|| HOME_OF_ROOT.into()).into()
}

fn server_of(registry: &str) -> &str {
    if registry == HUB { HUB_KEY } else { registry }
}

/// Reads the file. A missing file is treated as empty.
fn read(path: &Path) -> io::Result<DockerConfigFile> {
    let Some(bytes) = if_present(fs::read(path))? else { return Ok(DockerConfigFile::default()) };
    // Report only the position of the error, never the file's content.
    serde_json::from_slice(&bytes).map_err(|error| {
        let (line, column) = (error.line(), error.column());
        io::Error::new(io::ErrorKind::InvalidData, format!("invalid JSON at line {line}, column {column}"))
    })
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
        let login =
            |registry: &str| PullCredentials { registry: registry.to_owned(), ..PullCredentials::default() };
        let denied = "pull access denied for web";
        let said = login("a.example").explain(denied);
        assert!(said.starts_with(denied) && said.contains("run docker login a.example on"), "{said}");
        let said = login(HUB).explain(denied);
        assert!(said.contains("run docker login on"), "{said}");
        assert!(login(HUB).explain("toomanyrequests: slow down").contains("skein secret set registry."));
        assert_eq!(login(HUB).explain("manifest unknown"), "manifest unknown");
        let of_cluster = RegistryLogin::parse("ann:s:1\n").unwrap();
        let login = PullCredentials::of_cluster("a.example:5000/web", &of_cluster);
        let credentials = login.credentials.as_ref().unwrap();
        assert_eq!(credentials.password.as_deref(), Some("s:1"));
        assert_eq!(credentials.serveraddress.as_deref(), Some("a.example:5000"));
        let said = login.explain(denied);
        assert!(said.ends_with("run skein secret set registry.a.example_5000 to update them"), "{said}");
    }

    #[tokio::test]
    async fn the_helper_of_a_registry_precedes_the_store_and_its_failure_is_reported() {
        let directory = tempfile::tempdir().unwrap();
        let file =
            r#"{"credsStore": "absent-store", "credHelpers": {"a.example": "absent-own", "b.example": ""}}"#;
        fs::write(directory.path().join(FILE), file).unwrap();
        for (image, expected) in [
            ("a.example/web", "docker-credential-absent-own is not in the agent's PATH"),
            ("b.example/web", "this node has no registry credentials"),
            ("web", "docker-credential-absent-store is not"),
        ] {
            let said =
                DockerCredentialStore::in_folder(directory.path()).find(image).await.explain("unauthorized");
            assert!(said.contains(expected), "{said}");
        }
    }
}

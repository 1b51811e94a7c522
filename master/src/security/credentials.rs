//! Reads the secrets and password files that alert receivers and pool providers refer to.
//!
//! Invariant: files come from one directory, and secrets belong to no stack, because a deployer could otherwise change
//! a receiver's URL or a provider's arguments. Both are checked on every use, and nothing is cached.
//! The one exception is a password file that was configured under version 0.2, which allowed any path.

use std::{
    cmp::Reverse,
    collections::BTreeMap,
    io,
    path::{Component, Path, PathBuf},
};

use skein_common::{
    REDACTED,
    access::credential::{self, HasCredentials},
    alert::ReceiverKind,
    service::STACK_LABEL,
};
use skein_master_consensus::store::Store;
use skein_security::TokenText;
use tokio::{fs, io::AsyncReadExt as _};

use super::Security;

pub const DEFAULT_DIRECTORY: &str = "/etc/skein/credentials";
const MAX_FILE_BYTES: u64 = 4096;

#[derive(Debug, thiserror::Error)]
pub enum CredentialError {
    #[error("secret {0} does not exist: create it with skein secret set {0}")]
    Missing(String),
    #[error("secret {0} belongs to a stack, whose deployers can change it: use a secret without a stack")]
    InStack(String),
    #[error("secret {0} cannot be decrypted or is not UTF-8: set it again with skein secret set {0}")]
    Unreadable(String),
    #[error("{path} is not in {directory} (--credentials-dir): move the file there, or use password_secret")]
    Outside { path: PathBuf, directory: PathBuf },
    #[error("failed to read the password from {path}")]
    File { path: PathBuf, source: io::Error },
    #[error("contains {REDACTED}: restore the value, or read the configuration as an operator")]
    Redacted,
}

/// The default reader has no secrets and no files.
#[derive(Debug, Clone, Default)]
pub struct CredentialReader {
    secrets: Option<(Store, Security)>,
    directory: PathBuf,
}

/// Shorter inline values, such as `1` or `list`, also occur in ordinary messages.
const MIN_INLINE_BYTES: usize = 8;

/// The values of secrets by name. Not `Debug`, so that they cannot be logged.
pub struct SecretValues(pub(crate) BTreeMap<String, String>);

impl SecretValues {
    /// Removes the values from an error message, because servers and executables may echo them.
    #[must_use]
    pub fn scrub(&self, text: &str) -> String {
        let lines = self.0.values().flat_map(|value| value.lines()).map(str::trim);
        let mut lines: Vec<_> = lines.filter(|line| !line.is_empty()).collect();
        // One value may contain another.
        lines.sort_by_key(|line| Reverse(line.len()));
        lines.into_iter().fold(text.to_owned(), |text, line| text.replace(line, REDACTED))
    }

    /// Adds the inline values of the settings, for errors that viewers can read. Of `--key=value`, an executable may
    /// echo only the value.
    pub fn add_inline(&mut self, settings: &impl HasCredentials) {
        let mut settings = settings.clone();
        for (position, field) in settings.credential_fields().into_iter().enumerate() {
            let text = field.text().as_str();
            let value = text.split_once('=').map_or("", |(_, value)| value);
            let parts = text.lines().chain(value.lines());
            let parts: Vec<_> = parts.filter(|part| part.trim().len() >= MIN_INLINE_BYTES).collect();
            self.0.insert(format!("inline value {position}"), parts.join("\n"));
        }
    }
}

impl CredentialReader {
    #[must_use]
    pub const fn new(store: Store, security: Security, directory: PathBuf) -> Self {
        Self { secrets: Some((store, security)), directory }
    }

    /// The latest value of a secret, without its trailing newline.
    pub fn secret(&self, name: &str) -> Result<String, CredentialError> {
        let missing = || CredentialError::Missing(name.to_owned());
        let (store, security) = self.secrets.as_ref().ok_or_else(missing)?;
        let state = store.snapshot();
        let secret = state.access().secrets.get(name).ok_or_else(missing)?;
        if secret.labels.contains_key(STACK_LABEL) {
            return Err(CredentialError::InStack(name.to_owned()));
        }
        let content = secret.newest().and_then(|version| security.open(name, &version.sealed));
        let text = content.and_then(|content| String::from_utf8(content).ok());
        text.as_deref().map(without_newline).ok_or_else(|| CredentialError::Unreadable(name.to_owned()))
    }

    /// Returns the settings with every reference replaced by its secret's value.
    pub fn resolve<T: HasCredentials>(&self, settings: &T) -> Result<(T, SecretValues), CredentialError> {
        let read = |name: String| self.secret(&name).map(|value| (name, value));
        let values: BTreeMap<_, _> =
            settings.secret_names().into_iter().map(read).collect::<Result<_, _>>()?;
        let mut resolved = settings.clone();
        for field in resolved.credential_fields() {
            let text = field.text();
            *text = credential::expand(text, |name| values.get(name).map_or("", String::as_str));
        }
        Ok((resolved, SecretValues(values)))
    }

    /// Checks settings before they are stored.
    pub fn check(&self, settings: &impl HasCredentials) -> Result<(), CredentialError> {
        if settings.clone().credential_fields().into_iter().any(|field| field.text().contains(REDACTED)) {
            return Err(CredentialError::Redacted);
        }
        self.resolve(settings).map(drop)
    }

    /// Does not access the file system, so the result does not reveal which files exist.
    pub fn check_path(&self, path: &Path) -> Result<(), CredentialError> {
        let is_inside =
            path.starts_with(&self.directory) && path.components().all(|part| part != Component::ParentDir);
        if is_inside || self.is_configured(path) { Ok(()) } else { Err(self.outside(path)) }
    }

    /// Reads a password file. Symbolic links must stay within the directory.
    pub async fn file(&self, path: &Path) -> Result<String, CredentialError> {
        self.check_path(path)?;
        let failed = |source| CredentialError::File { path: path.to_owned(), source };
        let real = fs::canonicalize(path).await.map_err(failed)?;
        let is_inside =
            fs::canonicalize(&self.directory).await.is_ok_and(|directory| real.starts_with(directory));
        if !is_inside && (path.starts_with(&self.directory) || self.belongs_to_master(&real)) {
            return Err(self.outside(path));
        }
        let mut text = String::new();
        fs::File::open(real)
            .await
            .map_err(failed)?
            .take(MAX_FILE_BYTES)
            .read_to_string(&mut text)
            .await
            .map_err(failed)?;
        let password = without_newline(&text);
        // Key files have several lines, and the unlock key is a token.
        if !is_inside && (password.contains('\n') || password.parse::<TokenText>().is_ok()) {
            return Err(self.outside(path));
        }
        Ok(password)
    }

    /// Whether a stored receiver already uses this file.
    fn is_configured(&self, path: &Path) -> bool {
        let Some((store, _)) = &self.secrets else { return false };
        let uses = |kind: &ReceiverKind| matches!(kind, ReceiverKind::Email(target) if Path::new(&target.password_file) == path);
        store.snapshot().alerts().config().receivers.iter().any(|receiver| uses(&receiver.kind))
    }

    /// Whether the file holds the master's data, environment or settings.
    fn belongs_to_master(&self, real: &Path) -> bool {
        self.secrets.as_ref().is_some_and(|(store, _)| real.starts_with(store.data_dir()))
            || real.starts_with("/proc")
            || real.extension().is_some_and(|extension| extension == "toml")
    }

    fn outside(&self, path: &Path) -> CredentialError {
        CredentialError::Outside { path: path.to_owned(), directory: self.directory.clone() }
    }
}

fn without_newline(text: &str) -> String {
    text.trim_end_matches(['\r', '\n']).to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn password_files_are_read_only_from_the_credentials_directory() {
        let root = tempfile::tempdir().unwrap();
        let path = |name: &str| root.path().join(name);
        fs::create_dir(path("allowed")).await.unwrap();
        fs::write(path("allowed/mail"), "password\n").await.unwrap();
        fs::write(path("allowed-not"), "marker").await.unwrap();
        fs::symlink(path("allowed-not"), path("allowed/link")).await.unwrap();
        let reader = CredentialReader { secrets: None, directory: path("allowed") };
        assert_eq!(reader.file(&path("allowed/mail")).await.unwrap(), "password");
        for name in ["allowed-not", "allowed/../allowed-not", "allowed/link", "missing"] {
            assert!(matches!(reader.file(&path(name)).await, Err(CredentialError::Outside { .. })), "{name}");
        }
        assert!(CredentialReader::default().file(&path("allowed/mail")).await.is_err());
    }
}

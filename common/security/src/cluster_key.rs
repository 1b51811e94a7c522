//! The cluster key: 32 random bytes, and the private key of the cluster's certificate authority. Masters store it in
//! one file, either in plaintext or locked.
//!
//! Invariant: anyone who has this file and a copy of a master's data controls the cluster and can read all its secrets.
//! Only the file's owner can read it, and a locked file can be opened only with the unlock key. When the key is
//! rotated, the old key signs the new one, so that clients that trust the old key also accept the new one.
//!
//! See `master` for how masters obtain the key.

use std::{
    fmt, fs, io,
    os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _},
    path::{Path, PathBuf},
};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer};
use skein_common::{access::Digest, cluster::VolumeBackupConfig};

use crate::{
    authority,
    crypto::{decrypt, derive, encrypt, random},
    key_pair,
    token::TokenText,
};

const SECRET: (&str, &str) = ("-----BEGIN SKEIN CLUSTER KEY-----", "-----END SKEIN CLUSTER KEY-----");
const AUTHORITY: (&str, &str) = ("-----BEGIN PRIVATE KEY-----", "-----END PRIVATE KEY-----");
const CERTIFICATE: (&str, &str) = ("-----BEGIN CERTIFICATE-----", "-----END CERTIFICATE-----");
const FORMER: (&str, &str) =
    ("-----BEGIN FORMER SKEIN CLUSTER KEY-----", "-----END FORMER SKEIN CLUSTER KEY-----");
const LOCKED: (&str, &str) =
    ("-----BEGIN LOCKED SKEIN CLUSTER KEY-----", "-----END LOCKED SKEIN CLUSTER KEY-----");
/// The prefix of the pin line in a locked file.
const PIN: &str = "pin ";
/// The name under which a locked key is encrypted. No secret can have this name.
const LOCKED_NAME: &str = "locked cluster key";
/// Maximum number of cross-signed certificates for previous keys. Each adds half a kilobyte to every handshake, and
/// clients follow at most six.
const GENERATIONS: usize = 5;
/// Characters of base64 on a line.
const LINE: usize = 64;

/// The key of a cluster.
#[derive(Clone, PartialEq, Eq)]
pub struct ClusterKey {
    secret: [u8; 32],
    /// PKCS #8.
    authority: Vec<u8>,
    /// The cross-signing chain after key rotations: this CA's certificate signed by the previous CA, then the previous
    /// CA's certificate signed by its predecessor, and so on.
    former: Vec<CertificateDer<'static>>,
    /// Pins and secrets of all keys that this one replaced, which old backups need.
    former_secrets: Vec<(Digest, [u8; 32])>,
}

/// Why a file is not a cluster key.
#[derive(Debug, thiserror::Error)]
pub enum ClusterKeyError {
    #[error("failed to read the cluster key {}", .path.display())]
    Read { path: PathBuf, source: io::Error },
    #[error("failed to save the cluster key {}", .path.display())]
    Save { path: PathBuf, source: io::Error },
    #[error("{} is not a cluster key: create one with skein-master new-key FILE, and use the same key on every master", .path.display())]
    Malformed { path: PathBuf },
    #[error("{} is readable by other users on this machine; run chmod 600 {}", .path.display(), .path.display())]
    Exposed { path: PathBuf },
    #[error("the cluster key {} is locked: unlock it with the unlock key that skein cluster lock printed", .path.display())]
    Locked { path: PathBuf },
}

impl ClusterKey {
    /// Generates a key.
    ///
    /// # Panics
    /// If the operating system cannot provide random numbers.
    #[must_use]
    pub fn generate() -> Self {
        Self {
            secret: random(),
            authority: key_pair::new_key(),
            former: Vec::new(),
            former_secrets: Vec::new(),
        }
    }

    /// Generates a key that replaces this one. It can also decrypt data encrypted with this one.
    ///
    /// # Panics
    /// If the operating system cannot provide random numbers.
    #[must_use]
    pub fn successor(&self) -> Self {
        let mut new = Self::generate();
        new.former.push(authority::sign_successor(&self.authority, &new.authority));
        if self.former.is_empty() {
            new.former.push(self.authority_certificate());
        }
        new.former.extend(self.former.iter().cloned());
        new.former.truncate(GENERATIONS);
        new.former_secrets.push((self.pin(), self.secret));
        new.former_secrets.extend(&self.former_secrets);
        new
    }

    /// Reads a key from a file.
    ///
    /// # Errors
    /// The file cannot be read, is not a valid cluster key, is locked, or is readable by other users.
    pub fn load(path: &Path) -> Result<Self, ClusterKeyError> {
        Self::load_with(path, None)
    }

    /// Like [`ClusterKey::load`], but can also open a locked file.
    ///
    /// # Errors
    /// As [`ClusterKey::load`]. The file also counts as locked if the unlock key is incorrect.
    pub fn load_with(path: &Path, unlock: Option<&TokenText>) -> Result<Self, ClusterKeyError> {
        let failed = |source| ClusterKeyError::Read { path: path.to_owned(), source };
        let text = fs::read_to_string(path).map_err(failed)?;
        let mode = fs::metadata(path).map_err(failed)?.permissions().mode();
        if mode & 0o077 != 0 {
            return Err(ClusterKeyError::Exposed { path: path.to_owned() });
        }
        if let Some(locked) = LockedKey::parse(&text) {
            let opened = unlock.and_then(|unlock| locked.open(unlock));
            return opened.ok_or_else(|| ClusterKeyError::Locked { path: path.to_owned() });
        }
        Self::parse(&text).ok_or_else(|| ClusterKeyError::Malformed { path: path.to_owned() })
    }

    /// Writes the key to a new file that only this user can read.
    ///
    /// # Errors
    /// The file exists, or cannot be written.
    pub fn save(&self, path: &Path) -> Result<(), ClusterKeyError> {
        let mut beside = path.as_os_str().to_owned();
        beside.push(".new");
        let write = || {
            let mut file =
                fs::OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&beside)?;
            io::Write::write_all(&mut file, self.to_text().as_bytes())?;
            file.sync_all()?;
            // Unlike a rename, a hard link never replaces an existing key. A crash cannot leave a partial file either.
            let linked = fs::hard_link(&beside, path);
            fs::remove_file(&beside)?;
            linked
        };
        write().map_err(|source| ClusterKeyError::Save { path: path.to_owned(), source })
    }

    /// The content of the file.
    #[must_use]
    pub fn to_text(&self) -> String {
        let former = self.former.iter().map(|certificate| block(CERTIFICATE, certificate));
        let secrets = self.former_secrets.iter();
        let secrets = secrets.map(|(pin, secret)| block(FORMER, &[pin.0.as_slice(), secret].concat()));
        let present = [block(SECRET, &self.secret), block(AUTHORITY, &self.authority)];
        present.into_iter().chain(former).chain(secrets).collect()
    }

    /// The content of a locked file, which only the unlock key opens.
    #[must_use]
    pub fn to_locked_text(&self, unlock: &TokenText) -> String {
        let sealed = encrypt(&unlock.digest().0, LOCKED_NAME, self.to_text().as_bytes());
        format!("{PIN}{}\n{}", self.pin(), block(LOCKED, &sealed))
    }

    /// Reads the content of a file.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let first = |kind| blocks(text, kind)?.into_iter().next();
        let (secret, authority) = (first(SECRET)?.try_into().ok()?, first(AUTHORITY)?);
        let former = blocks(text, CERTIFICATE)?.into_iter().map(CertificateDer::from).collect();
        let secrets = blocks(text, FORMER)?.into_iter().map(|bytes| {
            let (pin, secret) = bytes.split_first_chunk()?;
            Some((Digest(*pin), secret.try_into().ok()?))
        });
        let former_secrets = secrets.collect::<Option<_>>()?;
        key_pair::is_key(&authority).then_some(Self { secret, authority, former, former_secrets })
    }

    pub(crate) const fn secret(&self) -> &[u8; 32] {
        &self.secret
    }

    /// The secret of this key, followed by the secrets of the keys that it replaced.
    pub(crate) fn secrets(&self) -> impl Iterator<Item = &[u8; 32]> {
        std::iter::once(&self.secret).chain(self.former_secrets.iter().map(|(_, secret)| secret))
    }

    pub(crate) fn former(&self) -> &[CertificateDer<'static>] {
        &self.former
    }

    /// A key for one purpose. Different purposes and salts give independent keys.
    #[must_use]
    pub fn derive(&self, purpose: &str, salt: &[u8]) -> [u8; 32] {
        derive(&self.secret, purpose, salt)
    }

    /// Like [`ClusterKey::derive`], but with the key that this one replaced, if its pin begins with `id`.
    #[must_use]
    pub fn derive_as(&self, id: &str, purpose: &str, salt: &[u8]) -> [u8; 32] {
        let is_meant = |pin: &Digest| !id.is_empty() && pin.to_string().starts_with(id);
        let former = self.former_secrets.iter().find(|(pin, _)| is_meant(pin));
        derive(former.map_or(&self.secret, |(_, secret)| secret), purpose, salt)
    }

    /// The directory and the password of each backup repository in the cluster, latest first. Every key has its own,
    /// because a new password would not replace restic's master key. The directory of the first key is empty.
    #[must_use]
    pub fn volume_repositories(&self) -> Vec<(String, String)> {
        // The last secret is left without a pin.
        let pins = std::iter::once(self.pin()).chain(self.former_pins()).take(self.former_secrets.len());
        let directories = pins.map(|pin| format!("{}{}", VolumeBackupConfig::KEY_DIRECTORY, pin.short()));
        let passwords =
            self.secrets().map(|secret| STANDARD.encode(derive(secret, "volume backup password", &[])));
        directories.chain([String::new()]).zip(passwords).collect()
    }

    /// The password of the repository in this directory, or else of the latest one. Any directory that is not named
    /// after a key counts as the first key's.
    #[must_use]
    pub fn volume_backup_password(&self, repository: Option<&Path>) -> String {
        let is_meant = |name: &str| name.is_empty() || repository.is_none_or(|path| path.ends_with(name));
        self.volume_repositories().into_iter().find(|(name, _)| is_meant(name)).unwrap_or_default().1
    }

    /// The private key of the certificate authority.
    #[must_use]
    pub fn authority(&self) -> PrivatePkcs8KeyDer<'static> {
        self.authority.clone().into()
    }

    pub(crate) fn authority_certificate(&self) -> CertificateDer<'static> {
        authority::self_signed(&self.authority).into()
    }

    /// The CA certificate in PEM format, for third-party clients.
    #[must_use]
    pub fn authority_pem(&self) -> String {
        authority::self_signed(&self.authority).pem()
    }

    /// Identifies the cluster's certificate authority: the SHA-256 of its public key.
    #[must_use]
    pub fn pin(&self) -> Digest {
        authority::pin(&self.authority)
    }

    /// Pins of the keys that this one replaced, most recent first.
    pub fn former_pins(&self) -> impl Iterator<Item = Digest> {
        self.former_secrets.iter().map(|(pin, _)| *pin)
    }
}

/// A cluster key that needs the unlock key.
#[derive(Clone, PartialEq, Eq)]
pub struct LockedKey {
    /// Identifies the cluster key.
    pub pin: Digest,
    sealed: Vec<u8>,
}

impl LockedKey {
    /// Reads the content of a locked file.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let sealed = blocks(text, LOCKED)?.into_iter().next()?;
        let pin = text.lines().find_map(|line| line.strip_prefix(PIN)?.trim().parse().ok())?;
        Some(Self { pin, sealed })
    }

    /// Returns the cluster key; `None` if this is not its unlock key.
    #[must_use]
    pub fn open(&self, unlock: &TokenText) -> Option<ClusterKey> {
        let text = decrypt(&unlock.digest().0, LOCKED_NAME, &self.sealed)?;
        ClusterKey::parse(std::str::from_utf8(&text).ok()?)
    }
}

impl fmt::Debug for LockedKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "LockedKey({})", self.pin.short())
    }
}

fn block((begin, end): (&str, &str), bytes: &[u8]) -> String {
    let text = STANDARD.encode(bytes);
    let lines: Vec<&str> =
        (0..text.len()).step_by(LINE).map(|at| &text[at..text.len().min(at + LINE)]).collect();
    format!("{begin}\n{}\n{end}\n", lines.join("\n"))
}

/// The content of all blocks of one kind; `None` if any of them is corrupt.
fn blocks(text: &str, (begin, end): (&str, &str)) -> Option<Vec<Vec<u8>>> {
    let decoded = text.split(begin).skip(1).map(|rest| {
        let (lines, _) = rest.split_once(end)?;
        STANDARD.decode(lines.split_ascii_whitespace().collect::<String>()).ok()
    });
    decoded.collect()
}

impl fmt::Debug for ClusterKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ClusterKey(..)")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::TokenPurpose;

    #[test]
    fn each_rotation_adds_a_volume_repository_and_keeps_the_earlier_ones() {
        let mut key = ClusterKey::generate();
        let stored_by_releases = STANDARD.encode(key.derive("volume backup password", &[]));
        assert_eq!(key.volume_repositories(), [(String::new(), stored_by_releases)]);
        for _ in 0..=GENERATIONS {
            let earlier = key.volume_repositories();
            key = ClusterKey::parse(&key.successor().to_text()).unwrap();
            let mut all = key.volume_repositories();
            let (directory, password) = all.remove(0);
            assert_eq!(all, earlier);
            assert!(earlier.iter().all(|old| old.0 != directory && old.1 != password));
            for (name, expected) in earlier.iter().chain([&(directory.clone(), password.clone())]) {
                assert_eq!(key.volume_backup_password(Some(&Path::new("/backups").join(name))), *expected);
            }
            assert_eq!(key.volume_backup_password(None), password);
            let path = format!("{directory}/config");
            assert_eq!(VolumeBackupConfig::split_path(&path), (directory.as_str(), "config"));
        }
    }

    #[test]
    fn key_file_round_trips_and_is_readable_only_by_its_owner() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("cluster.key");
        let key = ClusterKey::generate();
        key.save(&path).unwrap();
        assert_eq!(ClusterKey::load(&path).unwrap(), key);
        assert!(matches!(key.save(&path), Err(ClusterKeyError::Save { .. })), "an existing key stays");
        fs::set_permissions(&path, fs::Permissions::from_mode(0o640)).unwrap();
        assert!(matches!(ClusterKey::load(&path), Err(ClusterKeyError::Exposed { .. })));
        // Windows editors add carriage returns, and people add notes.
        let edited = format!("the key of shop\r\n{}", key.to_text().replace('\n', "\r\n"));
        assert_eq!(ClusterKey::parse(&edited), Some(key));
    }

    #[test]
    fn a_locked_file_opens_only_with_its_unlock_key() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("cluster.key");
        let key = ClusterKey::generate().successor();
        let [unlock, other] = [(); 2].map(|()| TokenText::generate(TokenPurpose::Unlock, key.pin()));
        let text = key.to_locked_text(&unlock);
        fs::write(&path, &text).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
        assert_eq!(LockedKey::parse(&text).unwrap().pin, key.pin());
        assert_eq!(ClusterKey::load_with(&path, Some(&unlock)).unwrap(), key);
        for wrong in [None, Some(&other)] {
            assert!(matches!(ClusterKey::load_with(&path, wrong), Err(ClusterKeyError::Locked { .. })));
        }
        assert_eq!(ClusterKey::parse(&text), None, "nothing of the key is in plain text");
        assert_eq!(LockedKey::parse(&key.to_text()), None);
    }

    #[test]
    fn rotated_key_retains_its_predecessors() {
        let mut key = ClusterKey::generate();
        let mut pins = Vec::new();
        for _ in 0..7 {
            assert_eq!(key.former_pins().collect::<Vec<_>>(), pins);
            assert_eq!(ClusterKey::parse(&key.to_text()), Some(key.clone()));
            assert!(key.former.len() <= GENERATIONS);
            let (new, id) = (key.successor(), key.pin().short());
            assert_eq!(new.derive_as(&id, "a", b"1"), key.derive("a", b"1"));
            assert_ne!(new.derive("a", b"1"), key.derive("a", b"1"));
            assert_eq!(new.derive_as("", "a", b"1"), new.derive("a", b"1"));
            pins.insert(0, key.pin());
            key = new;
        }
    }

    #[test]
    fn invalid_key_files_are_rejected() {
        let text = ClusterKey::generate().to_text();
        for wrong in ["", "hello", &text[..text.len() / 2], &text.replace("CLUSTER", "OTHER")] {
            assert_eq!(ClusterKey::parse(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn each_purpose_has_its_own_key() {
        let key = ClusterKey::generate();
        assert_eq!(key.derive("a", b"1"), key.derive("a", b"1"));
        assert_ne!(key.derive("a", b"1"), key.derive("b", b"1"));
        assert_ne!(key.derive("a", b"1"), key.derive("a", b"2"));
        assert_ne!(key.derive("a", b"1"), ClusterKey::generate().derive("a", b"1"));
    }
}

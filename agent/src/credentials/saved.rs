//! A node's credential files: `node.key`, `node.key.next` during a key renewal, and `membership`.
//!
//! Invariant: each file is replaced atomically. Only the agent's user can read the keys. Unknown lines are ignored, so
//! that an older agent can read the files of a newer one.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use skein_common::{Timestamp, access::Digest};
use skein_os::durable_file;
use skein_security::key_pair::{new_key, public_key};

use crate::host::if_present;

const KEY: &str = "node.key";
const NEXT_KEY: &str = "node.key.next";
const MEMBERSHIP: &str = "membership";
const BEGIN: &str = "-----BEGIN PRIVATE KEY-----";
const END: &str = "-----END PRIVATE KEY-----";

/// Why the credentials in a data directory are unusable.
#[derive(Debug, thiserror::Error)]
pub enum OpenCredentialsError {
    #[error(
        "{} is corrupt or missing: restore it, or start the agent with --join and a new token (`skein \
         cluster join-token node`)",
        .0.display()
    )]
    Invalid(PathBuf),
    #[error("failed to read {}", path.display())]
    Read { path: PathBuf, source: io::Error },
}

/// A private key of this node.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct NodeKey {
    /// PKCS #8.
    pub(super) key: Vec<u8>,
    /// `None` = the masters may not know this key.
    pub(super) renew_at: Option<Timestamp>,
}

/// The cluster that accepted this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Membership {
    pub(super) pin: Digest,
    /// The cluster's pins from before key rotations. Tokens may still contain them.
    pub(super) former: Vec<Digest>,
    /// The addresses that were given with the token.
    pub(super) joined: Vec<String>,
    /// The addresses that the masters last advertised.
    pub(super) learned: Vec<String>,
}

#[derive(Debug, Default)]
pub(super) struct SavedCredentials {
    pub(super) membership: Option<Membership>,
    pub(super) key: Option<NodeKey>,
    pub(super) next: Option<NodeKey>,
}

impl SavedCredentials {
    /// If `may_join` is set, the node can rejoin, so a corrupt file is not an error.
    pub(super) fn load(folder: &Path, may_join: bool) -> Result<Self, OpenCredentialsError> {
        let saved = Self {
            membership: read(folder, MEMBERSHIP, Membership::parse, may_join)?,
            key: read(folder, KEY, NodeKey::parse, may_join)?,
            // If only this file is corrupt, the other key still works.
            next: read(folder, NEXT_KEY, NodeKey::parse, true)?,
        };
        match (&saved.membership, &saved.key) {
            (Some(_), None) if may_join => Ok(Self::default()),
            (Some(_), None) => Err(OpenCredentialsError::Invalid(folder.join(KEY))),
            _ => Ok(saved),
        }
    }
}

fn read<T>(
    folder: &Path,
    name: &str,
    parse: impl Fn(&str) -> Option<T>,
    may_be_damaged: bool,
) -> Result<Option<T>, OpenCredentialsError> {
    let path = folder.join(name);
    let read = if_present(fs::read(&path));
    let Some(bytes) = read.map_err(|source| OpenCredentialsError::Read { path: path.clone(), source })?
    else {
        return Ok(None);
    };
    let found = std::str::from_utf8(&bytes).ok().and_then(parse);
    if found.is_none() && !may_be_damaged { Err(OpenCredentialsError::Invalid(path)) } else { Ok(found) }
}

/// Without a directory, nothing is saved.
pub(super) fn save_key(folder: Option<&Path>, key: &NodeKey) -> io::Result<()> {
    folder.map_or(Ok(()), |folder| durable_file::replace_private(folder, KEY, key.to_text().as_bytes()))
}

pub(super) fn save_next_key(folder: Option<&Path>, key: &NodeKey) -> io::Result<()> {
    folder.map_or(Ok(()), |folder| durable_file::replace_private(folder, NEXT_KEY, key.to_text().as_bytes()))
}

/// A missing key is not an error.
pub(super) fn remove_next_key(folder: Option<&Path>) -> io::Result<()> {
    folder.map_or(Ok(()), |folder| if_present(fs::remove_file(folder.join(NEXT_KEY))).map(drop))
}

/// Replaces the current key with the next key.
pub(super) fn replace_key(folder: Option<&Path>) -> io::Result<()> {
    let Some(folder) = folder else { return Ok(()) };
    fs::rename(folder.join(NEXT_KEY), folder.join(KEY))?;
    fs::File::open(folder)?.sync_all()
}

pub(super) fn save_membership(folder: Option<&Path>, membership: &Membership) -> io::Result<()> {
    folder.map_or(Ok(()), |folder| durable_file::replace(folder, MEMBERSHIP, membership.to_text().as_bytes()))
}

impl NodeKey {
    pub(super) fn generate() -> Self {
        Self { key: new_key(), renew_at: None }
    }

    /// Encodes the key as PEM, so that other tools can read it. They ignore the line before the PEM header.
    fn to_text(&self) -> String {
        let renew_at = self.renew_at.map(|at| format!("renew-at {}\n", at.unix_ms())).unwrap_or_default();
        let text = STANDARD.encode(&self.key);
        let lines: Vec<_> =
            (0..text.len()).step_by(64).map(|at| &text[at..text.len().min(at + 64)]).collect();
        format!("{renew_at}{BEGIN}\n{}\n{END}\n", lines.join("\n"))
    }

    fn parse(text: &str) -> Option<Self> {
        let (before, rest) = text.split_once(BEGIN)?;
        let (lines, _) = rest.split_once(END)?;
        let key = STANDARD.decode(lines.split_ascii_whitespace().collect::<String>()).ok()?;
        let renew_at = before.lines().find_map(|line| line.strip_prefix("renew-at ")?.parse().ok());
        (!public_key(&key).is_empty())
            .then_some(Self { key, renew_at: renew_at.map(Timestamp::from_unix_ms) })
    }
}

impl std::fmt::Debug for NodeKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("NodeKey").field("renew_at", &self.renew_at).finish_non_exhaustive()
    }
}

impl Membership {
    /// Whether this is the cluster's current pin or a previous one.
    pub(super) fn has_pin(&self, pin: Digest) -> bool {
        self.pin == pin || self.former.contains(&pin)
    }

    fn to_text(&self) -> String {
        let Self { pin, former, joined, learned } = self;
        let former: String = former.iter().map(|pin| format!("former {pin}\n")).collect();
        format!("pin {pin}\n{former}joined {}\nmasters {}\n", joined.join(","), learned.join(","))
    }

    fn parse(text: &str) -> Option<Self> {
        let value = |key: &str| text.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix(' '));
        let list = |key: &str| {
            let addresses = value(key).unwrap_or_default().split(',').filter(|address| !address.is_empty());
            addresses.map(ToOwned::to_owned).collect()
        };
        let former = text.lines().filter_map(|line| line.strip_prefix("former ")?.parse().ok());
        Some(Self {
            pin: value("pin")?.parse().ok()?,
            former: former.collect(),
            joined: list("joined"),
            learned: list("masters"),
        })
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    fn member() -> Membership {
        let former = vec![Digest([6; 32])];
        Membership { pin: Digest([7; 32]), former, joined: vec!["m1:7070".to_owned()], learned: Vec::new() }
    }

    #[test]
    fn credentials_round_trip_and_key_files_are_private() {
        let folder = tempfile::tempdir().unwrap();
        let path = Some(folder.path());
        assert!(SavedCredentials::load(folder.path(), false).unwrap().membership.is_none());
        let key = NodeKey { renew_at: Some(Timestamp::from_unix_ms(5)), ..NodeKey::generate() };
        let next = NodeKey::generate();
        save_key(path, &key).unwrap();
        save_next_key(path, &next).unwrap();
        save_membership(path, &member()).unwrap();
        let saved = SavedCredentials::load(folder.path(), false).unwrap();
        assert_eq!(
            (saved.membership, saved.key, saved.next),
            (Some(member()), Some(key), Some(next.clone()))
        );
        for file in [KEY, NEXT_KEY] {
            let mode = fs::metadata(folder.path().join(file)).unwrap().permissions().mode();
            assert_eq!(mode & 0o777, 0o600, "{file}");
        }
        replace_key(path).unwrap();
        let saved = SavedCredentials::load(folder.path(), false).unwrap();
        assert_eq!((saved.key, saved.next), (Some(next), None));
    }

    #[test]
    fn corrupt_key_is_an_error_unless_the_node_can_rejoin() {
        let folder = tempfile::tempdir().unwrap();
        save_membership(Some(folder.path()), &member()).unwrap();
        for damage in [None, Some("nonsense")] {
            if let Some(text) = damage {
                fs::write(folder.path().join(KEY), text).unwrap();
            }
            let error = SavedCredentials::load(folder.path(), false).unwrap_err().to_string();
            assert!(error.contains("node.key") && error.contains("join-token"), "{error}");
            assert!(SavedCredentials::load(folder.path(), true).unwrap().membership.is_none());
        }
    }

    #[test]
    fn unknown_membership_lines_are_ignored() {
        let text = format!("colour blue\n{}region eu\n", member().to_text());
        assert_eq!(Membership::parse(&text), Some(member()));
    }
}

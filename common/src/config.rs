//! Configs: files that services mount. The masters store them and send them to the nodes that need them.
//!
//! Invariant: a config is immutable, so new content requires a new config. A spec refers to a config by name, and also
//! stores the id that the name resolved to when the spec was accepted.
//!
//! Secrets are mounted in the same way; see `skein-master-state` for their content.

use std::{collections::BTreeMap, fmt, sync::Arc};

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use crate::{ConfigId, REDACTED, Revision, Timestamp, Violations, text_forms::is_name};

/// The limit of Swarm: a config is meant for configuration files, not for data.
pub const MAX_CONFIG_BYTES: usize = 1000 * 1024;
/// Maximum size of all configs together, because every snapshot contains them.
pub const MAX_ALL_CONFIG_BYTES: usize = 64 * 1024 * 1024;
pub const MAX_NAME: usize = 64;
/// All users in the container can read the file.
pub const DEFAULT_CONFIG_MODE: u32 = 0o444;
const MAX_MODE: u32 = 0o7777;
/// Marks a config that a deployment has created. Only such a config is removed with its stack.
pub const DEPLOYED_LABEL: &str = "io.skein.deployed";
/// Where containers find their secrets, as in Swarm.
pub const SECRETS: &str = "/run/secrets";

/// A config as the user defines it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConfigSpec {
    /// Unique in the cluster: letters, digits, `_`, `.`, `-`; at most 64 characters.
    pub name: String,
    #[serde(default)]
    pub labels: BTreeMap<String, String>,
    pub content: ConfigBytes,
}

/// A config as it is stored.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Config {
    pub id: ConfigId,
    pub spec: ConfigSpec,
    pub created_at: Timestamp,
    pub created_revision: Revision,
}

/// A config that is mounted into a container as a read-only file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConfigMount {
    /// Name of the config.
    pub config: String,
    /// The id that the name had when the spec was accepted; `None` before that.
    #[serde(default)]
    pub id: Option<ConfigId>,
    /// Absolute path in the container; empty = `/<config>`, or `/run/secrets/<config>` for a secret.
    #[serde(default)]
    pub target: String,
    #[serde(default)]
    pub uid: u32,
    #[serde(default)]
    pub gid: u32,
    /// `None` = 0444 (octal).
    #[serde(default)]
    pub mode: Option<u32>,
    /// Placeholders in the content are filled in for each instance.
    #[serde(default)]
    pub template: bool,
    /// `config` is the name of a secret. Its file exists only in the node's memory.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub secret: bool,
}

/// A reference to a config.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ConfigRef {
    /// Name of the config.
    pub config: String,
    /// The id that the name had when the spec was accepted; `None` before that.
    #[serde(default)]
    pub id: Option<ConfigId>,
}

impl ConfigSpec {
    /// The config with [`DEPLOYED_LABEL`].
    #[must_use]
    pub fn deployed(&self) -> Self {
        let mut spec = self.clone();
        spec.labels.insert(DEPLOYED_LABEL.to_owned(), "true".to_owned());
        spec
    }

    /// The error for a config whose name exists with other content.
    #[must_use]
    pub fn conflict(&self) -> String {
        format!(
            "the config {} already exists with different content, and configs are immutable: \
             choose another name, or omit name: so that skein derives the name from the content",
            self.name
        )
    }
}

impl ConfigRef {
    #[must_use]
    pub fn named(name: impl Into<String>) -> Self {
        Self { config: name.into(), id: None }
    }

    pub(crate) fn check(&self, field: &str, found: &mut Violations) {
        if let Some(why) = wrong_name(&self.config) {
            found.add(field, why);
        }
    }
}

impl ConfigMount {
    /// Path of the file in the container.
    #[must_use]
    pub fn path(&self) -> String {
        match (self.target.as_str(), self.secret) {
            ("", false) => format!("/{}", self.config),
            ("", true) => format!("{SECRETS}/{}", self.config),
            (target, _) => target.to_owned(),
        }
    }

    /// Permissions of the file; the default when none are set.
    #[must_use]
    pub fn permissions(&self) -> u32 {
        self.mode.unwrap_or(DEFAULT_CONFIG_MODE)
    }

    pub(crate) fn check(&self, field: &str, found: &mut Violations) {
        if let Some(why) = wrong_name(&self.config) {
            found.add(format!("{field}.config"), why);
        }
        let path = self.path();
        let is_file = path.starts_with('/') && !path.ends_with('/') && !path.contains('\0');
        if !is_file || path.split('/').any(|part| part == "..") {
            found.add(format!("{field}.target"), format!("{path:?} is not an absolute file path"));
        }
        if self.permissions() > MAX_MODE {
            found.add(
                format!("{field}.mode"),
                format!("{:o} (octal) exceeds the maximum of 7777", self.permissions()),
            );
        }
    }
}

impl ConfigSpec {
    /// All errors of the spec; empty when it is valid.
    #[must_use]
    pub fn violations(&self) -> Violations {
        let mut found = Violations::default();
        if let Some(why) = wrong_name(&self.name) {
            found.add("spec.name", why);
        }
        if self.content[..] == *REDACTED.as_bytes() {
            found.add("spec.content", format!("is {REDACTED}: read it again as a user who may change it"));
        }
        let size = self.content.len();
        if size > MAX_CONFIG_BYTES {
            found.add(
                "spec.content",
                format!("the config is too large: {size} bytes (the limit is {MAX_CONFIG_BYTES})"),
            );
        }
        let labels: usize = self.labels.iter().map(|(name, value)| name.len() + value.len()).sum();
        if labels > MAX_CONFIG_BYTES {
            found.add(
                "spec.labels",
                format!("the labels are too large: {labels} bytes (the limit is {MAX_CONFIG_BYTES})"),
            );
        }
        found
    }
}

fn wrong_name(name: &str) -> Option<String> {
    (name.len() > MAX_NAME || !is_name(name, "_.-")).then(|| {
        format!(
            "{name:?} is not a valid name: use at most {MAX_NAME} letters, digits, `_`, `.` or `-`, \
            starting with a letter or digit"
        )
    })
}

/// Immutable bytes. Clones share them.
#[derive(Clone, PartialEq, Eq, Default)]
pub struct ConfigBytes(Arc<Vec<u8>>);

impl From<Vec<u8>> for ConfigBytes {
    fn from(bytes: Vec<u8>) -> Self {
        Self(Arc::new(bytes))
    }
}

impl std::ops::Deref for ConfigBytes {
    type Target = [u8];
    fn deref(&self) -> &[u8] {
        &self.0
    }
}

impl fmt::Debug for ConfigBytes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.len())
    }
}

impl Serialize for ConfigBytes {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(self)
    }
}

impl<'de> Deserialize<'de> for ConfigBytes {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_byte_buf(ContentVisitor)
    }
}

struct ContentVisitor;

impl<'de> de::Visitor<'de> for ContentVisitor {
    type Value = ConfigBytes;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("bytes")
    }

    fn visit_bytes<E: de::Error>(self, bytes: &[u8]) -> Result<ConfigBytes, E> {
        Ok(bytes.to_vec().into())
    }

    fn visit_byte_buf<E: de::Error>(self, bytes: Vec<u8>) -> Result<ConfigBytes, E> {
        Ok(bytes.into())
    }

    /// Text formats write bytes as a sequence of numbers.
    fn visit_seq<A: de::SeqAccess<'de>>(self, mut seq: A) -> Result<ConfigBytes, A::Error> {
        let mut bytes = Vec::new();
        while let Some(byte) = seq.next_element()? {
            bytes.push(byte);
        }
        Ok(bytes.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn violations_are_reported_by_field() {
        let spec = |name: &str, size| ConfigSpec {
            name: name.to_owned(),
            labels: BTreeMap::new(),
            content: vec![0; size].into(),
        };
        for (spec, fields) in [
            (spec("shop_app.conf-1", MAX_CONFIG_BYTES), vec![]),
            (spec("", 0), vec!["spec.name"]),
            (spec("_a", 0), vec!["spec.name"]),
            (spec("a/b", MAX_CONFIG_BYTES + 1), vec!["spec.name", "spec.content"]),
        ] {
            let found: Vec<_> = spec.violations().0.into_iter().map(|one| one.field).collect();
            assert_eq!(found, fields, "{spec:?}");
        }
        let mount = |target: &str, mode| ConfigMount {
            config: "a".to_owned(),
            id: None,
            target: target.to_owned(),
            uid: 0,
            gid: 0,
            mode,
            template: false,
            secret: false,
        };
        for (mount, fields) in [
            (mount("", None), vec![]),
            (mount("/etc/a.conf", Some(0o440)), vec![]),
            (mount("etc/a.conf", Some(0o10000)), vec!["c.target", "c.mode"]),
            (mount("/etc/../a", None), vec!["c.target"]),
            (mount("/etc/", None), vec!["c.target"]),
        ] {
            let mut found = Violations::default();
            mount.check("c", &mut found);
            let found: Vec<_> = found.0.into_iter().map(|one| one.field).collect();
            assert_eq!(found, fields, "{mount:?}");
        }
    }
}

//! Finds the secrets that builds use.
//!
//! Invariant: a secret that only builds use stays on the user's computer, and is needed only when an image is built.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
};

use super::environment::FileContext;
use crate::yaml::{YamlNode, YamlValue};

/// Where a build gets a secret from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BuildSecret {
    File(PathBuf),
    Value(String),
}

/// The top-level secrets that `build` sections name, by their name in the file.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct BuildSecrets {
    /// Omits those that are external, or whose variable is not set.
    pub sources: BTreeMap<String, BuildSecret>,
    /// Those that no container or route uses, and the secrets of a project that only inactive services use.
    pub(crate) exclusive: BTreeSet<String>,
}

/// All scalars in a value.
pub fn texts(node: &YamlNode) -> Vec<&str> {
    match &node.value {
        YamlValue::Scalar(scalar) => vec![scalar.text.as_str()],
        YamlValue::List(items) => items.iter().flat_map(texts).collect(),
        YamlValue::Map(entries) => entries.iter().flat_map(|entry| texts(&entry.value)).collect(),
    }
}

impl BuildSecrets {
    pub(crate) fn read(
        document: &YamlNode,
        inactive: &BTreeMap<String, YamlNode>,
        files: &FileContext<'_>,
    ) -> Self {
        let section = |key| document.get(key).into_iter().flat_map(YamlNode::entries);
        let services = || section("services").map(|entry| &entry.value).chain(inactive.values());
        let of_builds: BTreeSet<_> =
            services().filter_map(|service| service.get("build")?.get("secrets")).flat_map(texts).collect();
        let other_uses = services().flat_map(|service| [service.get("secrets"), service.get("x-skein")]);
        let others: BTreeSet<_> = other_uses.flatten().flat_map(texts).collect();
        let mut found = Self::default();
        for entry in section("secrets").filter(|entry| of_builds.contains(entry.key.as_str())) {
            let text = |key| entry.value.get(key).and_then(YamlNode::as_str);
            let source = match text("file") {
                Some(file) => Some(BuildSecret::File(files.resolve(file))),
                None => (entry.value.get("environment"))
                    .and_then(|node| files.variables.content(node.at, node.as_str()?))
                    .map(BuildSecret::Value),
            };
            found.sources.extend(source.map(|source| (entry.key.clone(), source)));
            if !others.contains(entry.key.as_str()) {
                found.exclusive.insert(entry.key.clone());
            }
        }
        if files.variables.is_project {
            let active =
                section("services").flat_map(|entry| ["secrets", "x-skein"].map(|key| entry.value.get(key)));
            let needed: BTreeSet<_> = active.flatten().flat_map(texts).collect();
            let of_inactive = inactive.values().filter_map(|service| service.get("secrets")).flat_map(texts);
            found.exclusive.extend(of_inactive.filter(|key| !needed.contains(key)).map(str::to_owned));
        }
        found
    }
}

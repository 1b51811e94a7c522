//! Derives the names that a stack's objects have in the cluster.

use std::{collections::BTreeMap, path::Path};

use skein_common::image::name_component;

use crate::input::paths;

const MAX_SERVICE_NAME: usize = 63;
pub const MAX_PATH_NAME: usize = 100;

/// Hashes content and labels. The cluster compares the content itself.
pub fn version(content: &[u8], labels: &BTreeMap<String, String>) -> String {
    let mut hash = 0xcbf2_9ce4_8422_2325_u64;
    let parts = labels.iter().flat_map(|(name, value)| [name.as_bytes(), value.as_bytes()]);
    for part in std::iter::once(content).chain(parts) {
        for byte in part.iter().chain(&[0xff]) {
            hash = (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
        }
    }
    format!("{:012x}", hash >> 16)
}

/// A short text that differs between names.
pub fn hash(name: &str) -> String {
    version(name.as_bytes(), &BTreeMap::new()).split_off(6)
}

/// Replaces the end of a longer name with a hash.
pub fn shorten(name: String, limit: usize) -> String {
    let hash = hash(&name);
    match name.get(..limit - hash.len() - 1) {
        Some(start) if name.len() > limit => format!("{start}-{hash}"),
        _ => name,
    }
}

/// The name in the cluster of the service with this name in the files.
pub fn service_name(stack: &str, key: &str) -> String {
    shorten(format!("{stack}_{key}"), MAX_SERVICE_NAME)
}

/// Returns a bind mount's source as `./site`, `../shared` or `~/data`, unless that is a path on the nodes.
pub fn path_key(source: &str, folder: &Path) -> Option<String> {
    if source == "~" || source.starts_with("~/") {
        return Some(paths::normalize(source.as_ref()).display().to_string());
    }
    let full = paths::normalize(&folder.join(source));
    match full.strip_prefix(folder) {
        Ok(inside) if folder.parent().is_some() || !source.starts_with('/') => {
            Some(format!("./{}", inside.display()))
        }
        _ => (!source.starts_with('/')).then(|| paths::join(Path::new(""), source)),
    }
}

/// `shop_project.db.data` for `./db/data`. A hash keeps apart the paths that this would confuse.
pub fn volume_name(stack: &str, key: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "_-/".contains(c);
    let path = match key.strip_prefix("./").filter(|path| path.chars().all(is_plain)) {
        Some("") => String::new(),
        Some(path) => format!(".{}", path.replace('/', ".")),
        None => format!("-{}-{}", name_component(key), hash(key)),
    };
    format!("{stack}_project{}", shorten(path, MAX_PATH_NAME))
}

//! Rewrites the relative paths in an included or extended file, so that they start at the first file's directory.
//!
//! Invariant: paths are computed without I/O, so symbolic links are not resolved.

use std::path::{Component, Path, PathBuf};

use crate::yaml::{YamlNode, YamlValue};

/// Removes `.`, and `..` except at the start of a relative path.
pub fn normalize(path: &Path) -> PathBuf {
    let mut clean = PathBuf::new();
    for part in path.components() {
        match part {
            Component::ParentDir if clean.has_root() || clean.file_name().is_some() => {
                clean.pop();
            }
            Component::CurDir => {}
            other => clean.push(other),
        }
    }
    clean
}

/// `base` is the directory that the file's paths are relative to.
pub fn rebase(root: &mut YamlNode, base: &Path) {
    if base.as_os_str().is_empty() {
        return;
    }
    for section in ["configs", "secrets"] {
        root.objects_mut(section).for_each(|entry| rebase_value(&mut entry.value, "file", base));
    }
    for service in root.objects_mut("services").map(|entry| &mut entry.value) {
        for (key, inner) in [("env_file", "path"), ("label_file", "path"), ("build", "context")] {
            service.items_mut(key).iter_mut().for_each(|item| rebase_value(item, inner, base));
        }
        if let Some(build) = service.get_mut("build") {
            for key in ["additional_contexts", "ssh"] {
                build.items_mut(key).iter_mut().for_each(|pairs| rebase_pairs(pairs, base));
            }
        }
        if let Some(develop) = service.get_mut("develop") {
            develop.items_mut("watch").iter_mut().for_each(|rule| rebase_value(rule, "path", base));
        }
        for mount in service.items_mut("volumes") {
            let short =
                mount.as_str().filter(|text| text.starts_with('.')).and_then(|text| text.split_once(':'));
            if let Some((source, rest)) = short {
                mount.value = YamlNode::string(mount.at, format!("{}:{rest}", join(base, source))).value;
            } else if mount.get("type").and_then(YamlNode::as_str) == Some("bind") {
                rebase_value(mount, "source", base);
            }
        }
    }
}

/// Rewrites a path that is either the node itself or its value at `key`.
fn rebase_value(node: &mut YamlNode, key: &str, base: &Path) {
    let node = if matches!(node.value, YamlValue::Map(_)) { node.get_mut(key) } else { Some(node) };
    if let Some(node) = node
        && let Some(path) = node.as_str().filter(|path| is_relative(path))
    {
        node.value = YamlNode::string(node.at, join(base, path)).value;
    }
}

/// Rewrites the paths in `NAME=PATH`, or in a map from names to paths.
fn rebase_pairs(node: &mut YamlNode, base: &Path) {
    if let Some((name, path)) = node.as_str().and_then(|text| text.split_once('='))
        && is_relative(path)
    {
        node.value = YamlNode::string(node.at, format!("{name}={}", join(base, path))).value;
    }
    node.entries_mut().iter_mut().for_each(|entry| rebase_value(&mut entry.value, "", base));
}

pub fn is_remote(path: &str) -> bool {
    path.contains("://") || path.starts_with("git@") || path.starts_with("service:")
}

pub fn is_relative(path: &str) -> bool {
    !path.is_empty() && !path.starts_with(['/', '~']) && !is_remote(path)
}

/// A relative result starts with a dot, which distinguishes it from the name of a volume.
pub fn join(base: &Path, path: &str) -> String {
    let joined = normalize(&base.join(path));
    let dot = if joined.has_root() || joined.starts_with("..") { "" } else { "./" };
    format!("{dot}{}", joined.display())
}

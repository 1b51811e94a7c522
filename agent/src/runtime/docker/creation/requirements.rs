//! Options that an older engine would silently ignore.
//!
//! Invariant: a container never runs without an option that its service requires. If this engine lacks the option, the
//! container is rejected, and the error states the required engine version.
//!
//! Not every option newer than API 1.41 is checked: `healthcheck.start_interval` (1.44) only affects how soon a
//! container is known to be healthy, not the container itself, and Docker also ignores it.

use bollard::ClientVersion;
use skein_common::service::ContainerSpec;

struct Requirement {
    option: &'static str,
    is_used: fn(&ContainerSpec) -> bool,
    /// The minimum minor version of the API.
    minor: usize,
    engine: &'static str,
}

const REQUIREMENTS: &[Requirement] = &[Requirement {
    option: "volume.subpath",
    is_used: |spec| spec.mounts.iter().any(|mount| !mount.options.subpath.is_empty()),
    minor: 45,
    engine: "26",
}];

/// Returns why the engine cannot run this spec; `None` = it can.
pub(super) fn unmet(spec: &ContainerSpec, version: &ClientVersion) -> Option<String> {
    let has = (version.major_version, version.minor_version);
    let unmet = REQUIREMENTS.iter().find(|needed| (needed.is_used)(spec) && has < (1, needed.minor))?;
    let Requirement { option, engine, minor, .. } = unmet;
    Some(format!(
        "{option} needs Docker {engine} or newer (API 1.{minor}), but this node has API {}.{}",
        has.0, has.1
    ))
}

#[cfg(test)]
mod tests {
    use skein_common::service::{Mount, MountKind, MountOptions};

    use super::*;

    #[test]
    fn options_that_the_engine_lacks_are_rejected() {
        let with = |subpath: &str| ContainerSpec {
            mounts: vec![Mount {
                kind: MountKind::Volume,
                source: "data".to_owned(),
                target: "/data".to_owned(),
                read_only: false,
                options: MountOptions { subpath: subpath.to_owned(), ..MountOptions::default() },
            }],
            ..ContainerSpec::new("web:1")
        };
        for (subpath, minor_version, refused) in
            [("", 41, false), ("a", 44, true), ("a", 45, false), ("a", 53, false)]
        {
            let version = ClientVersion { major_version: 1, minor_version };
            let said = unmet(&with(subpath), &version);
            assert_eq!(said.is_some(), refused, "{subpath:?} with API 1.{minor_version}: {said:?}");
            assert!(said.is_none_or(|said| said.starts_with("volume.subpath needs Docker 26 or newer")));
        }
    }
}

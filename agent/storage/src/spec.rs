//! The file that assigns a copy of a volume to this node, and the paths that derive from the volume's name.

use std::net::SocketAddrV4;
use std::path::PathBuf;
use std::{fs, io};

use serde::{Deserialize, Serialize};

/// Holds `NAME.json` for each volume.
pub const SPECS: &str = "/var/lib/skein-storage/specs";
pub(crate) const COPIES: &str = "/var/lib/skein-storage/copies";
/// Must not survive a reboot, because attachments do not.
pub(crate) const RUNTIME: &str = "/run/skein-storage/volumes";
pub(crate) const RESOURCE_PREFIX: &str = "skein-";

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Spec {
    /// This node, as the record identifies it.
    pub node: String,
    pub size_mib: u64,
    pub minor: u32,
    /// DRBD does not authenticate or encrypt, so both addresses must be inside the tunnel.
    pub address: SocketAddrV4,
    pub peer_address: SocketAddrV4,
    /// The cgroups, relative to the cgroup v2 root, that contain every process that can write to the volume.
    pub writers: Vec<String>,
}

impl Spec {
    pub(crate) fn read(name: &str) -> io::Result<Self> {
        Self::parse(name, &fs::read(format!("{SPECS}/{name}.json"))?)
    }

    fn parse(name: &str, json: &[u8]) -> io::Result<Self> {
        let spec: Self = serde_json::from_slice(json)?;
        let is_name = |name: &str| {
            (1..=64).contains(&name.len())
                && name.chars().all(|c| c.is_ascii_alphanumeric() || "-_".contains(c))
        };
        let is_cgroup = |path: &String| path.split('/').all(|part| !["", ".", ".."].contains(&part));
        let problem = if !is_name(name) {
            "the name must consist of 1 to 64 letters, digits, hyphens and underscores"
        } else if !(16..=1 << 24).contains(&spec.size_mib) {
            "the size must be between 16 MiB and 16 TiB"
        } else if !spec.writers.iter().all(is_cgroup) {
            "each writer must be a relative path below the cgroup root"
        } else {
            return Ok(spec);
        };
        Err(io::Error::new(io::ErrorKind::InvalidData, format!("invalid spec of volume {name}: {problem}")))
    }
}

/// Returns the names of the volumes that have a spec.
pub(crate) fn names() -> io::Result<Vec<String>> {
    let files = fs::read_dir(SPECS)?.collect::<io::Result<Vec<_>>>()?;
    Ok(files
        .iter()
        .filter_map(|file| Some(file.file_name().to_str()?.strip_suffix(".json")?.to_owned()))
        .collect())
}

pub fn mount_point(name: &str) -> PathBuf {
    [RUNTIME, name, "mount"].iter().collect()
}

pub fn status_file(name: &str) -> PathBuf {
    [RUNTIME, name, "status.json"].iter().collect()
}

/// A plain ext4 image.
pub fn data_file(name: &str) -> PathBuf {
    [COPIES, name, "data"].iter().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn accepts(name: &str, size: u64, writer: &str) -> bool {
        let addresses = r#""address": "192.0.2.1:7800", "peer_address": "192.0.2.2:7800""#;
        let json = format!(
            r#"{{"node": "a", "size_mib": {size}, "minor": 0, {addresses}, "writers": ["{writer}"]}}"#
        );
        Spec::parse(name, json.as_bytes()).is_ok()
    }

    #[test]
    fn a_spec_cannot_reach_outside_its_directories() {
        assert!(accepts("db", 64, "skein.slice/db"));
        assert!(!accepts("../db", 64, "db") && !accepts("", 64, "db") && !accepts("db", 0, "db"));
        assert!(["", "/", ".", "a/../.."].iter().all(|writer| !accepts("db", 64, writer)));
    }
}

//! The paths on which the storage helper, the agent and the masters agree.

/// Holds `DEVICE.json` for each copy.
pub const SPECS: &str = "/var/lib/skein-storage/specs";
/// Must not survive a reboot, because attachments do not.
pub const RUNTIME: &str = "/run/skein-storage/volumes";
/// Served by the agent.
pub const ARBITER: &str = "/run/skein-storage/arbiter.sock";
/// Served by systemd, which runs `skein-storage check` for each connection.
pub const CHECK: &str = "/run/skein-storage-check.sock";

pub fn spec_file(device: &str) -> String {
    format!("{SPECS}/{device}.json")
}

pub fn mount_point(device: &str) -> String {
    format!("{RUNTIME}/{device}/mount")
}

/// Holds a [`crate::CopyStatus`].
pub fn status_file(device: &str) -> String {
    format!("{RUNTIME}/{device}/status.json")
}

/// The directory that containers mount. As in Docker's own layout, a restore can stage its files next to it.
pub fn content(device: &str, volume: &str) -> String {
    format!("{}/volumes/{volume}/_data", mount_point(device))
}

/// Splits a path below a mount point into the device and the rest.
pub fn split(path: &str) -> Option<(&str, &str)> {
    let (device, rest) = path.strip_prefix(RUNTIME)?.strip_prefix('/')?.split_once('/')?;
    Some((device, rest.strip_prefix("mount/")?)).filter(|_| is_device_name(device))
}

/// Such a name is safe in a path and in a command line.
pub fn is_device_name(name: &str) -> bool {
    (1..=64).contains(&name.len()) && name.chars().all(|c| c.is_ascii_alphanumeric() || "-_".contains(c))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_path_below_a_mount_point_belongs_to_a_device() {
        assert_eq!(split(&content("shop-1", "db")), Some(("shop-1", "volumes/db/_data")));
        for other in [mount_point("shop-1"), status_file("shop-1"), content("..", "db"), "/srv/db".to_owned()]
        {
            assert_eq!(split(&other), None, "{other}");
        }
    }
}

//! Detects how the engine is configured: its directories, cgroup driver and security options.
//!
//! Invariant: a profile is cached only until the engine may have restarted.
//!
//! The API reports neither containerd's directory nor the default cgroup parent, so they are read from the
//! configuration files at their default paths.

use std::{
    env, fs,
    path::{Path, PathBuf},
    sync::Arc,
};

use parking_lot::Mutex;
use serde::Deserialize;

use super::{
    super::EngineProfile, call_error::CallError, connection::EngineConnection, cpu_weight,
    usage::cgroup::SLICE,
};

const DOCKER_CONFIG: &str = "/etc/docker/daemon.json";
const CONTAINERD_CONFIG: &str = "/etc/containerd/config.toml";
const CONTAINERD_ROOT: &str = "/var/lib/containerd";
const SNAPSHOTTER: &str = "io.containerd.snapshotter.v1";
/// The socket of a containerd that Docker starts itself, whose data is in Docker's directory.
const MANAGED_SOCKET: &str = "docker/containerd/containerd.sock";

/// The engine registers its NVIDIA driver if it finds one of these programs, and does not report that.
const NVIDIA_HOOKS: [&str; 2] = ["nvidia-container-runtime-hook", "nvidia-cdi-hook"];

/// The response to `GET /info`.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct EngineInfo {
    docker_root_dir: PathBuf,
    cgroup_driver: String,
    cgroup_version: String,
    driver_status: Option<Vec<Vec<String>>>,
    security_options: Option<Vec<String>>,
    containerd: Option<ContainerdInfo>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct ContainerdInfo {
    address: PathBuf,
}

#[derive(Debug, Deserialize)]
struct ContainerdConfig {
    root: PathBuf,
}

/// Cheap to clone.
#[derive(Debug, Clone, Default)]
pub(super) struct EngineProfileCache(Arc<Mutex<Option<(u64, EngineProfile)>>>);

impl EngineProfileCache {
    pub(super) async fn find(&self, connection: &EngineConnection) -> Result<EngineProfile, CallError> {
        let engine = connection.generation();
        if let Some((_, profile)) = self.0.lock().as_ref().filter(|(of, _)| *of == engine) {
            return Ok(profile.clone());
        }
        let info = connection.get("info").await?;
        let read = |path| fs::read_to_string(path).unwrap_or_default();
        let mut profile = profile(&info, &read(DOCKER_CONFIG), &read(CONTAINERD_CONFIG));
        profile.has_nvidia_toolkit = env::split_paths(&env::var_os("PATH").unwrap_or_default())
            .any(|directory| NVIDIA_HOOKS.iter().any(|hook| directory.join(hook).is_file()));
        if info.cgroup_version == "2" {
            let version = connection.query(|docker| async move { docker.version().await });
            let mut components = version.await?.components.into_iter().flatten();
            profile.curves_cpu_shares = components.any(|one| cpu_weight::is_curved(&one.name, &one.version));
        }
        *self.0.lock() = Some((engine, profile.clone()));
        Ok(profile)
    }
}

fn profile(info: &EngineInfo, docker_config: &str, containerd_config: &str) -> EngineProfile {
    let has =
        |name| info.security_options.iter().flatten().any(|option| option.split(',').next() == Some(name));
    let docker_config: serde_json::Value = serde_json::from_str(docker_config).unwrap_or_default();
    let has_parent = docker_config["cgroup-parent"].as_str().is_some_and(|parent| !parent.is_empty());
    let uses_system_slice = info.cgroup_driver == "systemd" && !has_parent && !has("name=rootless");
    EngineProfile {
        data_directory: info.docker_root_dir.clone(),
        image_directory: image_directory(info, containerd_config),
        cgroup_parent: uses_system_slice.then_some(SLICE),
        root_ids: remapped_root(&info.docker_root_dir).filter(|_| has("name=userns")).unwrap_or_default(),
        selinux: has("name=selinux"),
        curves_cpu_shares: false,
        has_nvidia_toolkit: false,
    }
}

fn image_directory(info: &EngineInfo, containerd_config: &str) -> PathBuf {
    let uses_containerd = info.driver_status.iter().flatten().flatten().any(|value| value == SNAPSHOTTER);
    let is_managed = info.containerd.as_ref().is_some_and(|daemon| daemon.address.ends_with(MANAGED_SOCKET));
    if !uses_containerd || is_managed {
        return info.docker_root_dir.clone();
    }
    toml::from_str(containerd_config)
        .map_or_else(|_| CONTAINERD_ROOT.into(), |config: ContainerdConfig| config.root)
}

/// With `userns-remap`, the engine's directory is named `UID.GID` after the remapped root user.
fn remapped_root(directory: &Path) -> Option<(u32, u32)> {
    let (uid, gid) = directory.file_name()?.to_str()?.split_once('.')?;
    Some((uid.parse().ok()?, gid.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::*;

    #[test]
    fn images_are_located_in_the_store_that_holds_them() {
        let store = json!([["driver-type", SNAPSHOTTER]]);
        let system = "/run/containerd/containerd.sock";
        for (status, socket, config, expected) in [
            (&Value::Null, system, "root = '/big'", "/srv/docker"),
            (&store, system, "version = 2", "/var/lib/containerd"),
            (&store, system, "root = '/big'\n[grpc]\nuid = 0", "/big"),
            (&store, "/var/run/docker/containerd/containerd.sock", "root = '/big'", "/srv/docker"),
        ] {
            let info = json!({ "DockerRootDir": "/srv/docker", "DriverStatus": status, "Containerd": { "Address": socket } });
            assert_eq!(image_directory(&from_value(info).unwrap(), config), Path::new(expected));
        }
    }

    #[test]
    fn only_the_system_slice_is_replaced() {
        for (driver, config, expected) in [
            ("systemd", "", Some(SLICE)),
            ("systemd", r#"{"cgroup-parent": "limited.slice"}"#, None),
            ("cgroupfs", "", None),
        ] {
            let info = from_value(json!({ "CgroupDriver": driver })).unwrap();
            assert_eq!(profile(&info, config, "").cgroup_parent, expected, "{driver} {config}");
        }
    }

    #[test]
    fn security_options_are_detected() {
        for (option, expected) in [
            ("name=seccomp,profile=default", ((0, 0), false)),
            ("name=userns", ((1000, 2000), false)),
            ("name=selinux", ((0, 0), true)),
        ] {
            let info = json!({ "DockerRootDir": "/srv/1000.2000", "SecurityOptions": [option] });
            let found = profile(&from_value(info).unwrap(), "", "");
            assert_eq!((found.root_ids, found.selinux), expected, "{option}");
        }
    }
}

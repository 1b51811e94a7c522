//! The `/etc/resolv.conf` of routed containers.
//!
//! On a user-defined network, Docker puts its own resolver into that file. It would answer the hostnames of all
//! of the stack's containers on the node, including those in other networks.
//!
//! Invariant: each container has a file of its own, because VPN clients and name servers rewrite it.

use std::{
    collections::BTreeSet,
    fs::{self, DirBuilder, Permissions},
    io,
    net::{IpAddr, Ipv4Addr},
    os::unix::fs::{DirBuilderExt as _, PermissionsExt as _},
    path::{self, Path, PathBuf},
    time::Duration,
};

use bollard::models::{ContainerCreateBody, Mount};
use skein_common::{NodeId, service::ContainerSpec};
use tokio::task;

use crate::{
    host::{
        resolver_settings::{RESOLV_CONF, ResolverSettings},
        selinux,
    },
    runtime::{ContainerConfig, ContainerIdentity, ContainerView, FileMount},
};

/// Containers of earlier versions share the files in the directory above.
const SUBDIRECTORY: &str = "containers";
/// A file is written before its container exists.
const CREATED_WITHIN: Duration = Duration::from_hours(1);

/// Writes the file for a container; `None` = the container mounts its own.
pub(crate) async fn mount(
    directory: &Path,
    name: String,
    config: &ContainerConfig,
    gateway: Ipv4Addr,
    has_selinux: bool,
) -> io::Result<Option<FileMount>> {
    let mounts = config.container.mounts.iter().map(|mount| &mount.target);
    if mounts.chain(config.files.iter().map(|file| &file.target)).any(|target| target == RESOLV_CONF) {
        return Ok(None);
    }
    let node = ResolverSettings::of_docker().await.or(ResolverSettings::of_machine().await);
    let (text, directory) =
        (settings(&config.container, gateway, node).to_text(), path::absolute(directory)?);
    let source = task::spawn_blocking(move || write(&directory, &name, &text, has_selinux)).await??;
    Ok(Some(FileMount { source, target: RESOLV_CONF.to_owned() }))
}

/// Mounts our file. Docker's resolver still listens on 127.0.0.11, which many nginx files name. It forwards names without
/// a dot only if it has not been given `ndots`, and takes that from the node's file unless it has other options.
pub(crate) fn replace_engine_file(body: &mut ContainerCreateBody, file: &FileMount, gateway: Ipv4Addr) {
    let host = body.host_config.get_or_insert_default();
    let mount = Mount { read_only: host.readonly_rootfs, ..crate::runtime::docker::body::file(file) };
    host.mounts.get_or_insert_default().push(mount);
    host.dns = Some(servers(host.dns.as_deref().unwrap_or_default(), gateway));
    host.dns_options = Some(vec!["timeout:5".to_owned()]);
}

/// For a container on the bridge, Docker writes the file. Our `ndots` would replace all of its `dns-opts`.
pub(crate) async fn keep_engine_options(body: &mut ContainerCreateBody) {
    if let Some(options) = body.host_config.as_mut().and_then(|host| host.dns_options.as_mut()) {
        let of_engine = ResolverSettings::of_docker().await.options;
        options.extend(of_engine.into_iter().filter(|option| !option.starts_with("ndots:")));
    }
}

/// The agent forwards to the servers of the spec, but it cannot reach one inside the container.
fn servers(of_spec: &[String], gateway: Ipv4Addr) -> Vec<String> {
    let has_own_server = of_spec.iter().any(|server| server.parse().is_ok_and(|at: IpAddr| at.is_loopback()));
    if has_own_server { of_spec.to_vec() } else { vec![gateway.to_string()] }
}

fn settings(spec: &ContainerSpec, gateway: Ipv4Addr, mut node: ResolverSettings) -> ResolverSettings {
    let servers = servers(&spec.dns, gateway);
    node.options.retain(|option| !option.starts_with("ndots:"));
    let mut settings =
        ResolverSettings { servers, search: spec.dns_search.clone(), options: spec.dns_options.clone() }
            .or(node);
    if !settings.options.iter().any(|option| option.starts_with("ndots:")) {
        settings.options.push(crate::runtime::docker::body::NDOTS.to_owned());
    }
    settings
}

pub(crate) fn file_name(node: NodeId, identity: &ContainerIdentity) -> String {
    format!("{node}-{}-{}.conf", identity.instance, identity.attempt)
}

fn write(directory: &Path, name: &str, text: &str, has_selinux: bool) -> io::Result<PathBuf> {
    // A container controls the mode of its file, so other users of the node must not reach it.
    let directory = directory.join(SUBDIRECTORY);
    DirBuilder::new().recursive(true).mode(0o700).create(&directory)?;
    let file = directory.join(name);
    fs::write(&file, text)?;
    fs::set_permissions(&file, Permissions::from_mode(0o644))?;
    if has_selinux {
        selinux::label_for_containers(&file)?;
    }
    Ok(file)
}

/// Deletes the files of this node whose containers are gone. The next call retries after a failure.
pub(crate) async fn remove_unused(directory: &Path, node: NodeId, containers: &[ContainerView]) {
    let used = containers.iter().map(|one| file_name(node, one.creator())).collect();
    let (directory, prefix) = (directory.to_owned(), format!("{node}-"));
    let _retried =
        task::spawn_blocking(move || remove_others(&directory, &prefix, &used, CREATED_WITHIN)).await;
}

fn remove_others(directory: &Path, prefix: &str, used: &BTreeSet<String>, age: Duration) -> io::Result<()> {
    for entry in fs::read_dir(directory.join(SUBDIRECTORY))? {
        let entry = entry?;
        let is_unused =
            entry.file_name().to_str().is_some_and(|name| name.starts_with(prefix) && !used.contains(name));
        if is_unused && entry.metadata()?.modified()?.elapsed().unwrap_or_default() >= age {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_engine_forwards_to_the_agent_even_if_the_spec_has_servers() {
        let mut body = ContainerCreateBody::default();
        body.host_config.get_or_insert_default().dns = Some(vec!["192.0.2.1".to_owned()]);
        let file = FileMount { source: PathBuf::new(), target: RESOLV_CONF.to_owned() };
        replace_engine_file(&mut body, &file, Ipv4Addr::new(10, 248, 0, 1));
        assert_eq!(body.host_config.unwrap().dns.unwrap(), ["10.248.0.1"]);
    }

    #[test]
    fn the_agent_is_the_only_server_unless_the_container_has_its_own() {
        for (dns, server) in [("192.0.2.1", "10.248.0.1"), ("127.0.0.1", "127.0.0.1")] {
            let spec = ContainerSpec { dns: vec![dns.to_owned()], ..ContainerSpec::new("web") };
            let node = ResolverSettings::parse("nameserver ::1\nsearch corp\noptions ndots:5 edns0");
            let text = settings(&spec, Ipv4Addr::new(10, 248, 0, 1), node).to_text();
            assert_eq!(text, format!("nameserver {server}\nsearch corp\noptions edns0 ndots:0\n"));
        }
    }

    #[test]
    fn a_file_is_removed_only_once_its_container_is_gone() {
        let directory = tempfile::tempdir().unwrap();
        let files = ["a-1", "a-2", "b-1"].map(|name| write(directory.path(), name, "", false).unwrap());
        for (age, expected) in [(CREATED_WITHIN, [true; 3]), (Duration::ZERO, [true, false, true])] {
            remove_others(directory.path(), "a-", &["a-1".to_owned()].into(), age).unwrap();
            assert_eq!(files.each_ref().map(|file| file.exists()), expected);
        }
    }
}

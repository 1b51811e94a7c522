//! Reads the keys that change a container's isolation: `shm_size`, `security_opt`, `privileged`, `devices`, `pid` and
//! `ipc`.
//!
//! Invariant: an unsupported value is an error. The masters decide whether the caller may grant access to the node.

use skein_common::service::{ContainerSpec, HostAccess, HostDevice};

use crate::{
    diagnostic::{DiagnosticReport, origin::FieldOrigins},
    field::{Field, Section},
    keys,
};

pub fn read(
    section: &Section<'_>,
    container: &mut ContainerSpec,
    origins: &mut FieldOrigins,
    report: &mut DiagnosticReport,
) {
    let mut access = HostAccess::default();
    for (key, field) in section.all().filter(|(_, field)| !field.is_null() && field.node.as_str() != Some(""))
    {
        let was_isolated = access == HostAccess::default();
        match key {
            "shm_size" => container.shm_bytes = field.bytes(report).filter(|bytes| *bytes > 0),
            "privileged" => access.privileged = field.boolean(report).unwrap_or_default(),
            // See `relations`.
            "pid" if field.node.as_str().is_some_and(|mode| mode.starts_with("service:")) => {}
            // It only permits `ipc: service:NAME`, which is rejected.
            "ipc" if field.node.as_str() == Some("shareable") => {}
            "pid" => access.pid = is_host(&field, "host or service:NAME", report),
            "ipc" => access.ipc = is_host(&field, "host or private", report),
            "devices" => {
                access.devices = field.one_or_more().iter().filter_map(|item| device(item, report)).collect();
            }
            "security_opt" => {
                for item in field.one_or_more() {
                    access.security_options.extend(security_option(&item, container, report));
                }
            }
            _ => {}
        }
        if was_isolated && access != HostAccess::default() {
            origins.add("spec.container.host_access", &field.path, field.node.at);
        }
    }
    container.host_access = access.boxed();
}

fn is_host(field: &Field<'_>, supported: &str, report: &mut DiagnosticReport) -> bool {
    let mode = field.text(report);
    if !matches!(mode.as_deref(), None | Some("host" | "private")) {
        field.error(report, format!("this mode is not supported: use {supported}"));
    }
    mode.as_deref() == Some("host")
}

/// Returns the option if it needs access to the node. Docker accepts both `name=value` and `name:value`.
fn security_option(
    item: &Field<'_>,
    container: &mut ContainerSpec,
    report: &mut DiagnosticReport,
) -> Option<String> {
    let text = item.text(report)?;
    let (name, value) = text.split_once(['=', ':']).unwrap_or((&text, ""));
    let option = format!("{name}={value}");
    match (name, value) {
        ("no-new-privileges", "" | "true" | "false") => container.no_new_privileges = value != "false",
        _ if HostAccess::is_security_option(&option) => return Some(option),
        _ => item.error(report, "this option is not supported: use no-new-privileges, seccomp=unconfined, apparmor=PROFILE or label=VALUE"),
    }
    None
}

/// `SOURCE[:TARGET][:PERMISSIONS]`, or a map with these keys.
fn device(item: &Field<'_>, report: &mut DiagnosticReport) -> Option<HostDevice> {
    let parts: Vec<String> = if item.map().is_some() {
        let section = item.section(keys::HOST_DEVICE, report)?;
        ["source", "target", "permissions"]
            .into_iter()
            .filter_map(|key| section.get(key)?.text(report))
            .collect()
    } else {
        item.text(report)?.split(':').map(str::to_owned).collect()
    };
    let (permissions, paths) = match parts.split_last() {
        Some((last, paths)) if HostDevice::are_permissions(last) => (last.as_str(), paths),
        _ => ("rwm", parts.as_slice()),
    };
    if !(1..=2).contains(&paths.len()) || !paths.iter().all(|path| path.starts_with('/')) {
        return item.reject(report, "use /dev/SOURCE[:/dev/TARGET][:rwm], or x-skein.devices for a GPU");
    }
    Some(HostDevice {
        source: paths.first()?.clone(),
        target: paths.last()?.clone(),
        permissions: permissions.to_owned(),
    })
}

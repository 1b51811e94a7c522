//! Selects what `stop`, `kill`, `rm` and `down` act on.
//!
//! Invariant: the files decide. The stack's other services may come from another file, so they and their data stay.

use skein_common::service::ServiceSpec;
use skein_output::service::name;
use skein_proto::v1::Service;

use crate::{
    app::App, command::stacks::compose::activity::is_placeholder, failure::Result, project::Project,
};

pub struct SelectedServices {
    /// Absent services are no error, so that a command can be repeated.
    pub deployed: Vec<Service>,
    /// The deployed services that stay because the files lack them.
    pub orphans: Vec<Service>,
}

pub async fn select(
    app: &App,
    project: &Project,
    keys: &[String],
    with_orphans: bool,
) -> Result<SelectedServices> {
    let all = project.existing(app, keys).await?;
    if all.is_empty() && keys.is_empty() {
        app.terminal.note(&format!("project {} has no services in the cluster", project.stack));
    }
    let own = if with_orphans || !keys.is_empty() || all.is_empty() {
        None
    } else {
        let hint = format!("to select all services without reading the files, use only -p {}", project.stack);
        project.own_keys().inspect_err(|_| app.terminal.note(&hint))?
    };
    let (deployed, orphans): (Vec<_>, Vec<_>) = all.into_iter().partition(|one| {
        own.as_ref().is_none_or(|own| own.iter().any(|key| project.service_name(key) == name(one)))
    });
    for orphan in &orphans {
        let key = project.key(name(orphan));
        app.warn(&format!("skipping {key}, which is not in the files: name it to include it"));
    }
    Ok(SelectedServices { deployed, orphans })
}

/// Whether `down --volumes` may delete a declared volume. `active` are the selected services, and `others` the
/// deployed ones that stay or belong to other profiles.
pub fn is_disposable(volume: &str, active: &[&ServiceSpec], others: &[ServiceSpec]) -> bool {
    let mounts = |spec: &ServiceSpec| spec.container.mounts.iter().any(|mount| mount.source == volume);
    // A service that only `run` has created keeps no container.
    active.iter().copied().any(mounts) && !others.iter().any(|spec| mounts(spec) && !is_placeholder(spec))
}

#[cfg(test)]
mod tests {
    use skein_common::service::{ContainerSpec, Mount, MountKind, MountOptions, ServiceMode};

    use super::*;

    #[test]
    fn a_volume_stays_unless_only_active_services_use_it() {
        let user = |replicas| {
            let mut spec = ServiceSpec::new("db", ContainerSpec::new("db:1"));
            spec.mode = ServiceMode::Replicated { replicas };
            spec.container.mounts.push(Mount {
                kind: MountKind::Volume,
                source: "data".to_owned(),
                target: "/data".to_owned(),
                read_only: false,
                options: MountOptions::default(),
            });
            spec
        };
        assert!(is_disposable("data", &[&user(1)], &[user(0)]));
        assert!(!is_disposable("data", &[&user(1)], &[user(1)]));
        assert!(!is_disposable("backups", &[&user(1)], &[]));
    }
}

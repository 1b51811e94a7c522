//! Notices when changed mounts would hide what containers wrote to a directory of the project.
//!
//! Each writable directory is a volume of its own, so data does not follow a path that is renamed or split.

use std::collections::BTreeSet;

use skein_compose::{ProjectPath, Stack};
use skein_proto::v1::Service;

use crate::{app::App, failure::Failure, images::deployed_specs};

/// Rejects a new mount inside a directory with data unless `is_forced`, and warns about data that loses its mount.
pub async fn check(app: &App, stack: &Stack, known: &[Service], is_forced: bool) -> Result<(), Failure> {
    let deployed = deployed_specs(known);
    let mounts =
        deployed.values().flat_map(|spec| &spec.container.mounts).filter(|one| one.options.files.is_some());
    let mounts: BTreeSet<_> = mounts.map(|one| (one.source.as_str(), one.is_local_volume())).collect();
    let is_new =
        |path: &&ProjectPath| path.is_directory && !mounts.contains(&(path.name.as_str(), path.holds_data));
    for (name, spec) in &deployed {
        let updated = stack.services.iter().find(|service| service.spec.name == *name);
        for mount in spec.local_volumes().filter(|mount| mount.options.files.is_some()) {
            let inner = stack.paths.iter().filter(is_new).find(|path| path.is_in(&stack.name, &mount.source));
            let is_dropped =
                updated.is_some_and(|new| new.spec.local_volumes().all(|one| one.source != mount.source));
            if (inner.is_none() && !is_dropped) || !is_written(app, name, &mount.source).await? {
                continue;
            }
            let data =
                format!("what {name} wrote to {}, which stays in the volume {}", mount.target, mount.source);
            match inner {
                Some(path) if !is_forced => {
                    return Err(Failure::Failed(format!(
                        "the changed mount of {} would start without {data}\nnext: fetch the files with skein cp \
                         {name}:{} if you need them, then add --force-recreate",
                        path.key, mount.target
                    )));
                }
                _ => app.terminal.print_stderr(&format!("warning: the changed mounts may hide {data}")),
            }
        }
    }
    Ok(())
}

async fn is_written(app: &App, service: &str, volume: &str) -> Result<bool, Failure> {
    let instances = app.api.instances(service, "").await?;
    let mut reported = instances.iter().flat_map(|one| &one.observed).flat_map(|observed| &observed.volumes);
    // Nothing is known of a stopped service.
    Ok(instances.is_empty() || reported.any(|one| one.name == volume))
}

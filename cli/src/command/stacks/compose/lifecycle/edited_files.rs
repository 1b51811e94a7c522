//! Finds the edits of configs and secrets, which `start` and `restart` do not apply.
//!
//! A new version replaces the containers of all its users, and an outdated checkout would undo a rotation. Only a
//! deployment makes that change, so that a rollback can undo it.

use skein_compose::Stack;
use skein_proto::v1::{self, Service};

use crate::{app::App, command::stacks::apply::transaction, failure::Result, images::spec_of};

/// Warns about each file that a deployment would change, and returns their names.
pub async fn find(app: &App, stack: &Stack) -> Vec<String> {
    let mut files = stack.clone();
    files.withhold_unused_secrets();
    let mounts = || stack.services.iter().flat_map(|one| &one.spec.container.configs);
    files.configs.retain(|config| mounts().any(|mount| mount.config == config.spec.name));
    if files.secrets.is_empty() && files.configs.is_empty() {
        return Vec::new();
    }
    files.select(&[], false);
    // A deployment without services must prune. The user may not be allowed to deploy at all.
    let request = v1::DeployStackRequest { validate_only: true, prune: true, ..Default::default() };
    let Ok(response) = transaction::send(app, &files, request).await else {
        return Vec::new();
    };
    let changed = response.deployment.into_iter().flat_map(|one| one.files).filter(|file| file.version > 0);
    let names: Vec<_> = changed.map(|file| file.name).collect();
    for name in &names {
        app.warn(&format!(
            "{name} differs from the deployed version, which the containers keep: apply it with skein compose up -d"
        ));
    }
    names
}

/// Fails if one of the `started` services has an earlier version of an `edited` file. With Docker Compose, it would have
/// the new one, such as a renewed certificate.
pub fn check(stack: &Stack, started: &[Service], edited: &[String]) -> Result<()> {
    for deployed in started.iter().filter_map(spec_of) {
        let Some(written) = stack.services.iter().find(|one| one.spec.name == deployed.name) else {
            continue;
        };
        let mut mounts = written.spec.container.configs.iter().filter(|mount| edited.contains(&mount.config));
        if let Some(mount) =
            mounts.find(|new| deployed.container.configs.iter().any(|old| old.target == new.target))
        {
            let key = &written.key;
            return Err(failed!(
                "{key} was started with the deployed version of {}, not with your file\nnext: skein compose up -d {key}",
                mount.target
            ));
        }
    }
    Ok(())
}

//! Stores configs and secrets outside a deployment: for a command that deploys nothing, or because they do not fit.
//!
//! Invariant: storing one changes no service. A config is immutable, and the rollout of a secret is deferred.

use skein_common::config::ConfigSpec;
use skein_compose::{Stack, StackFile};
use skein_proto::v1;
use tonic::Code;

use crate::{
    app::App,
    failure::{Failure, Result},
};

/// Returns the `configs` of the stack that do not exist yet.
///
/// # Errors
/// When a config exists with different content. The error includes its location in the file.
pub async fn missing_configs(app: &App, stack: &Stack, configs: &[StackFile]) -> Result<Vec<ConfigSpec>> {
    let (mut missing, mut refused) = (Vec::new(), Vec::new());
    for config in configs {
        match app.api.config(&config.spec.name).await {
            Ok(known) => {
                refused.extend(stack.config_conflict(config, &known.spec.unwrap_or_default().content));
            }
            Err(failure) if failure.is_not_found() => missing.push(config.spec.clone()),
            Err(failure) => return Err(failure),
        }
    }
    if refused.is_empty() { Ok(missing) } else { Err(Failure::File(refused)) }
}

pub async fn create_configs(app: &App, missing: &[ConfigSpec]) -> Result<()> {
    for spec in missing {
        match app.api.create_config(v1::ConfigSpec::from(&spec.deployed())).await {
            Ok(made) => app.print_done(&made, &format!("config {} created", spec.name))?,
            // Another command is deploying the same file.
            Err(Failure::Refused(refusal)) if refusal.code == Code::AlreadyExists => {}
            Err(failure) => return Err(failure),
        }
    }
    Ok(())
}

/// Sets `secrets` of the stack. Returns those whose latest version has not been rolled out, even by an earlier command.
///
/// # Errors
/// The first error that the cluster returns. A cluster without a cluster key rejects every secret.
pub async fn set_secrets<'a>(
    app: &App,
    stack: &Stack,
    secrets: &'a [StackFile],
) -> Result<Vec<&'a ConfigSpec>> {
    let mut deferred = Vec::new();
    for StackFile { spec, .. } in secrets {
        let is_used = stack.services.iter().any(|service| service.spec.uses_secret(&spec.name));
        let response = app.api.set_secret(&spec.name, spec.labels.clone(), spec.content.to_vec(), true).await;
        let (secret, is_new) = match response {
            Err(failure) if !is_used && lacks_cluster_key(&failure) => {
                app.warn(&format!("failed to create secret {}: {failure}", spec.name));
                continue;
            }
            response => response?,
        };
        deferred.extend(secret.rollout_pending.then_some(spec));
        if is_new {
            let sentence = match secret.version {
                0 | 1 => format!("secret {} created", spec.name),
                version => format!("secret {} updated to version {version}", spec.name),
            };
            app.print_done(&secret, &sentence)?;
        }
    }
    Ok(deferred)
}

pub(super) fn lacks_cluster_key(failure: &Failure) -> bool {
    matches!(failure, Failure::Refused(refusal) if refusal.code == Code::FailedPrecondition)
}

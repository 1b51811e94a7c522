//! Creates and removes a stack's configs and secrets with individual calls, where the masters do not do that as part of
//! a deployment.
//!
//! Invariant: they are created before the services that mount them and removed after those services. The cluster keeps
//! any object that a service uses in its current generation or in one that it can be rolled back to. Secret contents
//! are sent to the cluster and never shown, so only the cluster can determine whether they changed.

use std::collections::{BTreeSet, HashMap};

use skein_common::{
    config::{ConfigSpec, DEPLOYED_LABEL},
    service::ServiceSpec,
};
pub use skein_compose::{MissingFiles, without_missing_files};
use skein_compose::{STACK_LABEL, Stack, StackFile};
use skein_proto::v1;
use tonic::Code;

use crate::{app::App, failure::Failure};

/// Returns the configs and secrets of the stack that do not exist yet.
///
/// # Errors
/// When a config exists with different content. The error includes its location in the file.
pub async fn missing(app: &App, stack: &Stack) -> Result<MissingFiles, Failure> {
    let (configs, secrets) = (missing_configs(app, stack).await?, missing_secrets(app, stack).await?);
    Ok(MissingFiles { configs, secrets })
}

async fn missing_configs(app: &App, stack: &Stack) -> Result<Vec<ConfigSpec>, Failure> {
    let (mut missing, mut refused) = (Vec::new(), Vec::new());
    for config in &stack.configs {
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

async fn missing_secrets(app: &App, stack: &Stack) -> Result<BTreeSet<String>, Failure> {
    if stack.secrets.is_empty() {
        return Ok(BTreeSet::new());
    }
    let known: BTreeSet<String> =
        empty_if_unsupported(app.api.secrets().await)?.into_iter().map(|secret| secret.name).collect();
    let names = stack.secrets.iter().map(|secret| &secret.spec.name);
    Ok(names.filter(|name| !known.contains(*name)).cloned().collect())
}

/// Shows what a deployment would create.
///
/// # Errors
/// When standard output is closed.
pub fn print_dry_run(app: &App, stack: &Stack, missing: &MissingFiles) -> Result<(), Failure> {
    for secret in &stack.secrets {
        let name = &secret.spec.name;
        app.terminal.print_line(&if missing.secrets.contains(name) {
            format!("secret {name} would be created")
        } else {
            format!("secret {name} would get a new version if its content has changed")
        })?;
    }
    for config in &missing.configs {
        app.terminal.print_line(&format!("config {} would be created", config.name))?;
    }
    Ok(())
}

/// The secrets of a stack that have a new version.
#[derive(Default)]
pub struct ChangedSecrets<'a> {
    /// Not rolled out yet, including those of an interrupted deployment.
    pub deferred: Vec<&'a ConfigSpec>,
    /// The names of the others. Masters of version 0.2 roll out every secret immediately.
    pub rolled_out: Vec<String>,
}

/// Sends all secrets of the stack without rolling them out, so that each service gets a single new generation.
///
/// # Errors
/// The first error that the cluster returns. A cluster without a cluster key rejects every secret.
pub async fn set_secrets<'a>(app: &App, stack: &'a Stack) -> Result<ChangedSecrets<'a>, Failure> {
    let mut changed = ChangedSecrets::default();
    for StackFile { spec, .. } in &stack.secrets {
        let is_used = stack.services.iter().any(|service| service.spec.uses_secret(&spec.name));
        let answer = app.api.set_secret(&spec.name, spec.labels.clone(), spec.content.to_vec(), true).await;
        let (secret, is_new) = match answer {
            // No service uses this secret, so the stack works without it.
            Err(failure) if !is_used && is_unsupported(&failure) => {
                app.terminal
                    .print_stderr(&format!("warning: failed to create secret {}: {failure}", spec.name));
                continue;
            }
            answer => answer?,
        };
        if secret.rollout_pending {
            changed.deferred.push(spec);
        } else if is_new {
            changed.rolled_out.push(spec.name.clone());
        }
        if !is_new {
            continue;
        }
        let sentence = match secret.version {
            0 | 1 => format!("secret {} created", spec.name),
            version => format!("secret {} updated to version {version}", spec.name),
        };
        app.print_done(&secret, &sentence)?;
    }
    Ok(changed)
}

/// Rolls out deferred secrets to the services that use them but are not part of the deployment.
///
/// # Errors
/// The first error that the cluster returns.
pub async fn roll_out_secrets(app: &App, deferred: &[&ConfigSpec]) -> Result<(), Failure> {
    for spec in deferred {
        app.api.set_secret(&spec.name, spec.labels.clone(), spec.content.to_vec(), false).await?;
    }
    Ok(())
}

/// Replaces the planned etags of services that use one of these secrets, because its new version has changed them.
///
/// # Errors
/// When a service cannot be read.
pub async fn renew_etags(
    app: &App,
    secrets: &[String],
    etags: &mut HashMap<String, String>,
) -> Result<(), Failure> {
    if secrets.is_empty() {
        return Ok(());
    }
    for (name, etag) in etags.iter_mut() {
        let service = app.api.service(name).await?;
        let spec = ServiceSpec::try_from(service.spec.unwrap_or_default());
        if spec.is_ok_and(|spec| secrets.iter().any(|secret| spec.uses_secret(secret))) {
            *etag = service.etag;
        }
    }
    Ok(())
}

/// Creates the missing configs.
///
/// # Errors
/// The first error that the cluster returns.
pub async fn create_configs(app: &App, missing: &[ConfigSpec]) -> Result<(), Failure> {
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

/// Removes the configs and secrets that deployments of the stack have created, except those to keep. The cluster
/// rejects the removal of any that are still in use, and the next deployment retries.
///
/// # Errors
/// When they cannot be listed.
pub async fn prune(
    app: &App,
    stack: &str,
    configs: &[StackFile],
    secrets: &[StackFile],
) -> Result<(), Failure> {
    let keeps = |files: &[StackFile], name: &str| files.iter().any(|file| file.spec.name == name);
    for config in empty_if_unsupported(app.api.configs().await)? {
        let Some(spec) = &config.spec else { continue };
        let is_ours = spec.labels.contains_key(DEPLOYED_LABEL)
            && spec.labels.get(STACK_LABEL).is_some_and(|label| label == stack);
        if is_ours && !keeps(configs, &spec.name) && removed(app.api.delete_config(&config.id).await)? {
            app.print_done(&config, &format!("config {} removed", spec.name))?;
        }
    }
    for secret in empty_if_unsupported(app.api.secrets().await)? {
        let is_ours = secret.deployed && secret.labels.get(STACK_LABEL).is_some_and(|label| label == stack);
        if is_ours && !keeps(secrets, &secret.name) && removed(app.api.delete_secret(&secret.name).await)? {
            app.print_done(&secret, &format!("secret {} removed", secret.name))?;
        }
    }
    Ok(())
}

/// Returns the listed objects, or an empty list if the cluster does not support this kind of object.
fn empty_if_unsupported<T>(listed: Result<Vec<T>, Failure>) -> Result<Vec<T>, Failure> {
    match listed {
        Err(failure) if is_unsupported(&failure) => Ok(Vec::new()),
        listed => listed,
    }
}

/// Whether the masters are too old for this kind of object, or have no cluster key.
fn is_unsupported(failure: &Failure) -> bool {
    matches!(failure, Failure::Refused(refusal)
        if matches!(refusal.code, Code::Unimplemented | Code::FailedPrecondition))
}

/// Returns whether the object is gone, or `false` if the cluster still needs it.
fn removed(deleted: Result<(), Failure>) -> Result<bool, Failure> {
    match deleted {
        Ok(()) => Ok(true),
        Err(Failure::Refused(_)) => Ok(false),
        Err(failure) => Err(failure),
    }
}

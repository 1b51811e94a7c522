//! Sends a whole stack to the masters in one call.
//!
//! Invariant: configs and secrets that do not fit are sent ahead only after the masters have validated the deployment.

use skein_compose::{Stack, StackFile};
use skein_output::{service::name, text::printable};
use skein_proto::v1;
use tonic::Status;

use super::{
    files,
    size_limit::{self, Overflow},
};
use crate::{
    app::App,
    failure::{ApiRejection, Failure, Result},
};

/// The reason with which a deployment is rejected after a concurrent change.
pub const STALE_PLAN: &str = "STALE_PLAN";

/// `options` has the fields of the request that do not come from the files.
///
/// # Errors
/// When the cluster rejects the stack. Invalid fields are reported with their positions in the files.
pub async fn submit(
    app: &App,
    stack: &Stack,
    options: v1::DeployStackRequest,
) -> Result<v1::DeployStackResponse> {
    let response = Box::pin(send(app, stack, options)).await?;
    for warning in &response.warnings {
        app.terminal.print_stderr(&printable(&stack.locate_warning(warning).to_string()));
    }
    Ok(response)
}

/// Returns an etag that is valid only while the services of `stack` are as in `known`.
///
/// # Errors
/// As [`submit`], or with [`STALE_PLAN`] if they have already changed.
pub async fn etag_of(
    app: &App,
    stack: &Stack,
    known: &[v1::Service],
    options: v1::DeployStackRequest,
) -> Result<String> {
    let trial = v1::DeployStackRequest { validate_only: true, ..options };
    let etag = Box::pin(send(app, stack, trial)).await?.plan_etag;
    // The etag covers the changes from now on, and this comparison the earlier ones.
    let current = app.api.stack_services(&stack.name).await?;
    let mut names = stack.services.iter().map(|one| &one.spec.name);
    let Some(name) = names.find(|name| version(known, name) != version(&current, name)) else {
        return Ok(etag);
    };
    let status =
        Status::failed_precondition(format!("{name} was changed concurrently: check it, then retry"));
    Err(Failure::Refused(ApiRejection { reason: STALE_PLAN.to_owned(), ..status.into() }))
}

fn version<'a>(
    services: &'a [v1::Service],
    wanted: &str,
) -> Option<(&'a str, Option<&'a v1::ServiceSpec>, bool)> {
    let service = services.iter().find(|one| name(one) == wanted && !one.deleting)?;
    Some((&service.id, service.spec.as_ref(), service.stopped))
}

pub(super) fn request_for(stack: &Stack, options: v1::DeployStackRequest) -> v1::DeployStackRequest {
    let wire = |files: &[StackFile]| files.iter().map(|file| (&file.spec).into()).collect();
    v1::DeployStackRequest {
        stack: stack.name.clone(),
        services: stack.services.iter().map(|service| (&service.spec).into()).collect(),
        configs: wire(&stack.configs),
        secrets: wire(&stack.secrets),
        keep: stack.kept_names(),
        single_files: stack.home.single_files.clone(),
        external_volumes: stack.external_volumes.clone(),
        compose_file: stack.export(),
        include_services: true,
        ..options
    }
}

/// Like [`submit`], but prints no warnings.
///
/// # Errors
/// As [`submit`].
pub async fn send(
    app: &App,
    stack: &Stack,
    options: v1::DeployStackRequest,
) -> Result<v1::DeployStackResponse> {
    let mut request = request_for(stack, options);
    let overflow = size_limit::fit(stack, &mut request)?;
    let mut response = if overflow.configs.is_empty() && overflow.secrets.is_empty() {
        call(app, stack, request).await?
    } else {
        Box::pin(send_in_parts(app, stack, request, &overflow)).await?
    };
    if overflow.compose_file {
        let warning =
            "services: the history has no room for the Compose file, so skein stack export cannot show it";
        response.warnings.push(warning.to_owned());
    }
    Ok(response)
}

/// `request` lists the files of the `overflow` without their content.
async fn send_in_parts(
    app: &App,
    stack: &Stack,
    mut request: v1::DeployStackRequest,
    overflow: &Overflow,
) -> Result<v1::DeployStackResponse> {
    let missing = files::missing_configs(app, stack, &overflow.configs).await?;
    let stored = match app.api.secrets().await {
        Err(failure) if files::lacks_cluster_key(&failure) => Vec::new(),
        stored => stored?,
    };
    // For the validation, an empty file stands in for each one that does not exist yet.
    let configs = names(&overflow.configs).filter(|name| missing.iter().all(|one| one.name != *name));
    let secrets: Vec<_> =
        names(&overflow.secrets).filter(|name| stored.iter().any(|one| one.name == *name)).collect();
    refer_to_stored(&mut request, &Vec::from_iter(configs), &secrets);
    let mut trial =
        call(app, stack, v1::DeployStackRequest { validate_only: true, ..request.clone() }).await?;
    if request.validate_only {
        trial.warnings.extend(secrets.iter().map(|name| {
            format!(
                "secrets: the stack is too large to compare {name}: if it has changed, it replaces its users"
            )
        }));
        return Ok(trial);
    }
    files::create_configs(app, &missing).await?;
    let deferred = files::set_secrets(app, stack, &overflow.secrets).await?;
    let [configs, secrets] = [&overflow.configs, &overflow.secrets].map(|all| Vec::from_iter(names(all)));
    refer_to_stored(&mut request, &configs, &secrets);
    let mut response = call(app, stack, request).await?;
    for spec in deferred {
        // This reaches the services that use the secret, but are not part of the deployment.
        app.api.set_secret(&spec.name, spec.labels.clone(), spec.content.to_vec(), false).await?;
        response.warnings.push(format!(
            "secrets: the stack is too large to include {}, so a rollback keeps its new version",
            spec.name
        ));
    }
    Ok(response)
}

fn names(files: &[StackFile]) -> impl Iterator<Item = &str> {
    files.iter().map(|file| file.spec.name.as_str())
}

/// Makes the deployment use what the cluster has under these names, instead of defining it.
fn refer_to_stored(request: &mut v1::DeployStackRequest, configs: &[&str], secrets: &[&str]) {
    for (defined, names) in [(&mut request.configs, configs), (&mut request.secrets, secrets)] {
        let stored = defined.extract_if(.., |one| names.contains(&one.name.as_str()));
        request.keep.extend(stored.map(|one| one.name));
    }
}

async fn call(app: &App, stack: &Stack, request: v1::DeployStackRequest) -> Result<v1::DeployStackResponse> {
    let defined = |files: &[v1::ConfigSpec]| Vec::from_iter(files.iter().map(|one| one.name.clone()));
    let (configs, secrets) = (defined(&request.configs), defined(&request.secrets));
    match app.api.deploy_stack(request).await {
        Err(Failure::Refused(refusal)) if !refusal.fields.is_empty() => {
            // The fields count only the files that the request defines.
            let mut sent = stack.clone();
            sent.configs.retain(|one| configs.contains(&one.spec.name));
            sent.secrets.retain(|one| secrets.contains(&one.spec.name));
            let fields = refusal.fields.into_iter();
            Err(Failure::File(fields.map(|(field, message)| sent.locate(&field, message)).collect()))
        }
        result => result,
    }
}

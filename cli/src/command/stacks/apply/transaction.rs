//! Sends a whole stack to the masters in one call.

use prost::Message as _;
use skein_compose::{STACK_LABEL, Stack, StackFile};
use skein_output::{
    service::name,
    text::{bytes, printable},
};
use skein_proto::{MAX_DEPLOYMENT_BYTES, v1};
use tonic::{Code, Status};

use super::files;
use crate::{
    app::App,
    failure::{ApiRejection, Failure},
};

/// The reason with which a deployment is rejected after a concurrent change.
pub const STALE_PLAN: &str = "STALE_PLAN";

/// What became of a deployment.
pub enum Submission {
    Accepted(Box<v1::DeployStackResponse>),
    /// Nothing was changed, and the services can only be sent one by one. Contains the reason.
    Unsupported(String),
}

/// `options` has the fields of the request that do not come from the files.
///
/// # Errors
/// When the cluster rejects the stack. Invalid fields are reported with their positions in the files.
pub async fn submit(
    app: &App,
    stack: &Stack,
    options: v1::DeployStackRequest,
) -> Result<Submission, Failure> {
    let submission = send(app, stack, options).await?;
    if let Submission::Accepted(response) = &submission {
        for warning in &response.warnings {
            app.terminal.print_stderr(&printable(&stack.locate_warning(warning).to_string()));
        }
    }
    Ok(submission)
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
) -> Result<String, Failure> {
    let etag = match send(app, stack, v1::DeployStackRequest { validate_only: true, ..options }).await? {
        Submission::Accepted(response) => response.plan_etag,
        Submission::Unsupported(_) => String::new(),
    };
    // The etag covers the changes from now on, and this comparison the earlier ones.
    let current = app.api.services(&[(STACK_LABEL, &stack.name)]).await?;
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

/// Whether one call can carry the whole stack.
pub fn is_within_limit(stack: &Stack, options: v1::DeployStackRequest) -> bool {
    fits(&request_for(stack, options))
}

fn fits(request: &v1::DeployStackRequest) -> bool {
    // The margin is for the request ID.
    request.encoded_len() + 256 <= MAX_DEPLOYMENT_BYTES
}

fn request_for(stack: &Stack, options: v1::DeployStackRequest) -> v1::DeployStackRequest {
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
pub async fn send(app: &App, stack: &Stack, options: v1::DeployStackRequest) -> Result<Submission, Failure> {
    let mut request = request_for(stack, options);
    if !fits(&request) && !request.validate_only {
        // Configs are immutable, and have no effect until a service uses them.
        files::create_configs(app, &files::missing(app, stack).await?.configs).await?;
        request.keep.extend(request.configs.drain(..).map(|config| config.name));
    }
    if !fits(&request) {
        let limit = bytes(MAX_DEPLOYMENT_BYTES as u64);
        return Ok(Submission::Unsupported(format!(
            "the stack exceeds the limit of {limit} for one deployment"
        )));
    }
    match app.api.deploy_stack(request).await {
        Ok(response) => Ok(Submission::Accepted(Box::new(response))),
        Err(Failure::Refused(refusal))
            if refusal.code == Code::Unimplemented || refusal.reason == "UPGRADE_INCOMPLETE" =>
        {
            Ok(Submission::Unsupported("the upgrade of the masters to 0.4 is not complete".to_owned()))
        }
        Err(Failure::Refused(refusal)) if !refusal.fields.is_empty() => Err(Failure::File(
            refusal.fields.into_iter().map(|(field, message)| stack.locate(&field, message)).collect(),
        )),
        Err(failure) => Err(failure),
    }
}

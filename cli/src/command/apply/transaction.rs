//! Sends a whole stack to the masters in one call.

use prost::Message as _;
use skein_compose::{Stack, StackFile};
use skein_output::text::{bytes, printable};
use skein_proto::{MAX_DEPLOYMENT_BYTES, v1};
use tonic::Code;

use super::files;
use crate::{app::App, failure::Failure};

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
    let wire = |files: &[StackFile]| files.iter().map(|file| (&file.spec).into()).collect();
    let mut request = v1::DeployStackRequest {
        stack: stack.name.clone(),
        services: stack.services.iter().map(|service| (&service.spec).into()).collect(),
        configs: wire(&stack.configs),
        secrets: wire(&stack.secrets),
        keep: stack.kept_names(),
        external_volumes: stack.external_volumes.clone(),
        compose_file: stack.export(),
        include_services: true,
        ..options
    };
    // The margin is for the request ID.
    let fits = |request: &v1::DeployStackRequest| request.encoded_len() + 256 <= MAX_DEPLOYMENT_BYTES;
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
        Ok(response) => {
            for warning in &response.warnings {
                app.terminal.print_stderr(&printable(&stack.locate_warning(warning).to_string()));
            }
            Ok(Submission::Accepted(Box::new(response)))
        }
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

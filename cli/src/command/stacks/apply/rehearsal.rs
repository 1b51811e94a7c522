//! `--rehearse`: tries a deployment on a sealed copy of its stack.
//!
//! Invariant: the copy gets the request of the release, and nothing in the stack changes before it has succeeded there.

use skein_compose::Stack;
use skein_proto::v1::{CloneStackRequest, DeployStackRequest, RenewalOptions};

use super::{options::DeploymentOptions, size_limit, transaction};
use crate::{app::App, failure::Result, progress::copies};

/// Does nothing without `--rehearse`. `stack` has its images and files.
pub async fn rehearse(
    app: &App,
    stack: &Stack,
    options: &DeploymentOptions,
    renewal: Option<RenewalOptions>,
) -> Result<()> {
    if !options.rehearsal.rehearse {
        return Ok(());
    }
    let mut release = transaction::request_for(stack, options.request(renewal.clone()));
    let overflow = size_limit::fit(stack, &mut release)?;
    // Those would have to be stored ahead, which changes the stack's secrets.
    if let Some(file) = overflow.configs.iter().chain(&overflow.secrets).next() {
        return Err(failed!(
            "cannot rehearse {}, because {} does not fit into one deployment\nnext: create it separately, and declare \
             it as external",
            stack.name,
            file.spec.name
        ));
    }
    // The masters validate the release too, but only this reports a mistake with its line in the file.
    let trial = DeployStackRequest { validate_only: true, ..options.request(renewal) };
    Box::pin(transaction::send(app, stack, trial)).await?;
    let request = CloneStackRequest {
        stack: stack.name.clone(),
        release: Some(DeployStackRequest { plan_etag: String::new(), ..release }),
        keep_failed: options.rehearsal.keep_failed,
        validate_only: options.dry_run,
        ..Default::default()
    };
    let result = Box::pin(copies::run(app, request, "the rehearsal")).await;
    if result
        .inspect_err(|_| app.terminal.note(&format!("nothing was released to {}", stack.name)))?
        .is_some()
    {
        app.terminal.note(&format!("the rehearsal succeeded; releasing {}", stack.name));
    }
    Ok(())
}

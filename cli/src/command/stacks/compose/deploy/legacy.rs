//! Performs the steps of [`RenewalOptions`] with separate calls, for masters before 0.7. It also serves a stack that is
//! too large for one call, and a change of mode that must wait for a container to stop.
//!
//! These steps are not atomic: a removal stays if the deployment is then rejected.

use skein_compose::{Stack, StackService};
use skein_output::service::name;
use skein_proto::v1::{Deployment, RenewalOptions, Service};

use super::{DeployArgs, find, omit, restarted_with, to_stop, with_other_mode};
use crate::{
    app::App,
    command::stacks::{
        apply::{self, DeploymentOptions},
        compose::activity::is_active,
        stack::remove_services,
    },
    failure::Failure,
    restart::{has_exited, now},
};

pub(super) async fn submit(
    app: &App,
    stack: &mut Stack,
    mut known: Vec<Service>,
    args: &DeployArgs,
    options: &DeploymentOptions,
    renewal: &RenewalOptions,
) -> Result<Option<Deployment>, Failure> {
    Box::pin(mark_restarts(app, stack, &known, args, renewal)).await?;
    let obsolete = with_other_mode(stack, &known);
    if options.dry_run {
        obsolete.iter().try_for_each(|one| app.report(&format!("{} would be recreated\n", name(one))))?;
        omit(stack, &obsolete);
    } else {
        remove_services(app, &obsolete, &options.wait).await?;
    }
    if stack.services.is_empty() && !options.prune {
        return Ok(None);
    }
    known.retain(|service| !obsolete.contains(service));
    Box::pin(apply::start(app, stack, &known, options, None)).await
}

async fn mark_restarts(
    app: &App,
    stack: &mut Stack,
    known: &[Service],
    args: &DeployArgs,
    renewal: &RenewalOptions,
) -> Result<(), Failure> {
    let may_follow = |service: &StackService| {
        !service.restarts_with.is_empty() && find(known, &service.spec.name).is_some_and(is_active)
    };
    let dependents = if renewal.restart_dependents && stack.services.iter().any(may_follow) {
        let renewed = to_stop(app, stack, known, args).await?;
        restarted_with(stack, known, &renewed)
    } else {
        Vec::new()
    };
    // A restored state has the completions of its backup.
    let reruns = renewal.rerun_exited && !app.api.status().await?.recovery_open;
    for StackService { spec, .. } in stack.services.iter_mut().filter(|service| !args.is_forced(&service.key))
    {
        if dependents.contains(&spec.name) || (reruns && find(known, &spec.name).is_some_and(has_exited)) {
            spec.container.mark_restart(&now());
        }
    }
    Ok(())
}

//! Detects masters that would ignore or misread a part of a request.

use skein_common::service::{ServiceNetworking, ServiceSpec};
use skein_compose::{Stack, StackService};
use skein_master_state::{Capability, FeatureLevel, command::level_of_spec};
use skein_proto::v1::StopStackRequest;

use crate::{app::App, failure::Failure};

/// Rejects settings that an earlier master would drop, such as the rules that protect a route.
pub async fn require_level(app: &App, stack: &Stack) -> Result<(), Failure> {
    let level = |service: &StackService| {
        // Every master discards these unless the cluster has enabled them, which requires their level.
        let mut spec = service.spec.clone();
        (spec.networking, spec.container.host_access) = (ServiceNetworking::default(), None);
        level_of_spec(&spec)
    };
    let newest = stack.services.iter().map(|service| (level(service), &service.spec.name)).max();
    match newest.filter(|(level, _)| *level > FeatureLevel::FIRST) {
        Some((level, name)) if app.api.status().await?.level < level.number() => {
            Err(Failure::Failed(format!(
                "{name} has settings that require version {} on all masters: finish the upgrade first\nnext: skein cluster status",
                level.version()
            )))
        }
        _ => Ok(()),
    }
}

async fn require(app: &App, capability: Capability, requirement: &str) -> Result<(), Failure> {
    if capability.is_enabled_at(app.api.status().await?.level) {
        return Ok(());
    }
    Err(Failure::Failed(format!("{requirement}\nnext: skein cluster status")))
}

/// An older master would ignore the label, and leave the run unreachable.
pub async fn require_run_aliases(app: &App) -> Result<(), Failure> {
    require(app, Capability::RunAliases, "--use-aliases requires version 0.6 on all masters").await
}

/// A master of version 0.2 would ignore the options of a restore and replace all of the replica's data. It fails this
/// call.
pub async fn require_restore_options(app: &App) -> Result<(), Failure> {
    app.api.volume_tasks().await.map(drop)
}

/// Older masters would ignore a deployment's `stopped` and `stop_timeout`, and start the services.
pub async fn require_stop_controls(app: &App, stack: &str) -> Result<(), Failure> {
    if !can_stop_services(app, stack).await? {
        return Err(Failure::Failed(
            "deploying a stopped service or with --timeout requires all masters to run 0.5\nnext: skein cluster status"
                .to_owned(),
        ));
    }
    Ok(())
}

/// Masters of version 0.4 cannot deploy a stopped service.
pub async fn can_defer_steps(app: &App, spec: &ServiceSpec) -> Result<bool, Failure> {
    let is_supported = can_stop_services(app, spec.stack()).await?;
    if !is_supported {
        app.terminal.print_stderr(&format!(
            "warning: until all masters run 0.5, this also runs the pre_start steps of {}",
            spec.name
        ));
    }
    Ok(is_supported)
}

async fn can_stop_services(app: &App, stack: &str) -> Result<bool, Failure> {
    let probe = StopStackRequest { stack: stack.to_owned(), validate_only: true, ..Default::default() };
    Ok(app.api.stop_stack(probe).await?.is_some())
}

/// Masters before `version` see a request without a command.
pub fn explain_old_masters(failure: Failure, command: &str, version: &str) -> Failure {
    match failure {
        Failure::Refused(why) if why.fields.iter().any(|(field, _)| field == "start.command") => {
            Failure::Failed(format!(
                "{command} requires version {version} on all masters\nnext: skein cluster status"
            ))
        }
        other => other,
    }
}

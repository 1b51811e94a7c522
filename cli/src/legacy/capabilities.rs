//! Detects masters that would ignore or misread a part of a request.

use skein_common::service::ServiceNetworking;
use skein_compose::{Stack, StackService};
use skein_master_state::{Capability, FeatureLevel, command::level_of_spec};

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

/// An older master would ignore the field, and create a user who can read everything.
pub async fn require_restricted_users(app: &App) -> Result<(), Failure> {
    require(app, Capability::RestrictedUsers, "--restricted requires all masters to run version 0.4 or later")
        .await
}

/// An older master would ignore the label, and leave the run unreachable.
pub async fn require_run_aliases(app: &App) -> Result<(), Failure> {
    require(app, Capability::RunAliases, "--use-aliases requires version 0.6 on all masters").await
}

/// An older master would drop the format, and send Alertmanager's payload to the chat.
pub async fn require_chat_receivers(app: &App) -> Result<(), Failure> {
    require(app, Capability::ChatReceivers, "chat receivers require version 0.6 on all masters").await
}

/// An older master would drop the schedule, and back up nothing.
pub async fn require_implicit_backups(app: &App) -> Result<(), Failure> {
    require(
        app,
        Capability::ImplicitBackups,
        "backups of all data require all masters to run version 0.6 or later",
    )
    .await
}

/// An older master would drop the settings.
pub async fn require_entry_point(app: &App) -> Result<(), Failure> {
    require(app, Capability::EntryPoint, "an entry point requires all masters to run version 0.7 or later")
        .await
}

/// A master of version 0.2 would ignore the options of a restore and replace all of the replica's data. It fails this
/// call.
pub async fn require_restore_options(app: &App) -> Result<(), Failure> {
    app.api.volume_tasks().await.map(drop)
}

/// Masters before version 0.5 select nothing for a followed schedule, or for a replica of a global service.
pub async fn resolves_log_names(app: &App) -> bool {
    app.api.status().await.is_ok_and(|status| Capability::LogNameResolution.is_enabled_at(status.level))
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

//! Applies cluster bootstrap, and changes to the cluster's feature level and settings.

mod network_mode;

use std::sync::Arc;

use skein_common::{
    ClusterId, Revision,
    cluster::{ClusterConfig, NetworkMode},
    event::EventReason,
};

use super::{ApplyCommandResult, ApplyContext, check_etag, migrate};
use crate::{
    command::{CommandOutcome, ObjectKind},
    feature_level::FeatureLevel,
    replay_rules::ReplayRule,
    state::{ClusterSettings, Service},
};

/// Idempotent: a duplicate command returns the id that was chosen first.
pub(super) fn form(
    step: &mut ApplyContext<'_>,
    id: ClusterId,
    level: FeatureLevel,
    routed: bool,
) -> ApplyCommandResult {
    if let Some(chosen) = step.state.cluster_id {
        return Ok(CommandOutcome::Cluster(chosen));
    }
    step.state.cluster_id = Some(id);
    step.state.level = step.state.level.max(level);
    if level.follows(ReplayRule::Sizing) {
        let mut settings = ClusterSettings::clone(&step.state.settings);
        let config = Arc::make_mut(&mut settings.config);
        config.sizing.enabled.get_or_insert(true);
        if level.follows(ReplayRule::RouteKeysOnDisk) {
            config.networking.route_keys_on_disk.get_or_insert(true);
        }
        if level.follows(ReplayRule::UnhealthyDependencies) {
            config.fail_on_unhealthy_dependency.get_or_insert(true);
        }
        step.put_settings(settings);
    }
    if routed && level.follows(ReplayRule::RoutedNetworks) {
        let before = Arc::clone(&step.state.settings);
        let mut settings = ClusterSettings::clone(&before);
        Arc::make_mut(&mut settings.config).networking.mode = Some(NetworkMode::Routed);
        step.put_settings(settings);
        network_mode::follow(step, &before.config.networking);
    }
    step.inform(EventReason::ClusterFormed, format!("cluster {id} created"));
    Ok(CommandOutcome::Cluster(id))
}

/// The level never decreases.
pub(super) fn raise_level(step: &mut ApplyContext<'_>, level: FeatureLevel) -> ApplyCommandResult {
    if level > step.state.level {
        migrate::raise(step, level);
        let message =
            format!("all masters run version {} or later: its features are enabled", level.version());
        step.inform(EventReason::UpgradeCompleted, message);
    }
    Ok(CommandOutcome::Done)
}

/// Every master takes the digest of its state after this command. The command itself only records what was repaired.
pub(super) fn compare_states(step: &mut ApplyContext<'_>, replaced: &[String]) -> ApplyCommandResult {
    for master in replaced {
        let message = format!(
            "the state of master {master} diverged from the other masters and was replaced with their state"
        );
        step.warn(EventReason::MasterStateReplaced, message);
    }
    Ok(CommandOutcome::Done)
}

/// Assigns addresses to services that have none, or one outside the range.
fn readdress(step: &mut ApplyContext<'_>) {
    let moved =
        step.state.services.values().filter(|service| step.state.address_for(service) != service.address);
    let moved: Vec<_> = moved.map(|service| Service::clone(service)).collect();
    moved.into_iter().for_each(|service| step.put_service(service));
}

/// Fills in the settings that a client omits, because it must not reset what it does not know.
fn with_kept_settings(mut new: ClusterConfig, old: &ClusterConfig) -> ClusterConfig {
    fn keep<T: Clone>(new: &mut Option<T>, old: Option<&T>) {
        *new = new.take().or_else(|| old.cloned());
    }
    keep(&mut new.networking.mode, old.networking.mode.as_ref());
    keep(&mut new.networking.route_keys_on_disk, old.networking.route_keys_on_disk.as_ref());
    keep(&mut new.sizing.enabled, old.sizing.enabled.as_ref());
    keep(&mut new.volume_backups.schedule, old.volume_backups.schedule.as_ref());
    keep(&mut new.volume_backups.drill, old.volume_backups.drill.as_ref());
    keep(&mut new.volume_backups.max_pause_seconds, old.volume_backups.max_pause_seconds.as_ref());
    keep(&mut new.fail_on_unhealthy_dependency, old.fail_on_unhealthy_dependency.as_ref());
    new
}

/// Equal settings change nothing.
pub(super) fn configure(
    step: &mut ApplyContext<'_>,
    expected: Option<Revision>,
    config: &Arc<ClusterConfig>,
) -> ApplyCommandResult {
    let before = Arc::clone(&step.state.settings);
    check_etag(ObjectKind::Cluster, expected, before.modified_revision)?;
    let config = Arc::new(with_kept_settings(ClusterConfig::clone(config), &before.config));
    if before.config == config {
        return Ok(CommandOutcome::Done);
    }
    network_mode::check(step.state, &config.networking)?;
    let modified_revision = step.state.revision;
    let (old, new) = (&before.config.volume_backups, &config.volume_backups);
    if old.is_in_cluster() && !new.is_in_cluster() {
        let message =
            "the earlier backups stay on the nodes until you run skein volume forget --cluster-repository";
        step.inform(EventReason::BackupLocationChanged, message.to_owned());
    }
    let may_share_backups = before.may_share_backups && old.location == new.location;
    let mut entry_point = before.entry_point.clone();
    if config.entry_point != before.config.entry_point {
        (entry_point.published, entry_point.problem) = Default::default();
    }
    step.put_settings(ClusterSettings {
        entry_point,
        config,
        modified_revision,
        may_share_backups,
        ..ClusterSettings::clone(&before)
    });
    readdress(step);
    network_mode::follow(step, &before.config.networking);
    let message = "cluster settings updated".to_owned();
    super::certificates::follow_settings(step.state, &before.config.acme);
    step.inform(EventReason::ClusterConfigured, message);
    Ok(CommandOutcome::Done)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{CommandKind, testing::Cluster};

    #[test]
    fn feature_level_never_decreases() {
        let mut cluster = Cluster::unformed(0);
        for (level, expected) in [
            (FeatureLevel::FIRST, 1),
            (FeatureLevel::SECOND, 2),
            (FeatureLevel::FIRST, 2),
            (FeatureLevel::SECOND, 2),
        ] {
            cluster.accept(CommandKind::RaiseLevel { level });
            assert_eq!(cluster.state.level().number(), expected);
        }
        let events: Vec<_> = cluster.state.events().map(|event| event.reason.as_str()).collect();
        assert_eq!(events, ["UpgradeCompleted"]);
        let loaded = cluster.state.reloaded();
        assert_eq!(loaded.level(), FeatureLevel::SECOND);
    }

    #[test]
    fn only_a_new_cluster_fails_on_unhealthy_dependencies() {
        for (level, expected) in [(FeatureLevel::SIXTH, None), (FeatureLevel::SEVENTH, Some(true))] {
            let (mut cluster, id) = (Cluster::unformed(0), ClusterId::from_random(1));
            cluster.accept(CommandKind::FormCluster { id, level, routed: false });
            cluster.accept(CommandKind::RaiseLevel { level: FeatureLevel::SEVENTH });
            // As from a client that does not know the setting.
            cluster.accept(CommandKind::ConfigureCluster { expected: None, config: Arc::default() });
            assert_eq!(cluster.state.settings().config.fail_on_unhealthy_dependency, expected);
        }
    }
}

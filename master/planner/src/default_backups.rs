//! Decides when a cluster gets the default settings for volume backups, and explains why it has none.
//!
//! Invariant: a location or schedule that the owner has set, including `off`, never changes.

use std::sync::Arc;

use skein_common::{cluster::ClusterConfig, service::ServiceSpec};
use skein_master_state::{ClusterState, CommandKind, FeatureLevel};

use crate::volume_backups::protection::BackupGap;

/// Whether backups are neither on nor turned off. A cluster that can still be downgraded keeps its settings.
#[must_use]
pub fn lacks_settings(state: &ClusterState) -> bool {
    let config = &state.settings().config.volume_backups;
    config.active_schedule().is_none() && !config.is_off() && state.level() >= FeatureLevel::EIGHTH
}

/// The command that turns backups on in a cluster that can take them. It waits for data, because even an empty
/// repository is replicated every hour.
#[must_use]
pub fn activation(state: &ClusterState) -> Option<CommandKind> {
    let declares_data = |spec: &ServiceSpec| spec.backup.is_some() || spec.data_mounts().next().is_some();
    let has_data = || {
        state.volumes().all_data().next().is_some() || state.services().any(|one| declares_data(&one.spec))
    };
    (lacks_settings(state) && has_data()).then(|| {
        let (settings, mut config) = (state.settings(), ClusterConfig::clone(&state.settings().config));
        config.volume_backups = config.volume_backups.enabled();
        CommandKind::ConfigureCluster { expected: Some(settings.modified_revision), config: Arc::new(config) }
    })
}

/// Like [`BackupGap::explain`], but without remedies that fail because the cluster cannot take backups.
/// `is_unprivileged`: the data's agent is known to lack root, which the node's condition already reports.
#[must_use]
pub fn explain_gap(state: &ClusterState, gap: &BackupGap, is_unprivileged: bool) -> (String, String) {
    let has_repository = state.settings().config.volume_backups.location.is_some();
    let (cause, remedy) = match gap {
        BackupGap::OptedOut => return gap.explain(),
        _ if has_repository && *gap != BackupGap::Disabled => return gap.explain(),
        _ if is_unprivileged => ("backups need an agent that runs as root", ""),
        _ if !state.access().requires_tls => {
            ("backups need a cluster key", "secure the cluster; see docs/operate/enable-tls.md")
        }
        _ if lacks_settings(state) => (
            "no agent can take backups",
            "run skein-agent 0.8 or later as root, with skein-volumes in the same directory",
        ),
        _ => return BackupGap::Disabled.explain(),
    };
    (cause.to_owned(), remedy.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        data_placement::tests::mounting,
        testing::{Cluster, spec},
    };

    fn configure(cluster: &mut Cluster, location: Option<&str>, schedule: Option<&str>) {
        let mut config = ClusterConfig::clone(&cluster.state.settings().config);
        config.volume_backups.location = location.map(str::to_owned);
        config.volume_backups.schedule = schedule.map(str::to_owned);
        cluster.accept(CommandKind::ConfigureCluster { expected: None, config: config.into() });
    }

    fn upgraded() -> Cluster {
        let mut cluster = Cluster::new(1);
        cluster.accept(CommandKind::RaiseLevel { level: FeatureLevel::EIGHTH });
        cluster
    }

    #[test]
    fn defaults_fill_only_what_the_owner_has_not_set() {
        for ((location, schedule), expected) in [
            ((None, None), (Some("cluster"), Some("@hourly"))),
            ((Some("/mnt"), None), (Some("/mnt"), Some("@hourly"))),
            ((None, Some("@daily")), (Some("cluster"), Some("@daily"))),
            ((None, Some("off")), (None, Some("off"))),
            ((Some("cluster"), Some("off")), (Some("cluster"), Some("off"))),
        ] {
            let mut cluster = upgraded();
            configure(&mut cluster, location, schedule);
            cluster.create(mounting("db", &["rows"]));
            if let Some(command) = activation(&cluster.state) {
                cluster.accept(command);
            }
            let stored = &cluster.state.settings().config.volume_backups;
            assert_eq!((stored.location.as_deref(), stored.schedule.as_deref()), expected);
            assert_eq!(activation(&cluster.state), None);
        }
    }

    #[test]
    fn backups_wait_for_data_and_for_the_end_of_an_upgrade() {
        let (mut stateless, mut upgrading) = (upgraded(), Cluster::new(1));
        stateless.create(spec("web"));
        upgrading.create(mounting("db", &["rows"]));
        assert_eq!([activation(&stateless.state), activation(&upgrading.state)], [None, None]);
    }

    #[test]
    fn a_concurrent_disable_wins() {
        let mut cluster = upgraded();
        cluster.create(mounting("db", &["rows"]));
        let command = activation(&cluster.state).unwrap();
        configure(&mut cluster, None, Some("off"));
        assert!(cluster.apply(command).outcome.is_err());
    }

    #[test]
    fn a_cluster_that_cannot_take_backups_is_not_told_to_enable_them() {
        let remedy =
            |is_unprivileged| explain_gap(&upgraded().state, &BackupGap::Disabled, is_unprivileged).1;
        assert_eq!(remedy(true), "");
        assert!(remedy(false).starts_with("secure the cluster"));
    }
}

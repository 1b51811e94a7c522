//! Applies cluster bootstrap, and changes to the cluster's feature level and settings.

use std::sync::Arc;

use skein_common::{
    ClusterId, Revision,
    cluster::ClusterConfig,
    event::{Severity, Subject},
};

use super::{Answer, Step, check_etag};
use crate::{
    command::{ObjectKind, Outcome},
    feature_level::Level,
    state::{Service, Settings},
};

/// Idempotent: a duplicate command returns the id that was chosen first.
pub(super) fn form(step: &mut Step<'_>, id: ClusterId, level: Level) -> Answer {
    if let Some(chosen) = step.state.cluster_id {
        return Ok(Outcome::Cluster(chosen));
    }
    step.state.cluster_id = Some(id);
    step.state.level = step.state.level.max(level);
    step.event(Severity::Info, "ClusterFormed", Subject::Cluster, format!("cluster {id} has been formed"));
    Ok(Outcome::Cluster(id))
}

/// The level never decreases.
pub(super) fn raise_level(step: &mut Step<'_>, level: Level) -> Answer {
    if level > step.state.level {
        step.state.level = level;
        let message =
            format!("all masters run version {} or newer: its functions can be used", level.version());
        step.event(Severity::Info, "UpgradeCompleted", Subject::Cluster, message);
    }
    Ok(Outcome::Done)
}

/// Every master takes the digest of its state after this command. The command itself only records what was repaired.
pub(super) fn compare_states(step: &mut Step<'_>, replaced: &[String]) -> Answer {
    for master in replaced {
        let message = format!(
            "the state of master {master} differed from that of the other masters, and was replaced by theirs"
        );
        step.event(Severity::Warning, "MasterStateReplaced", Subject::Cluster, message);
    }
    Ok(Outcome::Done)
}

/// Assigns addresses to services that have none, or one outside the range.
fn readdress(step: &mut Step<'_>) {
    let moved =
        step.state.services.values().filter(|service| step.state.address_for(service) != service.address);
    let moved: Vec<_> = moved.map(|service| Service::clone(service)).collect();
    moved.into_iter().for_each(|service| step.put_service(service));
}

/// Equal settings change nothing.
pub(super) fn configure(
    step: &mut Step<'_>,
    expected: Option<Revision>,
    config: &Arc<ClusterConfig>,
) -> Answer {
    let before = Arc::clone(&step.state.settings);
    check_etag(ObjectKind::Cluster, expected, before.modified_revision)?;
    if before.config == *config {
        return Ok(Outcome::Done);
    }
    let modified_revision = step.state.revision;
    step.put_settings(Settings { config: config.clone(), modified_revision, ..Settings::clone(&before) });
    readdress(step);
    let message = "the settings of the cluster have changed".to_owned();
    step.event(Severity::Info, "ClusterConfigured", Subject::Cluster, message);
    Ok(Outcome::Done)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{CommandKind, testing::Cluster};

    #[test]
    fn the_level_only_rises() {
        let mut cluster = Cluster::new(0);
        for (level, expected) in
            [(Level::FIRST, 1), (Level::SECOND, 2), (Level::FIRST, 2), (Level::SECOND, 2)]
        {
            cluster.accept(CommandKind::RaiseLevel { level });
            assert_eq!(cluster.state.level().number(), expected);
        }
        let events: Vec<_> = cluster.state.events().map(|event| &*event.reason).collect();
        assert_eq!(events, ["UpgradeCompleted"]);
        let loaded = cluster.state.reloaded();
        assert_eq!(loaded.level(), Level::SECOND);
    }
}

//! Migrates the state of an earlier release: derives the records that later releases keep from what it has stored.
//!
//! Invariant: none of this affects a cluster that was formed at the floor or above. It runs as a command, so that all
//! masters migrate at the same position of the log.
//!
//! See `master/consensus/src/store/floor.rs` for who proposes that command.

use std::sync::Arc;

use skein_common::{
    Revision, Timestamp,
    config::Config,
    instance::{DesiredState, Instance, InstancePhase},
    service::{ANONYMOUS_RETENTION, ServiceSpec},
};

use super::{ApplyContext, access::owners, instances::node_data, workloads::completions};
use crate::{
    feature_level::FeatureLevel,
    replay_rules::ReplayRule,
    state::{ClusterState, DataKind, DataRecord, Service, completions::may_be_one_shot},
};

/// Sets a higher level, and derives the records that it adds.
pub(super) fn raise(step: &mut ApplyContext<'_>, level: FeatureLevel) {
    let before = step.state.level;
    let gains = |rule| level.follows(rule) && !before.follows(rule);
    if gains(ReplayRule::VolumeRelease) {
        // The agents have deleted these volumes.
        step.state.forget_expired_data();
    }
    step.state.level = level;
    if gains(ReplayRule::DataRecords) {
        step.state.record_existing_volumes();
        for instance in step.state.clone().instances().filter(|instance| instance.is_live()) {
            node_data::record(step, instance);
        }
    }
    step.state.mark_legacy_services(before);
    if gains(ReplayRule::VolumeRelease) {
        step.state.release_orphaned_volumes();
    }
    if gains(ReplayRule::DeployedFiles) {
        step.state.mark_deployed_configs();
    }
    if gains(ReplayRule::Completions) {
        completions::record_all(step);
        for (spec, has_completed) in step.state.replaced_one_shots() {
            completions::set_version(step.state, &spec, has_completed);
        }
    }
    owners::derive(step.state);
}

impl ClusterState {
    /// Whether an earlier release has stored this cluster, and it has not been raised to the floor yet.
    #[must_use]
    pub fn needs_migration(&self) -> bool {
        self.cluster_id.is_some() && self.level < FeatureLevel::FLOOR
    }

    /// Whether the service was created before the upgrade to version 0.5, and may rely on the earlier rules.
    #[must_use]
    pub fn is_legacy_service(&self, service: &Service) -> bool {
        self.guarded_since.is_some_and(|since| service.created_revision < since)
    }

    /// Follows an upgrade from the level `before`.
    fn mark_legacy_services(&mut self, before: FeatureLevel) {
        if before < FeatureLevel::FIFTH && self.level >= FeatureLevel::FIFTH {
            self.guarded_since = Some(self.revision);
        }
    }

    /// Whether an agent of version 0.4 may have deleted the data.
    pub(crate) fn has_expired(&self, record: &DataRecord, now: Timestamp) -> bool {
        let mounts = |one: &Instance| one.observed.volumes.iter().any(|volume| volume.name == record.source);
        !self.follows(ReplayRule::VolumeRelease)
            && record.kind == DataKind::AnonymousVolume
            && record.used_at + ANONYMOUS_RETENTION < now
            && !self.instances_on(record.node).any(|one| one.occupies().is_some() && mounts(one))
    }

    pub(crate) fn forget_expired_data(&mut self) {
        let records = self.volumes().all_data().map(|(_, record)| record);
        let expired: Vec<_> = records.filter(|one| self.has_expired(one, self.time)).cloned().collect();
        self.change_data(|_, record| expired.contains(record), |_| None);
    }

    /// Records the volumes that exist when the cluster gains [`ReplayRule::DataRecords`].
    fn record_existing_volumes(&mut self) {
        let state = self.clone();
        for ((id, slot), node) in state.volumes().pins() {
            let Some(service) = state.service(id).filter(|service| service.owner.is_none()) else {
                continue;
            };
            let volumes =
                state.volumes().volume_names(service, slot).into_iter().zip(service.spec.local_volumes());
            for (source, mount) in volumes {
                let record = DataRecord {
                    node,
                    kind: DataKind::Volume,
                    source,
                    target: mount.target.clone(),
                    generation: service.generation,
                    instance: Revision::default(),
                    used_at: state.time,
                    origin: None,
                    recreated_at: None,
                    released: None,
                    lasting: false,
                    stack: None,
                };
                self.volumes.add_record(state.volumes().data_owner(service, slot), record);
            }
        }
    }

    /// Labels the configs that deployments of earlier versions have created, as far as the histories show them.
    fn mark_deployed_configs(&mut self) {
        for deployment in self.deployments.clone().values().flatten() {
            for file in deployment.files.iter().filter(|file| !file.is_secret) {
                let created =
                    self.config_by_name(&file.name).filter(|one| one.created_revision == deployment.revision);
                if let Some(config) = created.cloned() {
                    self.put_config(Arc::new(Config {
                        spec: config.spec.deployed(),
                        ..Config::clone(&config)
                    }));
                }
            }
        }
    }

    /// The replaced versions of one-shot services whose instances are still on record, oldest first, and whether each
    /// had completed.
    fn replaced_one_shots(&self) -> Vec<(Arc<ServiceSpec>, bool)> {
        let mut replaced: Vec<_> = self.instances().filter(|one| !self.is_current(one)).collect();
        replaced.sort_by_key(|one| one.created_revision);
        let version = |instance: &Arc<Instance>| {
            let spec = self.spec_of(instance).filter(|spec| may_be_one_shot(spec))?;
            let has_completed = instance
                .history
                .iter()
                .any(|one| one.progress.phase == InstancePhase::Stopped && one.desired == DesiredState::Run);
            Some((spec.clone(), has_completed))
        };
        replaced.into_iter().filter_map(version).collect()
    }
}

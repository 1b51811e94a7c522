//! The rules of earlier releases, and the records that an upgrade derives from what those have stored.
//!
//! Invariant: none of this affects a cluster that was formed at the newest feature level.

use std::sync::Arc;

use skein_common::{
    Revision, Timestamp,
    config::Config,
    instance::{DesiredState, Instance, InstancePhase},
    service::{ANONYMOUS_RETENTION, ServiceSpec},
};

use crate::{
    capability::Capability,
    feature_level::FeatureLevel,
    state::{ClusterState, DataKind, DataRecord, Service, completions::may_be_one_shot},
};

impl ClusterState {
    /// Whether the service was created before the upgrade to version 0.5, and may rely on the earlier rules.
    #[must_use]
    pub fn is_legacy_service(&self, service: &Service) -> bool {
        self.guarded_since.is_some_and(|since| service.created_revision < since)
    }

    /// Follows an upgrade from the level `before`.
    pub(crate) fn mark_legacy_services(&mut self, before: FeatureLevel) {
        if before < FeatureLevel::FIFTH && self.level >= FeatureLevel::FIFTH {
            self.guarded_since = Some(self.revision);
        }
    }

    /// Whether an agent of version 0.4 may have deleted the data.
    pub(crate) fn has_expired(&self, record: &DataRecord, now: Timestamp) -> bool {
        let mounts = |one: &Instance| one.observed.volumes.iter().any(|volume| volume.name == record.source);
        !self.supports(Capability::VolumeRelease)
            && record.kind == DataKind::AnonymousVolume
            && record.used_at + ANONYMOUS_RETENTION < now
            && !self.instances_on(record.node).any(|one| one.occupies().is_some() && mounts(one))
    }

    pub(crate) fn forget_expired_data(&mut self) {
        let records = self.volumes().all_data().map(|(_, record)| record);
        let expired: Vec<_> = records.filter(|one| self.has_expired(one, self.time)).cloned().collect();
        self.change_data(|_, record| expired.contains(record), |_| None);
    }

    /// Records the volumes that exist when the cluster gains [`Capability::DataRecords`].
    pub(crate) fn record_existing_volumes(&mut self) {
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
                    stack: None,
                };
                self.volumes.add_record(state.volumes().data_owner(service, slot), record);
            }
        }
    }

    /// Labels the configs that deployments of earlier versions have created, as far as the histories show them.
    pub(crate) fn mark_deployed_configs(&mut self) {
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
    pub(crate) fn replaced_one_shots(&self) -> Vec<(Arc<ServiceSpec>, bool)> {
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

//! Turns any deployment into one of a sealed copy, with its own configs and secrets.
//!
//! Invariant: a copy refers to no config or secret of another stack, so either stack can change or remove its own.

use std::{collections::BTreeMap, sync::Arc};

use skein_common::{
    ConfigId,
    config::{ConfigBytes, ConfigMount, ConfigSpec},
    random::SplitMix64,
    service::STACK_LABEL,
};

use crate::{
    ClusterState,
    access::AccessCommand,
    authorization::stack_of,
    seal::{COPIED, Seal, SealedDeployment, encrypted_as},
    workloads::deployments::DeployStack,
};

impl Seal {
    /// Finds the file that has this name in the copy, among files with their names and stacks. If several have, the
    /// source's own wins, so that choosing a name does not expose another stack's file.
    fn original<'a, File>(
        &self,
        own: &str,
        known: impl Iterator<Item = (File, &'a String, &'a str)>,
        may_read: impl Fn(&str) -> bool,
    ) -> Option<File> {
        let matching = known.filter(|(_, name, stack)| self.file_name(name) == own && may_read(stack));
        matching.max_by_key(|(.., stack)| *stack == self.source).map(|(file, ..)| file)
    }

    fn own_labels(&self) -> BTreeMap<String, String> {
        [(STACK_LABEL.to_owned(), self.stack.clone())].into()
    }

    fn own_config(&self, config: &ConfigSpec) -> Arc<ConfigSpec> {
        Arc::new(ConfigSpec {
            name: self.file_name(&config.name),
            labels: self.own_labels(),
            ..config.clone()
        })
    }

    fn own_secret(&self, mut command: AccessCommand) -> AccessCommand {
        if let AccessCommand::SetSecret { name, labels, sealed, .. } = &mut command {
            let (original, content) = encrypted_as(name, sealed);
            let copied = ConfigBytes::from([COPIED, original.as_bytes(), &[0], content].concat());
            (*name, *labels, *sealed) = (self.file_name(name), self.own_labels(), copied);
        }
        command
    }
}

impl ClusterState {
    /// Seals a deployment of the source, of another version of it, or of the copy. It also copies the configs and secrets
    /// that the copy lacks, from the stacks that `may_read` accepts.
    pub fn sealed_deployment(
        &self,
        seal: &Seal,
        deploy: &DeployStack,
        may_read: impl Fn(&str) -> bool,
    ) -> SealedDeployment {
        #[rustfmt::skip]
        let DeployStack {
            stack, services, configs, secrets, keep, stopped, id_seed,
            prune: _, stop_timeout: _, changes_modes: _, unchanged_since: _, info: _,
        } = deploy;
        let (services, omitted) = seal.sealed_specs(services, |name| self.service_by_name(name).is_some());
        let mut own = DeployStack {
            stack: seal.stack.clone(),
            services: services.iter().cloned().map(Arc::new).collect(),
            configs: configs.iter().map(|config| seal.own_config(config)).collect(),
            secrets: secrets.iter().map(|secret| seal.own_secret(secret.clone())).collect(),
            keep: keep.iter().flat_map(|name| [seal.own_name(name), seal.file_name(name)]).collect(),
            stopped: stopped.iter().map(|name| seal.own_name(name)).collect(),
            ..deploy.clone()
        };
        own.stopped.retain(|name| services.iter().any(|spec| spec.name == *name));
        if *stack != seal.stack {
            // These describe the other stack.
            (own.info.compose_file, own.info.restores, own.unchanged_since) = (Arc::default(), None, None);
        }
        // The deployment derives other IDs from the seed itself.
        let mut ids = SplitMix64::new(id_seed.rotate_left(32) ^ 0x5ea1);
        for file in services.iter().flat_map(|spec| &spec.container.configs) {
            let name = &file.config;
            if file.secret {
                if !self.access.secrets.contains_key(name) && own.secret_names().all(|other| other != name) {
                    own.secrets.extend(self.copied_secret(seal, file, &mut ids, &may_read));
                }
            } else if self.config_by_name(name).is_none() && own.configs.iter().all(|one| one.name != *name) {
                let known = self.configs().map(|one| (&one.spec, &one.spec.name, stack_of(&one.spec.labels)));
                let original = seal.original(name, known, &may_read);
                own.configs.extend(original.map(|one| seal.own_config(one)));
            }
        }
        SealedDeployment { deploy: own, omitted }
    }

    /// Prefers the version that the spec had, because the restored data may depend on it.
    fn copied_secret(
        &self,
        seal: &Seal,
        file: &ConfigMount,
        ids: &mut SplitMix64,
        may_read: impl Fn(&str) -> bool,
    ) -> Option<AccessCommand> {
        let known = self.access.secrets.values().map(|one| (one, &one.name, stack_of(&one.labels)));
        let secret = seal.original(&file.config, known, may_read)?;
        let version =
            secret.versions.iter().find(|one| Some(one.id) == file.id).or_else(|| secret.newest())?;
        Some(seal.own_secret(AccessCommand::SetSecret {
            id: ConfigId::from_random(ids.next_u64()),
            name: secret.name.clone(),
            labels: BTreeMap::new(),
            sealed: version.sealed.clone(),
            fingerprint: version.fingerprint,
            create_only: false,
            defer_rollout: true,
            keeps_results: false,
            cluster_key: self.access.cluster_key,
        }))
    }
}

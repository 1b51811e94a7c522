//! Completes the Compose file of a deployment that lists only some services of its stack.
//!
//! Invariant: an omitted service is described as it was deployed, whatever the user's files say about it now. Only the
//! JSON that `export` writes is understood; any other file stays as it is.

use std::{collections::BTreeSet, sync::Arc};

use serde_json::{Map, Value as Json};
use skein_common::service::ServiceSpec;
use skein_master_state::{
    ClusterState,
    workloads::deployments::{DeployStack, Deployment, ServiceChange, is_same_definition},
};

use super::project_paths::EXPORTED;
use crate::names::{service_name, volume_name};

/// The top-level sections that services refer to.
const DECLARATIONS: [&str; 5] = ["volumes", "networks", "configs", "secrets", EXPORTED];

/// The file to store with a deployment, so that it outlives the entries of the history that it is taken from.
pub fn for_command(state: &ClusterState, deploy: &DeployStack) -> Arc<str> {
    let listed: BTreeSet<_> = deploy.services.iter().map(|spec| &spec.name).collect();
    let others = state.services_of_stack(&deploy.stack).map(|service| &*service.spec);
    let omitted = others
        .filter(|spec| !listed.contains(&spec.name) && (!deploy.prune || deploy.keep.contains(&spec.name)));
    let Some(file) = StoredFile::parse(&deploy.info.compose_file) else {
        return deploy.info.compose_file.clone();
    };
    file.complete(&Vec::from_iter(omitted), state.deployments(&deploy.stack)).into()
}

/// The file of a recorded deployment. The stored one is incomplete if 0.4 wrote it, or if two deployments raced.
pub fn of_deployment(state: &ClusterState, deployment: &Deployment) -> String {
    let Some(file) = StoredFile::parse(&deployment.info.compose_file) else {
        return deployment.info.compose_file.to_string();
    };
    let omitted = deployment
        .services
        .iter()
        .filter(|one| one.change == ServiceChange::Omitted || file.service(&one.spec).is_none());
    let omitted: Vec<_> = omitted.map(|one| &*one.spec).collect();
    let history = state.deployments(&deployment.stack);
    file.complete(&omitted, &history[..history.partition_point(|one| one.number <= deployment.number)])
}

struct StoredFile {
    services: Map<String, Json>,
    /// The other top-level keys.
    sections: Map<String, Json>,
}

impl StoredFile {
    fn parse(text: &str) -> Option<Self> {
        let mut sections: Map<String, Json> = serde_json::from_str(text).ok()?;
        let Json::Object(services) = sections.remove("services")? else { return None };
        Some(Self { services, sections })
    }

    fn is_project(&self) -> bool {
        self.sections.contains_key(EXPORTED)
    }

    /// The key and the definition of a service.
    fn service(&self, spec: &ServiceSpec) -> Option<(&String, &Json)> {
        let key = spec.name.strip_prefix(spec.stack()).and_then(|rest| rest.strip_prefix('_'));
        let shortened = || self.services.iter().find(|(key, _)| service_name(spec.stack(), key) == spec.name);
        key.and_then(|key| self.services.get_key_value(key)).or_else(shortened)
    }

    fn complete(mut self, omitted: &[&ServiceSpec], history: &[Arc<Deployment>]) -> String {
        let sources = history.iter().filter(|_| !omitted.is_empty());
        let sources = sources.filter_map(|one| Some((one, Self::parse(&one.info.compose_file)?)));
        let sources: Vec<_> = sources.filter(|(_, file)| file.is_project() == self.is_project()).collect();
        for spec in omitted {
            // The last of the best wins. The latest deployment may have failed, or merely have copied the service.
            let source = sources.iter().filter(|(_, file)| file.service(spec).is_some()).max_by_key(
                |(deployment, _)| {
                    let recorded = deployment.services.iter().find(|one| one.spec.name == spec.name);
                    recorded.map(|one| {
                        (is_same_definition(&one.spec, spec), one.change != ServiceChange::Omitted)
                    })
                },
            );
            if let Some((_, file)) = source {
                self.copy_service(file, spec);
            }
        }
        self.drop_missing_dependencies();
        self.sections.insert("services".to_owned(), Json::Object(self.services));
        Json::Object(self.sections).to_string()
    }

    /// Also copies the declarations that the service uses, unless this file has its own.
    fn copy_service(&mut self, source: &Self, spec: &ServiceSpec) {
        let Some((key, service)) = source.service(spec) else { return };
        let text = service.to_string();
        let is_used = |section: &str, key: &str| match section {
            EXPORTED => {
                spec.container.mounts.iter().any(|mount| mount.source == volume_name(spec.stack(), key))
            }
            _ => text.contains(&format!("\"{key}\"")) || text.contains(&format!("\"{key}:")),
        };
        for section in DECLARATIONS {
            let declared = source.sections.get(section).and_then(Json::as_object).into_iter().flatten();
            for (key, value) in declared.filter(|(key, _)| is_used(section, key)) {
                match self.sections.entry(section).or_insert(Json::Null) {
                    Json::Object(own) => _ = own.entry(key).or_insert_with(|| value.clone()),
                    empty => *empty = Json::from_iter([(key.clone(), value.clone())]),
                }
            }
        }
        self.services.insert(key.clone(), service.clone());
    }

    /// `up --no-deps` deploys a service without its dependencies on those that the stack lacks.
    fn drop_missing_dependencies(&mut self) {
        let containers = self.services.values().filter_map(|service| service.get("container_name")?.as_str());
        let known: BTreeSet<_> = self.services.keys().cloned().chain(containers.map(str::to_owned)).collect();
        let is_known = |text: &str| text.split(':').next().is_some_and(|name| known.contains(name));
        for (key, value) in self.services.values_mut().filter_map(Json::as_object_mut).flatten() {
            match (key.as_str(), value) {
                ("depends_on", Json::Object(entries)) => entries.retain(|name, _| is_known(name)),
                ("depends_on" | "links", Json::Array(items)) => {
                    items.retain(|item| item.as_str().is_none_or(is_known));
                }
                _ => {}
            }
        }
    }
}

//! Adapts a stack to the objects that the cluster already has. The CLI and the console both deploy through this.

use std::collections::BTreeSet;

use skein_common::{
    config::{ConfigMount, ConfigSpec},
    service::ServiceSpec,
};

use super::Stack;
use crate::{diagnostic::Diagnostic, service::configs_and_secrets::StackFile};

pub use skein_common::service::RESTARTED_LABEL as RESTARTED;

/// Configs and secrets of a stack that the cluster does not have yet.
#[derive(Debug, Default)]
pub struct MissingFiles {
    pub configs: Vec<ConfigSpec>,
    /// Secret names.
    pub secrets: BTreeSet<String>,
}

/// Returns a spec for validation that omits the files that do not exist yet, because the cluster would reject them.
pub fn without_missing_files(spec: &ServiceSpec, missing: &MissingFiles) -> ServiceSpec {
    let is_missing = |name: &str, secret: bool| match secret {
        true => missing.secrets.contains(name),
        false => missing.configs.iter().any(|config| config.name == name),
    };
    let mut spec = spec.clone();
    spec.container.configs.retain(|mount: &ConfigMount| !is_missing(&mount.config, mount.secret));
    spec.routes.retain(|route| {
        !route.configs().any(|part| is_missing(&part.config, true) || is_missing(&part.config, false))
    });
    spec
}

impl Stack {
    /// Returns an error if the cluster's config of the same name has other content.
    pub fn config_conflict(&self, config: &StackFile, stored: &[u8]) -> Option<Diagnostic> {
        (*stored != config.spec.content[..]).then(|| {
            let name = &config.spec.name;
            let message = format!(
                "the config {name} already exists with different content, and configs are immutable: \
                 choose another name, or omit name: so that skein derives the name from the content"
            );
            self.error_at(config.at, &config.path, message)
        })
    }

    /// Copies the time of each service's last restart, so that applying the files does not restart it again.
    /// `deployed_label` returns a container label, given the names of a deployed service and of the label.
    pub fn keep_restarts(&mut self, deployed_label: impl Fn(&str, &str) -> Option<String>) {
        for service in &mut self.services {
            if let Some(time) = deployed_label(&service.spec.name, RESTARTED) {
                service.spec.container.labels.entry(RESTARTED.to_owned()).or_insert(time);
            }
        }
    }
}

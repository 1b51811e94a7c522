//! Adapts a stack to the objects that the cluster already has. The CLI and the console both deploy through this.

use std::collections::BTreeSet;

use skein_common::{
    config::{ConfigMount, ConfigSpec},
    service::ServiceSpec,
};

use super::Stack;
use crate::{
    diagnostic::{Diagnostic, Severity, SourcePosition},
    service::configs_and_secrets::StackFile,
};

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
        (*stored != config.spec.content[..])
            .then(|| self.error_at(config.at, &config.path, config.spec.conflict()))
    }

    /// The services, configs and secrets that the files mention without defining them. Pruning must keep them.
    pub fn kept_names(&self) -> Vec<String> {
        self.inactive
            .iter()
            .map(|key| format!("{}_{key}", self.name))
            .chain(self.external.iter().cloned())
            .collect()
    }

    /// Converts the cluster's error about a field of a deployment, such as `services[2].container.image`, into a
    /// diagnostic at the position that set the field.
    pub fn locate(&self, field: &str, message: String) -> Diagnostic {
        let item = |list: &str| {
            let (position, rest) = field.strip_prefix(list)?.strip_prefix('[')?.split_once(']')?;
            Some((position.parse::<usize>().ok()?, rest))
        };
        let file =
            |list, files: &'_ [StackFile]| files.get(item(list)?.0).map(|file| (file.at, file.path.clone()));
        if let Some((service, rest)) =
            item("services").and_then(|(at, rest)| Some((self.services.get(at)?, rest)))
        {
            return self.diagnostic_for_field(service, &format!("spec{rest}"), message);
        }
        match file("configs", &self.configs).or_else(|| file("secrets", &self.secrets)) {
            Some((at, path)) => self.error_at(at, &path, message),
            None => Diagnostic { at: None, ..self.error_at(SourcePosition::start_of(0), field, message) },
        }
    }

    /// Like [`Stack::locate`], for a warning that starts with its field.
    pub fn locate_warning(&self, warning: &str) -> Diagnostic {
        let (field, message) = warning.split_once(": ").unwrap_or(("", warning));
        Diagnostic { severity: Severity::Warning, ..self.locate(field, message.to_owned()) }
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

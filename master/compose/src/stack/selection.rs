//! Decides which errors about a project's inputs, such as a missing `env_file`, block a command.
//!
//! Invariant: the specs of the selected services do not depend on the selection. All active services are therefore
//! converted, because one can make a job of another, give it a name or share its volumes. Only errors that cannot
//! affect another service's spec are deferred.

use std::collections::{BTreeMap, BTreeSet};

use super::Stack;
use crate::{
    diagnostic::{Diagnostic, DiagnosticReport, Severity},
    input::ProjectOptions,
    service::build_secrets::texts,
    yaml::YamlValue,
};

impl Stack {
    /// These keys, and those of their dependencies if `with_dependencies`.
    fn selected(&self, keys: &[String], with_dependencies: bool) -> BTreeSet<String> {
        let mut wanted: BTreeSet<_> = keys.iter().cloned().collect();
        // A service comes after its dependencies.
        for service in self.services.iter().rev().filter(|_| with_dependencies) {
            if wanted.contains(&service.key) {
                wanted.extend(service.depends_on.iter().map(|dependency| dependency.service.clone()));
            }
        }
        wanted
    }

    /// Leaves only these services, and their dependencies if `with_dependencies`. The others count as inactive.
    pub fn select(&mut self, keys: &[String], with_dependencies: bool) {
        let wanted = self.selected(keys, with_dependencies);
        let others = self.services.extract_if(.., |service| !wanted.contains(&service.key));
        self.inactive.extend(others.map(|service| service.key));
        if let Some(YamlValue::Map(written)) = self.document.get_mut("services").map(|node| &mut node.value) {
            written.retain(|entry| wanted.contains(&entry.key));
        }
        let mounts = || self.services.iter().flat_map(|service| &service.spec.container.mounts);
        self.paths.retain(|path| mounts().any(|mount| mount.source == path.name));
    }

    /// Reports the deferred errors of the selected services, and of the configs and secrets that they use.
    pub(super) fn check_selected(&mut self, options: &ProjectOptions, report: &mut DiagnosticReport) {
        let wanted = self.selected(&options.services, !options.skips_dependencies);
        let is_selected = |key: &str| options.services.is_empty() || wanted.contains(key);
        for error in self.duplicate_names(is_selected).into_iter().filter(|_| !options.allows_unset_content) {
            report.restore(error);
        }
        let mut needed = BTreeSet::new();
        for service in self.document.objects_mut("services").filter(|service| is_selected(&service.key)) {
            needed.insert(format!("services.{}", service.key));
            for section in ["configs", "secrets"] {
                // A route refers to its certificate and its passwords.
                let uses = [section, "x-skein"].into_iter().filter_map(|key| service.value.get(key));
                needed.extend(uses.flat_map(texts).map(|key| format!("{section}.{key}")));
            }
        }
        for (owner, error) in report.take_deferred() {
            if needed.contains(&owner) {
                report.restore(error);
            } else if let Some((section @ ("configs" | "secrets"), key)) = owner.split_once('.') {
                // The stored file must not refer to this computer, and pruning must keep the deployed object.
                let declared = self.document.get_mut(section).and_then(|declared| declared.take(key));
                self.external.extend(declared.and_then(|one| Some(one.get("name")?.as_str()?.to_owned())));
                if options.services.is_empty() {
                    let message = format!("skipped, because no service uses it: {}", error.message);
                    report.restore(Diagnostic { severity: Severity::Warning, message, ..error });
                }
            }
        }
    }

    /// An error for each selected service with the `container_name` of an earlier one.
    pub(super) fn duplicate_names(&self, is_selected: impl Fn(&str) -> bool) -> Vec<Diagnostic> {
        let mut owners = BTreeMap::new();
        let services = self.document.get("services").into_iter().flat_map(|services| services.entries());
        let services = services.filter(|service| !service.key.starts_with("x-") && is_selected(&service.key));
        let errors = services.filter_map(|service| {
            let node = service.value.get("container_name")?;
            let name = node.as_str().filter(|name| !name.is_empty())?;
            let first = *owners.entry(name).or_insert(&service.key);
            (*first != service.key).then(|| {
                let message =
                    format!("{name} is also a name of {first}: a name applies to the whole project");
                self.error_at(node.at, &format!("services.{}.container_name", service.key), message)
            })
        });
        errors.collect()
    }
}

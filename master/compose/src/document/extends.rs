//! Resolves `extends`: a service is merged over another one, by the rules for merging files.
//!
//! Invariant: only the service is copied. The extending project must declare the volumes, networks, configs and
//! secrets that it uses.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use super::{Loader, Scope, follow, merge};
use crate::{field::Field, keys, yaml::YamlNode};

/// The services of each file as they are written. `None` is the file that is being expanded.
type ServicesByFile = BTreeMap<Option<PathBuf>, BTreeMap<String, YamlNode>>;

fn services(root: &YamlNode) -> BTreeMap<String, YamlNode> {
    let entries = root.get("services").into_iter().flat_map(YamlNode::entries);
    entries.map(|entry| (entry.key.clone(), entry.value.clone())).collect()
}

impl Loader<'_> {
    pub(super) fn extend(&mut self, root: &mut YamlNode, scope: Scope<'_>) -> Option<()> {
        if root.objects_mut("services").all(|service| service.value.get("extends").is_none()) {
            return Some(());
        }
        let mut known = ServicesByFile::from([(None, services(root))]);
        for service in root.objects_mut("services") {
            service.value = self.flatten(&service.key, service.value.clone(), &mut known, scope)?;
        }
        Some(())
    }

    fn flatten(
        &mut self,
        name: &str,
        service: YamlNode,
        known: &mut ServicesByFile,
        scope: Scope<'_>,
    ) -> Option<YamlNode> {
        let key_length = name.len();
        let (mut file, mut name) = (None::<PathBuf>, name.to_owned());
        let (mut chain, mut layers) = (vec![name.clone()], vec![service]);
        while let Some(reference) = layers.last_mut()?.take("extends") {
            let field = reference.field(format!("services.{name}.extends"));
            let (target, other_file) = self.reference(&field)?;
            if let Some(field) = other_file {
                let path = self.path(&field, file.as_deref().and_then(Path::parent).unwrap_or(scope.base))?;
                file = Some(path.clone());
                if !known.contains_key(&file) {
                    let base = path.parent().unwrap_or(&path);
                    known.insert(file.clone(), services(&self.open(&field, &path, Scope { base, ..scope })?));
                }
            }
            name = target.text(self.report)?;
            let place = file.as_ref().map(|path| format!(" in {}", path.display())).unwrap_or_default();
            follow(&mut chain, format!("{name}{place}"), &field, self.report)?;
            let candidates = known.get(&file)?;
            let Some(base) = candidates.get(&name) else {
                let hint = self.report.suggest(&name, candidates.keys().map(String::as_str));
                return target.reject(self.report, format!("the service {name} is not defined{place}{hint}"));
            };
            self.report.budget.charge(base.weight(key_length))?;
            self.charge_service(base)?;
            layers.push(base.clone());
        }
        layers.into_iter().rev().reduce(|base, over| merge::services(base, over, scope.variables.is_project))
    }

    /// Returns the service and the file of `NAME` or `{ service, file }`.
    fn reference<'a>(&mut self, field: &Field<'a>) -> Option<(Field<'a>, Option<Field<'a>>)> {
        if field.map().is_none() {
            return Some((field.clone(), None));
        }
        let section = field.section(keys::EXTENDS, self.report)?;
        let Some(service) = section.get("service") else {
            return field.reject(self.report, "service is required");
        };
        Some((service, section.get("file")))
    }
}

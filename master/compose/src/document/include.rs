//! Resolves `include`: other projects, each with its own directory and `.env` file, become part of this one.
//!
//! Invariant: the variables of the including project take precedence, and so do its definitions.

use std::path::Path;

use super::{Loader, Scope, follow, merge, merged};
use crate::{
    field::Field,
    input::{paths, variable_values::VariableResolver},
    keys,
    yaml::{YamlNode, YamlValue},
};

impl Loader<'_> {
    pub(super) fn include(&mut self, mut root: YamlNode, scope: Scope<'_>) -> Option<YamlNode> {
        let Some(list) = root.take("include") else { return Some(root) };
        let mut all = YamlNode::map(root.at, []);
        for item in list.field("include").items(self.report)? {
            all = merge::roots(all, self.project(&item, scope)?);
        }
        Some(merge::roots(all, root))
    }

    fn project(&mut self, item: &Field<'_>, outer: Scope<'_>) -> Option<YamlNode> {
        let options = item.map().and_then(|_| item.section(keys::INCLUDE, self.report));
        let option = |key| options.as_ref().and_then(|options| options.get(key));
        let files = if options.is_some() { option("path") } else { Some(item.clone()) };
        let files = files.map(|field| field.one_or_more()).unwrap_or_default();
        let Some(first) = files.first() else {
            return item.reject(self.report, "path is required");
        };
        let base = match option("project_directory") {
            Some(field) => self.path(&field, outer.base)?,
            None => self.path(first, outer.base)?.parent().map(Path::to_path_buf).unwrap_or_default(),
        };
        let mut env_files = Vec::new();
        for field in option("env_file").map(|field| field.one_or_more()).unwrap_or_default() {
            let path = self.path(&field, outer.base)?;
            // Unlike `.env`, the file must exist.
            self.text(&field, &path)?;
            env_files.push(path);
        }
        if env_files.is_empty() {
            env_files.push(base.join(".env"));
        }
        let variables = outer.variables.with_defaults(self.input, &env_files, self.report);
        let scope = Scope { base: &base, variables: &variables };
        let mut roots = Vec::new();
        for field in &files {
            let path = self.path(field, outer.base)?;
            follow(&mut self.including, path.display().to_string(), field, self.report)?;
            let root = self.open(field, &path, scope).and_then(|root| self.expand(root, scope));
            self.including.pop();
            roots.push(root?);
        }
        let mut root = merged(roots, &variables)?;
        if let YamlValue::Map(entries) = &mut root.value {
            entries.retain(|entry| {
                !matches!(entry.key.as_str(), "name" | "version") && !entry.key.starts_with("x-")
            });
        }
        let declared = ["configs", "secrets"].into_iter().filter_map(|section| root.get(section));
        for node in declared.flat_map(YamlNode::entries).filter_map(|entry| entry.value.get("environment")) {
            if let Some(name) = node.as_str()
                && let Some(value) = variables.lookup_and_record(name)
            {
                self.variables.record_included(node.at, name, value);
            }
        }
        for service in root.objects_mut("services") {
            fill_variables(&mut service.value, &variables);
            if let Some(build) = service.value.get_mut("build") {
                build.get_or_insert("context", YamlNode::string(build.at, paths::join(&base, ".")).value);
            }
        }
        Some(root)
    }
}

/// Gives names without a value in `environment` the values of the included project.
fn fill_variables(service: &mut YamlNode, variables: &VariableResolver) {
    for item in service.items_mut("environment") {
        if let Some(name) = item.as_str()
            && let Some(value) = variables.lookup_and_record(name)
        {
            *item = YamlNode::string(item.at, format!("{name}={value}"));
        }
        for entry in item.entries_mut().iter_mut().filter(|entry| entry.value.field("").is_null()) {
            if let Some(value) = variables.lookup_and_record(&entry.key) {
                entry.value = YamlNode::string(entry.value.at, value);
            }
        }
    }
}

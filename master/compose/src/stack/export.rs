//! Writes the Compose file that a cluster stores with a deployment.
//!
//! Invariant: the file yields the same specs without any other file or variable. Every viewer can read it, so it has
//! only what specs and configs show: no content of a secret, no build arguments, and no unused `x-` sections.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Value as Json, json};
use skein_common::service::{MountKind, REPLICA_PORTS_LABEL, ServiceMode, ServiceSpec};

use super::{Stack, print::text};
use crate::{
    STACK_LABEL,
    input::paths,
    stack::project_paths::{EXPORTED, ProjectPath},
};

/// The total `content` of configs that stays editable in the file. Every entry of the history repeats it.
const INLINE_BYTES: usize = 32 * 1024;

impl Stack {
    /// Returns the file as JSON, which is also YAML. Call it after the images were pinned.
    pub fn export(&self) -> String {
        let mut document = self.document();
        let Some(top) = document.as_object_mut() else { return String::new() };
        top.retain(|key, _| key == "x-skein" || !key.starts_with("x-"));
        top.insert("name".to_owned(), json!(self.name));
        if let Some(secrets) = top.get_mut("secrets").and_then(Json::as_object_mut) {
            secrets.retain(|key, _| !self.build_secrets.exclusive.contains(key));
        }
        let mounts = self.services.iter().flat_map(|one| &one.spec.container.configs);
        let mounted: BTreeSet<_> = mounts.filter(|mount| !mount.secret).map(|mount| &mount.config).collect();
        let mut spare = INLINE_BYTES;
        for (path, name) in &self.defined {
            let declared = path.split_once('.').and_then(|(kind, key)| top.get_mut(kind)?.get_mut(key));
            if let Some(declared) = declared.and_then(Json::as_object_mut) {
                let content = declared.get("content").and_then(Json::as_str);
                if path.starts_with("configs.")
                    && mounted.contains(name)
                    && let Some(left) = content.and_then(|content| spare.checked_sub(content.len()))
                {
                    spare = left;
                    declared.retain(|key, _| !key.starts_with("x-"));
                    continue;
                }
                declared.retain(|key, _| key == "template_driver");
                declared.extend([("external".to_owned(), json!(true)), ("name".to_owned(), text(name))]);
            }
        }
        for section in top.values_mut().filter_map(Json::as_object_mut) {
            section.retain(|key, _| !key.starts_with("x-"));
        }
        for service in &self.services {
            let written = top.get_mut("services").and_then(|services| services.get_mut(&service.key));
            if let Some(written) = written.and_then(Json::as_object_mut) {
                resolve(written, &service.spec, &self.paths);
            }
        }
        top.extend(self.is_project.then(|| (EXPORTED.to_owned(), self.exported_paths())));
        document.to_string()
    }
}

/// Replaces what depends on the user's computer with its result.
fn resolve(service: &mut Map<String, Json>, spec: &ServiceSpec, paths: &[ProjectPath]) {
    service.retain(|key, value| {
        let is_build = key == "build" || (key == "pull_policy" && value == "build");
        !is_build && (key == "x-skein" || !key.starts_with("x-"))
    });
    service.insert("image".to_owned(), text(&spec.container.image));
    let mut labels = spec.labels.clone();
    labels.remove(STACK_LABEL);
    labels.remove(REPLICA_PORTS_LABEL);
    if !labels.is_empty() {
        let deploy = service.entry("deploy").or_insert(Json::Null);
        // Indexing turns null into an object.
        deploy["labels"] = texts(&labels);
    }
    // `up --scale` overrides the files.
    let written =
        service.get("scale").or_else(|| service.get("deploy")?.get("replicas")).and_then(Json::as_u64);
    if let (ServiceMode::Replicated { replicas }, None) = (spec.mode, &spec.autoscale)
        && written.unwrap_or(1) != u64::from(replicas)
    {
        service.remove("scale");
        service.entry("deploy").or_insert(Json::Null)["replicas"] = json!(replicas);
    }
    let steps = service.get_mut("pre_start").and_then(Json::as_array_mut).into_iter().flatten();
    for (written, step) in steps.filter_map(Json::as_object_mut).zip(&spec.pre_start) {
        written.retain(|key, _| key != "env_file" && key != "environment");
        let environment = &step.process.environment;
        written.extend((!environment.is_empty()).then(|| ("environment".to_owned(), texts(environment))));
        written.extend((!step.image.is_empty()).then(|| ("image".to_owned(), text(&step.image))));
    }
    for mount in service.get_mut("volumes").and_then(Json::as_array_mut).into_iter().flatten() {
        resolve_bind_mount(mount, spec, paths);
    }
}

fn resolve_bind_mount(written: &mut Json, spec: &ServiceSpec, own: &[ProjectPath]) {
    let source = |target: &str| {
        let target = paths::normalize(target.as_ref());
        let mount =
            spec.container.mounts.iter().find(|mount| paths::normalize(mount.target.as_ref()) == target)?;
        let key = own.iter().find(|path| path.name == mount.source).map(|path| &path.key);
        Some(key.or((mount.kind == MountKind::Bind).then_some(&mount.source))?.replace('$', "$$"))
    };
    match written {
        Json::String(short) => {
            let rest = short.split_once(':').map(|(_, rest)| rest).unwrap_or_default();
            if let Some(source) = rest.split(':').next().and_then(source) {
                *short = format!("{source}:{rest}");
            }
        }
        Json::Object(long) => {
            let source = long.get("target").and_then(Json::as_str).and_then(source);
            long.extend(source.map(|source| ("source".to_owned(), Json::String(source))));
        }
        _ => {}
    }
}

fn texts(values: &BTreeMap<String, String>) -> Json {
    Json::Object(values.iter().map(|(name, value)| (name.clone(), text(value))).collect())
}

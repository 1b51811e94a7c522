//! The canonical form of a project, as `docker compose config` prints it: long syntax, absolute paths and defaults.
//!
//! Invariant: it is derived from what `print` makes of the merged document, so dollar signs are doubled. Nothing is
//! validated here: a value that cannot be parsed stays as it is written.

use std::collections::BTreeSet;

use serde_json::{Map, Value as Json, json};
use skein_common::{config::SECRETS, resources::amount::parse_bytes, service::PROPAGATIONS};

use crate::{
    ComposeInput, Diagnostic, Stack,
    diagnostic::DiagnosticReport,
    document::profiles,
    input::{ProjectOptions, paths, variable_values::VariableResolver},
    project,
    service::{command_line::without_shell_syntax, environment::FileContext, ports},
    stack::{file_context, print},
};

/// The steps that the flags of `config` leave out.
#[derive(Debug, Clone, Copy, Default)]
pub struct CanonicalOptions {
    /// Also keeps all services and resources, because their references may be variables.
    pub keeps_variables: bool,
    pub keeps_relative_paths: bool,
    pub keeps_env_files: bool,
    pub keeps_unused_resources: bool,
    /// Adds no default network, names of resources or implied dependencies.
    pub omits_defaults: bool,
    /// Docker Compose's JSON has some empty values that its YAML omits.
    pub is_json: bool,
}

/// Returns the model of the services in `stack`. Without one, it has all active services, and keeps their `env_file`.
///
/// # Errors
/// When the files cannot be loaded.
pub fn model(
    input: &ComposeInput<'_>,
    selection: &ProjectOptions,
    stack: Option<&Stack>,
    options: CanonicalOptions,
) -> Result<Json, Vec<Diagnostic>> {
    let (name, prefix) = project::name(input, selection)?;
    let input = &ComposeInput { environment: &project::environment(input, &name), ..*input };
    let root = project::load(input, selection, options.keeps_variables)?;
    let ignored = &mut DiagnosticReport::default();
    let variables = VariableResolver::of_project(input, &selection.env_files, ignored);
    let inactive = profiles::select(&mut root.clone(), selection, &variables, ignored);
    let resolved = stack.filter(|_| !options.keeps_env_files).map_or(&[][..], |stack| &stack.services);
    let mut model = print::document(&root, resolved);
    model.as_object_mut().and_then(|top| top.remove("version"));
    model["name"] = json!(name);
    if let Some(services) = model.get_mut("services").and_then(Json::as_object_mut) {
        services.retain(|key, _| match stack {
            Some(stack) => stack.services.iter().any(|service| service.key == *key),
            None => options.keeps_variables || !inactive.contains_key(key),
        });
    }
    let converter = Converter { files: file_context(input, &variables), options };
    add_defaults(&mut model, json!({ "services": {} }));
    for (key, service) in members(&mut model["services"]) {
        converter.convert(service, &[]);
        service.as_object_mut().into_iter().for_each(|keys| keys.retain(|_, value| *value != ""));
        let written = root.get("services").and_then(|all| all.get(key)).filter(|_| !options.omits_defaults);
        for (key, other) in written.into_iter().flat_map(profiles::related_services) {
            let mut dependency = json!({ "condition": "service_started", "required": true });
            if key != "volumes_from" {
                dependency["restart"] = json!(true);
            }
            add_defaults(&mut service["depends_on"], json!({ other: dependency }));
        }
    }
    for section in ["networks", "volumes", "secrets", "configs"] {
        converter.complete_resources(&mut model, section, &prefix);
    }
    Ok(model)
}

struct Converter<'a> {
    files: FileContext<'a>,
    options: CanonicalOptions,
}

impl Converter<'_> {
    /// Converts the value at a path in a service, and those inside it. `[]` stands for an item of a list.
    fn convert(&self, value: &mut Json, path: &[&str]) {
        let is_variable =
            self.options.keeps_variables && value.as_str().is_some_and(|text| text.contains('$'));
        if is_variable || path.last().is_some_and(|key| key.starts_with("x-")) {
            return;
        }
        if let Some(long) = self.long_form(value, path) {
            *value = long;
        }
        self.complete(value, path);
        for item in value.as_array_mut().into_iter().flatten() {
            self.convert(item, &[path, &["[]"]].concat());
        }
        for (key, inner) in members(value) {
            self.convert(inner, &[path, &[key]].concat());
        }
    }

    fn long_form(&self, value: &Json, path: &[&str]) -> Option<Json> {
        let (text, items) = (value.as_str(), value.as_array());
        // A variable may contain separators, and a map's keys cannot be variables.
        let is_final = !self.options.keeps_variables;
        Some(match path {
            ["build"] => json!({ "context": text? }),
            ["env_file" | "label_file" | "dns" | "dns_search" | "tmpfs"] => json!([text?]),
            ["develop", .., "ignore" | "include"] => json!([text?]),
            ["env_file", "[]"] => json!({ "path": text? }),
            ["secrets" | "configs", "[]"] | ["build", "secrets", "[]"] => json!({ "source": text? }),
            ["secrets" | "configs", "[]", "mode"] => json!(format!("0{:o}", value.as_u64()?)),
            ["depends_on" | "networks"] => {
                items?.iter().filter_map(|name| Some((name.as_str()?, Json::Null))).collect()
            }
            ["volumes", "[]"] => mount(text?),
            ["ports"] => items?.iter().flat_map(ports::long_forms).collect(),
            ["ports", "[]", "published"] => json!(value.as_u64()?.to_string()),
            ["command" | "entrypoint"] | [_, "[]", "command"] | ["develop", .., "command"] if is_final => {
                json!(shlex::split(&without_shell_syntax(text?).0)?)
            }
            ["healthcheck", "test"] => json!(["CMD-SHELL", text?]),
            ["environment" | "labels" | "annotations" | "sysctls"]
            | ["build", "args" | "labels" | "additional_contexts"]
            | ["deploy", "labels"]
            | [_, "[]", "environment"]
                if is_final =>
            {
                let pairs = items?.iter().filter_map(Json::as_str).map(|pair| pair.splitn(2, '='));
                pairs.filter_map(|mut parts| Some((parts.next()?, parts.next()))).collect()
            }
            ["labels" | "annotations", _] | [_, "labels", _] if value.is_null() => json!(""),
            ["environment", name] | ["build", "args", name] if value.is_null() && is_final => {
                print::text(self.files.variables.get(name)?)
            }
            ["extra_hosts"] => {
                let hosts = value.as_object()?.iter();
                hosts.map(|(host, ip)| Some(format!("{host}={}", ip.as_str()?))).collect::<Option<_>>()?
            }
            ["extra_hosts", "[]"] if !text?.contains('=') => json!(text?.replacen(':', "=", 1)),
            ["mem_limit" | "mem_reservation" | "memswap_limit" | "shm_size"]
            | ["deploy", "resources", _, "memory"] => parse_bytes(text?).ok()?.to_string().into(),
            ["deploy", "resources", _, "cpus"] => Json::Number(text?.parse().ok()?),
            _ => return None,
        })
    }

    /// Adds defaults to the long syntax, and resolves paths.
    fn complete(&self, value: &mut Json, path: &[&str]) {
        let has = |key: &str| ![Json::Null, json!([]), json!({})].contains(&value[key]);
        let is_json = self.options.is_json;
        let defaults = match path {
            [] if !(has("networks") || has("network_mode") || self.options.omits_defaults) => {
                json!({ "networks": { "default": null } })
            }
            ["build"] if has("dockerfile_inline") => json!({ "context": "." }),
            ["build"] if !value.is_null() => json!({ "context": ".", "dockerfile": "Dockerfile" }),
            ["depends_on", _] => json!({ "condition": "service_started", "required": true }),
            ["ports", "[]"] => json!({ "mode": "ingress", "protocol": "tcp" }),
            ["secrets", "[]"] => {
                json!({ "target": format!("{SECRETS}/{}", value["source"].as_str().unwrap_or_default()) })
            }
            ["deploy"] if is_json => json!({ "resources": {}, "placement": {} }),
            ["develop", "watch", "[]"] if is_json => json!({ "exec": { "command": null } }),
            ["volumes", "[]"] if value["type"] == "bind" => return self.resolve(value.get_mut("source")),
            ["build", "context"]
            | ["build", "additional_contexts", _]
            | ["env_file", "[]", "path"]
            | ["label_file", "[]"]
            | ["develop", "watch", "[]", "path"] => return self.resolve(Some(value)),
            _ => Json::Null,
        };
        add_defaults(value, defaults);
        if is_json && path.is_empty() {
            add_defaults(value, json!({ "command": null, "entrypoint": null }));
        }
    }

    /// Names the objects in a top-level section, and removes the unused ones.
    fn complete_resources(&self, model: &mut Json, section: &str, prefix: &str) {
        let mut used = BTreeSet::new();
        for service in model["services"].as_object().into_iter().flat_map(Map::values) {
            let mounts = [service, &service["build"]].into_iter().filter_map(|one| one[section].as_array());
            used.extend(mounts.flatten().filter_map(|item| Some(item["source"].as_str()?.to_owned())));
            used.extend(service[section].as_object().into_iter().flat_map(Map::keys).cloned());
            // A route refers to its certificate and its passwords.
            used.extend(service["x-skein"].to_string().split('"').map(str::to_owned));
        }
        let Some(top) = model.as_object_mut() else { return };
        let mut declared = top.remove(section).and_then(|old| old.as_object().cloned()).unwrap_or_default();
        if section == "networks" && used.contains("default") {
            declared.entry("default").or_insert(Json::Null);
        }
        let CanonicalOptions { keeps_unused_resources, keeps_variables, omits_defaults, .. } = self.options;
        declared.retain(|key, _| used.contains(key) || keeps_unused_resources || keeps_variables);
        for (key, resource) in &mut declared {
            if resource["external"].is_object() {
                let old = std::mem::replace(&mut resource["external"], json!(true));
                add_defaults(resource, old);
            }
            let name = if resource["external"] == true { key.clone() } else { format!("{prefix}_{key}") };
            add_defaults(resource, if omits_defaults { json!({}) } else { json!({ "name": name }) });
            if self.options.is_json && section == "networks" {
                add_defaults(resource, json!({ "ipam": {} }));
            }
            self.resolve(resource.get_mut("file"));
            resource.get_mut("labels").into_iter().for_each(|labels| self.convert(labels, &["labels"]));
        }
        top.extend((!declared.is_empty()).then(|| (section.to_owned(), Json::Object(declared))));
    }

    fn resolve(&self, path: Option<&mut Json>) {
        if let Some(Json::String(path)) = path.filter(|_| !self.options.keeps_relative_paths)
            && !(paths::is_remote(path) || (self.options.keeps_variables && path.contains('$')))
        {
            *path = self.files.resolve(&path.replace("$$", "$")).to_string_lossy().replace('$', "$$");
        }
    }
}

fn members(value: &mut Json) -> impl Iterator<Item = (&String, &mut Json)> {
    value.as_object_mut().into_iter().flatten()
}

/// Adds the keys of `defaults` that a map lacks. Null counts as an empty map.
fn add_defaults(value: &mut Json, defaults: Json) {
    match (value, defaults) {
        (Json::Object(map), Json::Object(defaults)) => {
            for (key, default) in defaults {
                if map.get(&key).is_none_or(Json::is_null) {
                    map.insert(key, default);
                }
            }
        }
        (value @ Json::Null, defaults) => *value = defaults,
        _ => {}
    }
}

/// Expands `[SOURCE:]TARGET[:OPTIONS]`.
fn mount(short: &str) -> Json {
    let (source, rest) = short.split_once(':').unwrap_or(("", short));
    let (target, words) = rest.split_once(':').unwrap_or((rest, ""));
    let kind = if source.starts_with(['.', '/', '~']) { "bind" } else { "volume" };
    let mut mount = json!({ "type": kind, "target": paths::normalize(target.as_ref()), kind: {} });
    if !source.is_empty() {
        mount["source"] = json!(source);
    }
    for word in words.split(',') {
        match word {
            "ro" => mount["read_only"] = json!(true),
            "nocopy" => mount["volume"]["nocopy"] = json!(true),
            "z" | "Z" => mount["bind"]["selinux"] = json!(word),
            _ if PROPAGATIONS.contains(&word) => mount["bind"]["propagation"] = json!(word),
            _ => {}
        }
    }
    mount
}

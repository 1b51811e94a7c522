//! Converts the `docker service inspect` output of a running Swarm into Compose files.
//!
//! Invariant: the code is pure. Defaults that Docker filled in are omitted, so that the result looks hand-written.
//! Dollar signs are escaped by doubling, because they would otherwise start a variable. See `skein stack import` for
//! reading the input and writing the files.

mod container;
mod deploy;
mod json;
mod losses;
mod networks;

use std::collections::{BTreeMap, BTreeSet};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use serde_json::{Map, Value as Json, json};
use skein_compose::stack::foreign_labels;

use self::json::{NonEmptyMap, text};

/// The label that `docker stack deploy` sets on all objects of a stack.
const NAMESPACE: &str = "com.docker.stack.namespace";

/// A stack of the Swarm.
#[derive(Debug, PartialEq)]
pub struct SwarmStack {
    /// Empty for services that were created individually, outside a stack.
    pub name: String,
    /// The Compose file.
    pub document: Json,
    /// Secret files that it refers to, by name.
    pub files: BTreeMap<String, String>,
    /// Manual steps for settings that the file cannot express.
    pub notes: Vec<String>,
}

/// The top-level sections that a stack's services refer to, and the manual steps left for the user.
#[derive(Default)]
struct SharedSections {
    volumes: NonEmptyMap,
    networks: Map<String, Json>,
    configs: NonEmptyMap,
    secrets: BTreeSet<String>,
    /// Secrets whose content was in labels.
    password_files: BTreeMap<String, String>,
    /// The Swarm object behind each key of a section.
    names: BTreeMap<(&'static str, String), String>,
    notes: Vec<String>,
}

impl SharedSections {
    /// Returns the key of the object `name`. `data` and `shop_data` both prefer the key `data` in the stack `shop`.
    fn key(&mut self, section: &'static str, preferred: &str, name: &str) -> String {
        let mut key = preferred.to_owned();
        while self.names.entry((section, key.clone())).or_insert_with(|| name.to_owned()) != name {
            key.push_str("-2");
        }
        key
    }
}

/// Declares an object that already exists.
fn external(key: &str, name: &str) -> Json {
    if key == name { json!({ "external": true }) } else { json!({ "external": true, "name": name }) }
}

/// The configs of the Swarm by name.
type SwarmConfigs<'a> = BTreeMap<&'a str, &'a Json>;

/// Returns one file for each stack, sorted by name.
///
/// # Errors
/// When an object is not a Swarm service, config, secret or network.
pub fn stacks(objects: &[Json]) -> Result<Vec<SwarmStack>, String> {
    let mut services = BTreeMap::<&str, Vec<&Json>>::new();
    let mut configs = SwarmConfigs::new();
    for (number, object) in (1..).zip(objects) {
        let spec = &object["Spec"];
        if spec["TaskTemplate"].is_object() {
            services.entry(text(&spec["Labels"][NAMESPACE])).or_default().push(object);
        } else if spec["Data"].is_string() {
            configs.insert(text(&spec["Name"]), spec);
        } else if !spec["Name"].is_string() && !object["Scope"].is_string() {
            return Err(format!("object {number} is not a Swarm service or config"));
        }
    }
    let all: Vec<_> = services.values().flatten().map(|object| labels(&object["Spec"]["Labels"])).collect();
    let all: Vec<_> = all.iter().collect();
    Ok(services.into_iter().map(|(name, services)| stack(name, services, &configs, &all, objects)).collect())
}

fn stack(
    name: &str,
    mut services: Vec<&Json>,
    configs: &SwarmConfigs<'_>,
    all_labels: &[&BTreeMap<String, String>],
    objects: &[Json],
) -> SwarmStack {
    services.sort_by_key(|service| text(&service["Spec"]["Name"]));
    let mut shared = SharedSections::default();
    shared.notes.extend(losses::of_stack(&services));
    let known = networks::find(&services, objects);
    if known.is_none() {
        shared.notes.extend(losses::of_networks(&services));
    }
    let mut written = Map::new();
    for object in services {
        let key = short(name, text(&object["Spec"]["Name"]));
        let mut service = service(name, key, object, configs, all_labels, &mut shared);
        if let Some(attached) =
            known.as_ref().and_then(|known| networks::attach(name, key, object, known, &mut shared))
        {
            service["networks"] = attached;
        }
        written.insert(key.to_owned(), service);
    }
    let mut document = NonEmptyMap::default();
    document.put("services", escaped(Json::Object(written)));
    document.put("networks", Json::Object(shared.networks));
    document.put("volumes", escaped(shared.volumes.into()));
    document.put("configs", escaped(shared.configs.into()));
    let secrets = shared.secrets.iter().map(|secret| (secret.clone(), json!({ "external": true })));
    let file_of = |secret: &str| secret.replace(['/', '\0', '$'], "_");
    let defined = shared
        .password_files
        .keys()
        .map(|secret| (secret.clone(), json!({ "file": file_of(secret), "name": secret })));
    document.put("secrets", Json::Object(secrets.chain(defined).collect()));
    let files =
        shared.password_files.into_iter().map(|(secret, content)| (file_of(&secret), content)).collect();
    let commands = shared.secrets.iter().map(|secret| format!("skein secret set {secret} FILE"));
    shared
        .notes
        .extend(commands.map(|command| format!("Swarm does not expose secret values; run {command}")));
    SwarmStack { name: name.to_owned(), document: document.into(), files, notes: shared.notes }
}

fn service(
    stack: &str,
    key: &str,
    object: &Json,
    configs: &SwarmConfigs<'_>,
    all_labels: &[&BTreeMap<String, String>],
    shared: &mut SharedSections,
) -> Json {
    let spec = &object["Spec"];
    let mut labels = labels(&spec["Labels"]);
    let mut translation = foreign_labels::translate(text(&spec["Name"]), &mut labels, all_labels);
    for (secret, content) in std::mem::take(&mut translation.secrets) {
        match content {
            Some(content) => drop(shared.password_files.insert(secret, content)),
            None => drop(shared.secrets.insert(secret)),
        }
    }
    translation.notes.extend(losses::of_service(object, translation.is_job()));
    translation.extension.extend(deploy::job(&spec["Mode"]).map(|job| ("job".to_owned(), job)));
    shared.notes.extend(translation.notes.iter().map(|note| format!("{key}: {note}")));
    let mut service = container::keys(stack, spec, configs, shared);
    service.put("ports", deploy::ports(object));
    service.put("deploy", deploy::keys(spec, labels, &translation));
    service.put("x-skein", Json::Object(translation.extension));
    service.into()
}

/// Returns the labels that a user wrote.
fn labels(labels: &Json) -> BTreeMap<String, String> {
    let entries = labels.as_object().into_iter().flatten();
    let own = entries.filter(|(name, _)| !name.starts_with("com.docker.stack."));
    own.map(|(name, value)| (name.clone(), text(value).to_owned())).collect()
}

/// Returns the name that an object of a stack has in the Compose file.
fn short<'a>(stack: &str, name: &'a str) -> &'a str {
    name.strip_prefix(stack)
        .and_then(|rest| rest.strip_prefix('_'))
        .filter(|key| !key.is_empty())
        .unwrap_or(name)
}

/// Declares a config, with its content if it is known. Returns the name for services.
fn config(stack: &str, name: &str, configs: &SwarmConfigs<'_>, shared: &mut SharedSections) -> String {
    let known = configs.get(name);
    let content = known.and_then(|spec| String::from_utf8(STANDARD.decode(text(&spec["Data"])).ok()?).ok());
    let Some(content) = content else {
        shared.notes.push(format!(
            "config {name} is missing from the input or is not text; run skein config create {name} FILE"
        ));
        let key = shared.key("configs", name, name);
        shared.configs.put(&key, external(&key, name));
        return key;
    };
    let key = shared.key("configs", short(stack, name), name);
    let mut declared = NonEmptyMap::default();
    declared.put("content", Json::from(content));
    let driver = known.map(|spec| spec["Templating"]["Name"].clone()).unwrap_or_default();
    declared.put("template_driver", driver);
    if known.is_some_and(|spec| !labels(&spec["Labels"]).is_empty()) {
        shared.notes.push(format!("the labels of config {name} are not imported"));
    }
    shared.configs.put(&key, declared.into());
    key
}

/// Doubles dollar signs in all values.
fn escaped(value: Json) -> Json {
    match value {
        Json::String(text) => Json::String(text.replace('$', "$$")),
        Json::Array(items) => items.into_iter().map(escaped).collect(),
        Json::Object(entries) => entries.into_iter().map(|(key, value)| (key, escaped(value))).collect(),
        other => other,
    }
}

#[cfg(test)]
mod tests;

//! Prints a stack as Skein parsed it, for `skein stack config`.
//!
//! Invariant: both Skein and `docker stack deploy` parse the output back to the same stack. Every value therefore has
//! the type that its key requires, regardless of how it was written: `replicas` is a number, and an environment
//! variable is a string. Dollar signs are doubled, because they would otherwise start a variable.

use std::collections::BTreeMap;

use serde_json::{Map, Number, Value as Json};

use crate::{
    StackService,
    keys::{self, ContainerField, KeySupport},
    yaml::{Scalar, YamlNode, YamlValue, scalar::ScalarValue},
};

/// The type that a key requires.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SchemaType {
    Text,
    Number,
    Flag,
    /// Permissions, which are written in octal digits.
    Mode,
    /// The value keeps its type, because the types in extensions are not known.
    AsWritten,
}

/// Adds a key to a document, unless its value is null or empty.
pub fn put_unless_empty(map: &mut Map<String, Json>, key: &str, value: Json) {
    let is_empty = match &value {
        Json::Null => true,
        Json::String(text) => text.is_empty(),
        Json::Array(items) => items.is_empty(),
        Json::Object(entries) => entries.is_empty(),
        Json::Bool(_) | Json::Number(_) => false,
    };
    if !is_empty {
        map.insert(key.to_owned(), value);
    }
}

/// Returns the whole file. The variables of each service are those that its containers receive.
pub fn document(root: &YamlNode, services: &[StackService]) -> Json {
    let mut document = value(root, &mut Vec::new());
    let known: BTreeMap<&str, &StackService> =
        services.iter().map(|service| (service.key.as_str(), service)).collect();
    let written = document.get_mut("services").and_then(Json::as_object_mut);
    for (key, service) in written.into_iter().flatten() {
        // The precedence of variables from several files is already resolved, because one file cannot express it.
        if let (Some(known), Some(service)) = (known.get(key.as_str()), service.as_object_mut())
            && (service.remove("env_file").is_some() || service.contains_key("environment"))
        {
            service.insert("environment".to_owned(), variables(known));
        }
    }
    document
}

fn variables(service: &StackService) -> Json {
    let container = &service.spec.container;
    let values = container.environment.iter().map(|(name, value)| (name.clone(), text(value)));
    let removed = container.removed_environment.iter().map(|name| (name.clone(), Json::Null));
    Json::Object(values.chain(removed).collect())
}

fn value<'a>(node: &'a YamlNode, path: &mut Vec<&'a str>) -> Json {
    match &node.value {
        YamlValue::Scalar(scalar) => of_scalar(scalar, kind(path)),
        YamlValue::List(items) => {
            path.push("[]");
            let items = items.iter().map(|item| value(item, path)).collect();
            path.pop();
            Json::Array(items)
        }
        YamlValue::Map(entries) => {
            let mut map = Map::new();
            for entry in entries {
                path.push(&entry.key);
                map.insert(entry.key.clone(), value(&entry.value, path));
                path.pop();
            }
            Json::Object(map)
        }
    }
}

/// Returns the type of a key according to the schema of `docker stack deploy`.
fn kind(path: &[&str]) -> SchemaType {
    match path {
        [section, ..] if section.starts_with("x-") => SchemaType::AsWritten,
        ["services", _, key, ..] if key.starts_with("x-") => SchemaType::AsWritten,
        ["services", _, service @ ..] => of_service(service),
        ["networks" | "volumes" | "configs" | "secrets", _, "external" | "internal" | "attachable"] => {
            SchemaType::Flag
        }
        ["networks", _, "enable_ipv4" | "enable_ipv6"] => SchemaType::Flag,
        _ => SchemaType::Text,
    }
}

fn of_service(path: &[&str]) -> SchemaType {
    match path {
        [key] if let Some(KeySupport::Sets(_, field)) = keys::support(keys::SERVICE, key) => match field {
            ContainerField::Flag(_) => SchemaType::Flag,
            ContainerField::Integer(_) => SchemaType::Number,
            _ => SchemaType::Text,
        },
        ["attach" | "privileged"]
        | ["healthcheck", "disable"]
        | ["develop", "watch", "[]", "initial_sync"]
        | ["build", "no_cache" | "pull" | "privileged"]
        | ["pre_start" | "post_start" | "pre_stop", "[]", "per_replica" | "privileged"]
        | ["volumes", "[]", "read_only"]
        | ["volumes", "[]", "volume", "nocopy"]
        | ["volumes", "[]", "bind", "create_host_path"]
        | ["depends_on", _, "required" | "restart"]
        | ["env_file", "[]", "required"] => SchemaType::Flag,
        ["configs" | "secrets", "[]", "mode"] | ["volumes", "[]", "tmpfs", "mode"] => SchemaType::Mode,
        ["pids_limit" | "cpus" | "scale" | "cpu_shares" | "cpu_quota" | "cpu_period" | "mem_swappiness"]
        | ["healthcheck", "retries"]
        | ["ports", "[]", "target" | "published"]
        | ["ulimits", _]
        | ["ulimits", _, "soft" | "hard"]
        | ["volumes", "[]", "tmpfs", "size"]
        | ["deploy", "replicas"]
        | ["deploy", "update_config" | "rollback_config", "parallelism" | "max_failure_ratio"]
        | ["deploy", "restart_policy", "max_attempts"]
        | ["deploy", "placement", "max_replicas_per_node"]
        | ["deploy", "resources", "limits", "pids"]
        | [
            "deploy",
            "resources",
            "reservations",
            "generic_resources",
            "[]",
            "discrete_resource_spec",
            "value",
        ] => SchemaType::Number,
        _ => SchemaType::Text,
    }
}

fn of_scalar(scalar: &Scalar, kind: SchemaType) -> Json {
    if scalar.is_null() {
        return Json::Null;
    }
    let typed = match kind {
        SchemaType::Text => None,
        SchemaType::Flag => scalar.flag().map(Json::Bool),
        SchemaType::Number => number(scalar).map(Json::Number),
        SchemaType::Mode => scalar.mode().map(|mode| Json::Number(mode.into())),
        SchemaType::AsWritten => match scalar.meaning() {
            ScalarValue::Bool(flag) => Some(Json::Bool(flag)),
            ScalarValue::Text => None,
            _ => number(scalar).map(Json::Number),
        },
    };
    typed.unwrap_or_else(|| text(&scalar.as_docker_prints()))
}

/// Parses a number even if it is quoted, because variables are always strings.
fn number(scalar: &Scalar) -> Option<Number> {
    match scalar.meaning() {
        ScalarValue::Integer(value) => Number::from_i128(value),
        ScalarValue::Float(value) => Number::from_f64(value),
        _ => {
            let whole = scalar.text.parse::<i64>().ok().map(Number::from);
            whole.or_else(|| scalar.text.parse().ok().and_then(Number::from_f64))
        }
    }
}

pub(crate) fn text(text: &str) -> Json {
    Json::String(text.replace('$', "$$"))
}

//! Converts the keys of a service that describe its replicas: `deploy` and `ports`.

use std::collections::BTreeMap;

use serde_json::{Value as Json, json};
use skein_compose::stack::foreign_labels::LabelTranslation;

use super::json::{NonEmptyMap, duration, duration_or_zero, items, number, size, text};

pub(super) fn keys(spec: &Json, labels: BTreeMap<String, String>, translation: &LabelTranslation) -> Json {
    let template = &spec["TaskTemplate"];
    let mut keys = NonEmptyMap::default();
    let is_job = translation.is_job();
    let (mode, replicas) = match mode(&spec["Mode"]) {
        ("replicated", _) if is_job => ("replicated-job", Json::Null),
        ("global", _) if is_job => ("global-job", Json::Null),
        other => other,
    };
    keys.put_unless("mode", "replicated", Json::from(mode));
    keys.put("replicas", replicas);
    keys.put_unless("endpoint_mode", "vip", spec["EndpointSpec"]["Mode"].clone());
    keys.put("labels", json!(labels));
    keys.put("resources", resources(&template["Resources"]));
    if !is_job {
        keys.put("restart_policy", restart_policy(&template["RestartPolicy"]));
    }
    keys.put("placement", placement(&template["Placement"]));
    keys.put("update_config", update(&spec["UpdateConfig"]));
    keys.put("rollback_config", update(&spec["RollbackConfig"]));
    keys.into()
}

fn mode(mode: &Json) -> (&'static str, Json) {
    if mode["Global"].is_object() {
        ("global", Json::Null)
    } else if mode["GlobalJob"].is_object() {
        ("global-job", Json::Null)
    } else if mode["ReplicatedJob"].is_object() {
        let job = &mode["ReplicatedJob"];
        ("replicated-job", job.get("TotalCompletions").unwrap_or(&job["MaxConcurrent"]).clone())
    } else {
        ("replicated", mode["Replicated"]["Replicas"].clone())
    }
}

/// Returns `x-skein.job`. By default, Swarm runs one instance at a time and Skein runs all of them.
pub(super) fn job(mode: &Json) -> Option<Json> {
    let job = &mode["ReplicatedJob"];
    let parallelism = job["MaxConcurrent"].as_u64().unwrap_or(1);
    (parallelism < job["TotalCompletions"].as_u64()?).then(|| json!({ "parallelism": parallelism }))
}

fn resources(resources: &Json) -> Json {
    let mut keys = NonEmptyMap::default();
    for (key, from) in [("limits", "Limits"), ("reservations", "Reservations")] {
        let (given, mut part) = (&resources[from], NonEmptyMap::default());
        part.put("cpus", cpus(&given["NanoCPUs"]));
        part.put("memory", size(&given["MemoryBytes"]));
        part.put("pids", number(&given["Pids"]));
        let devices = items(&given["GenericResources"]).iter().map(|one| &one["DiscreteResourceSpec"]);
        let devices = devices.filter(|one| one.is_object());
        let devices = devices
            .map(|one| json!({ "discrete_resource_spec": { "kind": one["Kind"], "value": one["Value"] } }));
        part.put("generic_resources", devices.collect());
        keys.put(key, part.into());
    }
    keys.into()
}

/// `500000000` is `"0.5"`.
fn cpus(billionths: &Json) -> Json {
    let Some(given) = billionths.as_u64().filter(|given| *given > 0) else { return Json::Null };
    let (whole, part) = (given / 1_000_000_000, given % 1_000_000_000);
    let text = format!("{whole}.{part:09}");
    Json::from(text.trim_end_matches('0').trim_end_matches('.'))
}

fn restart_policy(policy: &Json) -> Json {
    let mut keys = NonEmptyMap::default();
    keys.put_unless("condition", "any", policy["Condition"].clone());
    keys.put_unless("delay", "5s", duration_or_zero(&policy["Delay"]));
    keys.put("max_attempts", number(&policy["MaxAttempts"]));
    keys.put("window", duration(&policy["Window"]));
    keys.into()
}

fn placement(placement: &Json) -> Json {
    let mut keys = NonEmptyMap::default();
    keys.put("constraints", placement["Constraints"].clone());
    let spreads = items(&placement["Preferences"]).iter();
    let spreads = spreads.map(|one| json!({ "spread": one["Spread"]["SpreadDescriptor"] }));
    keys.put("preferences", spreads.collect());
    keys.put("max_replicas_per_node", number(&placement["MaxReplicas"]));
    keys.into()
}

fn update(update: &Json) -> Json {
    let mut keys = NonEmptyMap::default();
    // 0 means all at once; 1 is what Docker uses if the key is missing.
    let parallelism = &update["Parallelism"];
    keys.put("parallelism", if *parallelism == 1 { Json::Null } else { parallelism.clone() });
    keys.put("delay", duration(&update["Delay"]));
    keys.put_unless("failure_action", "pause", update["FailureAction"].clone());
    keys.put_unless("monitor", "5s", duration(&update["Monitor"]));
    keys.put("max_failure_ratio", number(&update["MaxFailureRatio"]));
    keys.put_unless("order", "stop-first", update["Order"].clone());
    keys.into()
}

pub(super) fn ports(object: &Json) -> Json {
    // Only the endpoint has the ports that the Swarm chose.
    let chosen = items(&object["Endpoint"]["Ports"]);
    let ports = if chosen.is_empty() { items(&object["Spec"]["EndpointSpec"]["Ports"]) } else { chosen };
    ports.iter().map(port).collect()
}

fn port(port: &Json) -> Json {
    let (target, published) = (&port["TargetPort"], &port["PublishedPort"]);
    let protocol = Some(text(&port["Protocol"])).filter(|protocol| !protocol.is_empty()).unwrap_or("tcp");
    if text(&port["PublishMode"]) == "host" {
        let mut keys = NonEmptyMap::default();
        keys.put("target", target.clone());
        keys.put("published", number(published));
        keys.put_unless("protocol", "tcp", Json::from(protocol));
        keys.put("mode", json!("host"));
        return keys.into();
    }
    let protocol = if protocol == "tcp" { String::new() } else { format!("/{protocol}") };
    match published.as_u64() {
        Some(published) if published > 0 => Json::from(format!("{published}:{target}{protocol}")),
        _ => Json::from(format!("{target}{protocol}")),
    }
}

//! Handles service labels that other tools read through the Swarm API, which Skein does not provide. It warns about
//! them, points to the equivalent Skein setting, and translates them to that setting.
//!
//! Invariant: there is no warning for a service that already has the equivalent setting. Container labels are not
//! checked, because tools that read them from a node's container engine still find them.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Value as Json, json};
use skein_common::service::ServiceSpec;

use super::{StackService, diagnostic::DiagnosticReport};

type Labels = BTreeMap<String, String>;

/// A tool, the labels that it reads, and what to use instead.
struct ForeignTool {
    name: &'static str,
    is_its: fn(&str) -> bool,
    has_key: fn(&ServiceSpec) -> bool,
    read: fn(&Labels) -> LabelIntent,
}

/// The behavior that a tool's labels configure.
enum LabelIntent {
    Routes(LabelRoutes),
    Schedule { cron: String, skips_running: bool },
}

/// Labels of other tools, translated to Skein keys.
#[derive(Debug, Default, PartialEq)]
pub struct LabelTranslation {
    /// Keys of `x-skein`.
    pub extension: Map<String, Json>,
    /// What cannot be derived from the labels and must be added by the user.
    pub notes: Vec<String>,
}

const TOOLS: [ForeignTool; 3] = [
    ForeignTool {
        name: "Traefik",
        is_its: |label| label.starts_with("traefik."),
        has_key: |spec| !spec.routes.is_empty(),
        read: |labels| LabelIntent::Routes(of_traefik(labels)),
    },
    ForeignTool {
        name: "Caddy",
        is_its: |label| label == "caddy" || label.starts_with("caddy.") || label.starts_with("caddy_"),
        has_key: |spec| !spec.routes.is_empty(),
        read: |labels| LabelIntent::Routes(of_caddy(labels)),
    },
    ForeignTool {
        name: "swarm-cronjob",
        is_its: |label| label.starts_with("swarm.cronjob."),
        has_key: |spec| spec.schedule.is_some(),
        read: of_cronjob,
    },
];

/// Warns about labels that their tool cannot read from Skein.
pub fn check(services: &[StackService], report: &mut DiagnosticReport) {
    for service in services {
        let Some(labels) = service.origins.find("spec.labels") else { continue };
        for warning in warnings(&service.spec) {
            report.warn(labels.at, &labels.path, warning);
        }
    }
}

/// Returns the warnings for one service, at most one for each tool.
fn warnings(spec: &ServiceSpec) -> impl Iterator<Item = String> {
    let has_some = |tool: &&ForeignTool| spec.labels.keys().any(|label| (tool.is_its)(label));
    let is_off = spec.labels.get("traefik.enable").is_some_and(|value| value == "false");
    let missed = TOOLS.iter().filter(has_some).filter(|tool| !(tool.has_key)(spec));
    let missed = missed.filter(move |tool| !(is_off && tool.name == "Traefik"));
    missed.map(|tool| {
        let (name, instead) = (tool.name, (tool.read)(&spec.labels).describe_replacement());
        format!("{name} cannot read these labels, because Skein does not provide the Swarm API: use {instead} instead")
    })
}

/// Removes the labels that have equivalent Skein keys from `labels`. Labels that lack the necessary information are
/// kept, with a note.
pub fn translate(labels: &mut Labels) -> LabelTranslation {
    let mut done = LabelTranslation::default();
    for tool in &TOOLS {
        if !labels.keys().any(|label| (tool.is_its)(label)) {
            continue;
        }
        let meaning = (tool.read)(labels);
        let is_off =
            tool.name == "Traefik" && labels.get("traefik.enable").is_some_and(|value| value == "false");
        if is_off || meaning.put_into(&mut done) {
            labels.retain(|label, _| !(tool.is_its)(label));
        } else {
            done.notes.push(format!(
                "Skein does not read {} labels: use {}",
                tool.name,
                meaning.describe_replacement()
            ));
        }
    }
    done
}

impl LabelTranslation {
    /// Whether the labels turned the service into a job.
    pub fn is_job(&self) -> bool {
        self.extension.contains_key("schedule")
    }
}

impl LabelIntent {
    /// Describes the equivalent Skein keys in one line.
    fn describe_replacement(&self) -> String {
        match self {
            Self::Routes(found) => routes(found),
            Self::Schedule { cron, .. } => {
                format!(
                    "deploy: {{ mode: replicated-job, replicas: 1 }} and x-skein: {{ schedule: \"{cron}\" }}"
                )
            }
        }
    }

    /// Adds the equivalent Skein keys, unless required information is missing.
    fn put_into(&self, done: &mut LabelTranslation) -> bool {
        match self {
            Self::Routes(found) => {
                let port = found.port.as_deref().and_then(|port| port.parse::<u16>().ok());
                let Some(port) = port.filter(|_| !found.hosts.is_empty()) else { return false };
                let route = |host: &String| match &found.path {
                    Some(path) => json!({ "host": host, "path": path, "port": port }),
                    None => json!({ "host": host, "port": port }),
                };
                done.extension.insert("routes".to_owned(), found.hosts.iter().map(route).collect());
                if found.has_tls {
                    let hosts: Vec<&str> = found.hosts.iter().map(String::as_str).collect();
                    let hosts = hosts.join(", ");
                    done.notes.push(format!(
                        "{hosts} used TLS: add tls: CONFIG to each route, \
                         where CONFIG holds the certificate"
                    ));
                }
            }
            Self::Schedule { cron, skips_running } => {
                let schedule = if *skips_running {
                    json!({ "cron": cron, "concurrency": "forbid" })
                } else {
                    json!(cron)
                };
                done.extension.insert("schedule".to_owned(), schedule);
            }
        }
        true
    }
}

/// The requests that the labels route to a service, as far as they can be interpreted unambiguously.
#[derive(Debug, Default, PartialEq, Eq)]
struct LabelRoutes {
    hosts: BTreeSet<String>,
    path: Option<String>,
    port: Option<String>,
    has_tls: bool,
}

fn routes(found: &LabelRoutes) -> String {
    let port = found.port.as_deref().unwrap_or("PORT");
    let path = found.path.as_ref().map(|path| format!(", path: {path}")).unwrap_or_default();
    let tls = if found.has_tls { ", tls: CONFIG" } else { "" };
    let route = |host: &str| format!("{{ host: {host}{path}, port: {port}{tls} }}");
    let mut routes: Vec<String> = found.hosts.iter().map(|host| route(host)).collect();
    if routes.is_empty() {
        routes.push(route("HOST"));
    }
    format!("x-skein: {{ routes: [{}] }}", routes.join(", "))
}

fn of_traefik(labels: &Labels) -> LabelRoutes {
    let mut found = LabelRoutes::default();
    for (label, value) in labels {
        if label.starts_with("traefik.http.routers.") && label.ends_with(".rule") {
            found.hosts.extend(arguments(value, "Host("));
            found.path = found.path.or_else(|| arguments(value, "PathPrefix(").into_iter().next());
        } else if label.ends_with(".loadbalancer.server.port") {
            found.port = Some(value.clone());
        } else if label.starts_with("traefik.http.routers.") && label.contains(".tls") {
            found.has_tls = true;
        }
    }
    found
}

/// `` Host(`a`, `b`) `` → a, b.
fn arguments(rule: &str, function: &str) -> Vec<String> {
    let calls = rule.split(function).skip(1).filter_map(|rest| rest.split(')').next());
    calls.flat_map(|inside| inside.split(['`', '"']).skip(1).step_by(2)).map(str::to_owned).collect()
}

/// Reads `caddy: shop.example` and `caddy.reverse_proxy: "{{upstreams 8080}}"`. Caddy serves https by default.
fn of_caddy(labels: &Labels) -> LabelRoutes {
    let hosts = labels.get("caddy").into_iter().flat_map(|hosts| hosts.split([',', ' ']));
    let upstream = labels.get("caddy.reverse_proxy").and_then(|value| value.split("upstreams").nth(1));
    let port = upstream.map(|rest| rest.trim_matches([' ', '}']).to_owned());
    LabelRoutes {
        hosts: hosts.filter(|host| !host.is_empty()).map(str::to_owned).collect(),
        path: None,
        port: port.filter(|port| port.parse::<u16>().is_ok()),
        has_tls: true,
    }
}

fn of_cronjob(labels: &Labels) -> LabelIntent {
    LabelIntent::Schedule {
        cron: labels.get("swarm.cronjob.schedule").map_or("30 2 * * *", String::as_str).to_owned(),
        skips_running: labels.get("swarm.cronjob.skip-running").is_some_and(|value| value == "true"),
    }
}

#[cfg(test)]
mod tests {
    use skein_common::service::{ContainerSpec, Schedule};

    use super::*;

    fn spec(labels: &[(&str, &str)]) -> ServiceSpec {
        let labels = labels.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        ServiceSpec { labels, ..ServiceSpec::new("web", ContainerSpec::new("nginx")) }
    }

    #[test]
    fn warning_suggests_the_equivalent_setting() {
        for (labels, instead) in [
            (
                &[
                    ("traefik.http.routers.a.rule", "Host(`a.example`, `b.example`) && PathPrefix(`/api`)"),
                    ("traefik.http.services.a.loadbalancer.server.port", "8080"),
                ][..],
                "x-skein: { routes: [{ host: a.example, path: /api, port: 8080 }, { host: b.example, path: /api, port: 8080 }] }",
            ),
            (
                &[
                    ("traefik.http.routers.a.rule", "Host(`a.example`)"),
                    ("traefik.http.routers.a.tls.certresolver", "le"),
                ],
                "x-skein: { routes: [{ host: a.example, port: PORT, tls: CONFIG }] }",
            ),
            (
                &[("traefik.http.routers.a.rule", "HostRegexp(`.+`)")],
                "x-skein: { routes: [{ host: HOST, port: PORT }] }",
            ),
            (
                &[("caddy", "a.example"), ("caddy.reverse_proxy", "{{upstreams 80}}")],
                "x-skein: { routes: [{ host: a.example, port: 80, tls: CONFIG }] }",
            ),
            (&[("caddy_0", "a.example")], "x-skein: { routes: [{ host: HOST, port: PORT, tls: CONFIG }] }"),
            (
                &[("swarm.cronjob.enable", "true"), ("swarm.cronjob.schedule", "0 * * * *")],
                "deploy: { mode: replicated-job, replicas: 1 } and x-skein: { schedule: \"0 * * * *\" }",
            ),
        ] {
            let found: Vec<String> = warnings(&spec(labels)).collect();
            let [found] = found.as_slice() else { panic!("{labels:?}: {found:?}") };
            assert!(found.ends_with(&format!("use {instead} instead")), "{found}");
        }
    }

    #[test]
    fn labels_with_enough_information_are_translated() {
        let host = ("traefik.http.routers.a.rule", "Host(`a.example`)");
        let port = ("traefik.http.services.a.loadbalancer.server.port", "80");
        let tls = ("traefik.http.routers.a.tls", "true");
        let team = ("team", "web");
        for (given, left, extension, note) in [
            (&[host, port, team][..], 1, json!({ "routes": [{ "host": "a.example", "port": 80 }] }), ""),
            (
                &[host, port, tls],
                0,
                json!({ "routes": [{ "host": "a.example", "port": 80 }] }),
                "a.example used TLS",
            ),
            (&[host, team], 2, json!({}), "does not read Traefik labels: use x-skein"),
            (&[host, ("traefik.enable", "false")], 0, json!({}), ""),
            (&[("swarm.cronjob.schedule", "@daily")], 0, json!({ "schedule": "@daily" }), ""),
            (
                &[("swarm.cronjob.schedule", "@daily"), ("swarm.cronjob.skip-running", "true")],
                0,
                json!({ "schedule": { "cron": "@daily", "concurrency": "forbid" } }),
                "",
            ),
        ] {
            let mut labels = spec(given).labels;
            let done = translate(&mut labels);
            assert_eq!((labels.len(), Json::Object(done.extension)), (left, extension), "{given:?}");
            let notes = done.notes.join("\n");
            assert!(notes.contains(note) && notes.is_empty() == note.is_empty(), "{given:?}: {notes}");
        }
    }

    #[test]
    fn no_warning_for_irrelevant_labels_or_existing_settings() {
        for labels in [&[][..], &[("traefik.enable", "false")], &[("caddyshack", "1")], &[("team", "web")]] {
            assert_eq!(warnings(&spec(labels)).count(), 0, "{labels:?}");
        }
        let mut job = spec(&[("swarm.cronjob.enable", "true")]);
        job.schedule = Some(Schedule::new("@daily"));
        assert_eq!(warnings(&job).count(), 0, "the file says it both ways");
    }
}

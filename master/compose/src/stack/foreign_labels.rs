//! Handles service labels that other tools read through the Swarm API, which Skein does not provide. It warns about
//! them, points to the equivalent Skein setting, and translates them to that setting.
//!
//! Invariant: there is no warning for a service that already has the equivalent setting.

mod caddy;
mod proxies;
mod traefik;
mod traefik_rule;

use std::collections::BTreeMap;

use serde_json::{Map, Value as Json, json};
use skein_common::service::ServiceSpec;

use self::proxies::{LabelRoutes, is_true};
use crate::{StackService, diagnostic::DiagnosticReport};

type Labels = BTreeMap<String, String>;

/// A tool, the labels that it reads, and what to use instead.
struct ForeignTool {
    name: &'static str,
    is_its: fn(&str) -> bool,
    has_key: fn(&ServiceSpec) -> bool,
    /// Takes the service's name and labels, and the labels of all services.
    read: fn(&str, &Labels, &[&Labels]) -> LabelIntent,
}

/// The behavior that a tool's labels configure.
enum LabelIntent {
    Routes(LabelRoutes),
    Schedule { cron: Option<String>, skips_running: bool, is_suspended: bool },
}

/// Labels of other tools, translated to Skein keys.
#[derive(Debug, Default, PartialEq)]
pub struct LabelTranslation {
    /// Keys of `x-skein`.
    pub extension: Map<String, Json>,
    /// The htpasswd files that the routes refer to; `None` = the user must supply the content.
    pub secrets: BTreeMap<String, Option<String>>,
    /// What cannot be derived from the labels and must be added by the user.
    pub notes: Vec<String>,
}

const TOOLS: [ForeignTool; 3] = [
    ForeignTool {
        name: "Traefik",
        is_its: |label| label.starts_with("traefik."),
        has_key: |spec| !spec.routes.is_empty(),
        read: |service, labels, all| LabelIntent::Routes(traefik::read(service, labels, all)),
    },
    ForeignTool {
        name: "Caddy",
        is_its: |label| label == "caddy" || label.starts_with("caddy.") || label.starts_with("caddy_"),
        has_key: |spec| !spec.routes.is_empty(),
        read: |service, labels, _| LabelIntent::Routes(caddy::read(service, labels)),
    },
    ForeignTool {
        name: "swarm-cronjob",
        is_its: |label| label.starts_with("swarm.cronjob."),
        has_key: |spec| spec.schedule.is_some(),
        read: |_, labels, _| of_cronjob(labels),
    },
];

/// Files for Swarm have the labels on the service, and files for `docker compose` on the container.
struct LabelPlace {
    field: &'static str,
    labels: fn(&ServiceSpec) -> &Labels,
    problem: &'static str,
}

const SERVICE_LABELS: LabelPlace = LabelPlace {
    field: "spec.labels",
    labels: |spec| &spec.labels,
    problem: "cannot read these labels, because Skein does not provide the Swarm API",
};
const CONTAINER_LABELS: LabelPlace = LabelPlace {
    field: "spec.container.labels",
    labels: |spec| &spec.container.labels,
    problem: "cannot read these labels from containers on other nodes",
};

/// Warns about labels that their tool cannot read from Skein.
pub fn check(services: &[StackService], report: &mut DiagnosticReport) {
    /// A suggestion can repeat the labels for each route.
    const MAX_BYTES: usize = 64 << 10;
    let size = |labels: &Labels| labels.iter().map(|(key, value)| key.len() + value.len()).sum::<usize>();
    for place in [SERVICE_LABELS, CONTAINER_LABELS] {
        let services = services.iter().filter(|service| size((place.labels)(&service.spec)) <= MAX_BYTES);
        let all: Vec<_> = services.clone().map(|service| (place.labels)(&service.spec)).collect();
        // The masters place a project's containers where their proxy finds them, or else warn.
        for service in
            services.filter(|one| place.field == SERVICE_LABELS.field || !one.spec.awaits_discovery())
        {
            let Some(labels) = service.origins.find(place.field) else { continue };
            for warning in warnings(&service.key, &service.spec, &place, &all) {
                report.warn(labels.at, &labels.path, warning);
            }
        }
    }
}

/// Returns the warnings for one service, at most one for each tool.
fn warnings(
    service: &str,
    spec: &ServiceSpec,
    place: &LabelPlace,
    all: &[&Labels],
) -> impl Iterator<Item = String> {
    let (labels, problem) = ((place.labels)(spec), place.problem);
    let has_some = move |tool: &&ForeignTool| labels.keys().any(|label| (tool.is_its)(label));
    let is_off = labels.get("traefik.enable").is_some_and(|value| value == "false");
    let missed = TOOLS.iter().filter(has_some).filter(|tool| !(tool.has_key)(spec));
    let missed = missed.filter(move |tool| !(is_off && tool.name == "Traefik"));
    missed.map(move |tool| {
        let intent = (tool.read)(service, labels, all);
        let (name, caution, instead) = (tool.name, intent.caution(), intent.describe_replacement());
        let hint = format!("{name} {problem}: {caution}use {instead} instead");
        [vec![hint], intent.remarks()].concat().join("; ")
    })
}

/// Removes the labels that have equivalent Skein keys from `labels`. Labels that lack the necessary information are
/// kept, with a note. `all` holds the labels of all services.
pub fn translate(service: &str, labels: &mut Labels, all: &[&Labels]) -> LabelTranslation {
    let mut done = LabelTranslation::default();
    for tool in &TOOLS {
        if !labels.keys().any(|label| (tool.is_its)(label)) {
            continue;
        }
        let meaning = (tool.read)(service, labels, all);
        let is_off =
            tool.name == "Traefik" && labels.get("traefik.enable").is_some_and(|value| value == "false");
        if is_off || meaning.put_into(&mut done) {
            labels.retain(|label, _| !(tool.is_its)(label) || !(is_off || meaning.covers(label)));
            let left = labels.keys().filter(|label| (tool.is_its)(label));
            if let (LabelIntent::Routes(found), false) = (&meaning, is_off) {
                let elsewhere = found.ignored.iter().filter(|label| !labels.contains_key(*label));
                done.notes.extend(
                    elsewhere.map(|label| format!("the label {label} of another service is not translated")),
                );
            }
            done.notes.extend(left.map(|label| format!("the label {label} is kept, but has no effect")));
        } else {
            done.notes.push(format!(
                "Skein does not read {} labels: {}use {}",
                tool.name,
                meaning.caution(),
                meaning.describe_replacement()
            ));
            done.notes.extend(meaning.remarks());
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
    /// Returns what to check before using the replacement, as the start of a sentence.
    fn caution(&self) -> String {
        match self {
            Self::Routes(found) if !found.restrictions.is_empty() => format!(
                "the service has no route, because routes cannot enforce {}; if it may be public without that, ",
                Vec::from_iter(found.restrictions.iter().cloned()).join(", ")
            ),
            _ => String::new(),
        }
    }

    /// Describes the equivalent Skein keys in one line.
    fn describe_replacement(&self) -> String {
        match self {
            Self::Routes(found) => found.describe(),
            Self::Schedule { cron, .. } => {
                let cron = cron.as_deref().unwrap_or("30 2 * * *");
                format!(
                    "deploy: {{ mode: replicated-job, replicas: 1 }} and x-skein: {{ schedule: \"{cron}\" }}"
                )
            }
        }
    }

    fn remarks(&self) -> Vec<String> {
        if let Self::Routes(found) = self { found.remarks() } else { Vec::new() }
    }

    /// Whether the Skein keys fully replace this label of the tool.
    fn covers(&self, label: &str) -> bool {
        match self {
            Self::Routes(found) => !found.ignored.contains(label),
            Self::Schedule { .. } => {
                matches!(label.strip_prefix("swarm.cronjob."), Some("enable" | "schedule" | "skip-running"))
            }
        }
    }

    /// Adds the equivalent Skein keys, unless information is missing or they would open up access.
    fn put_into(&self, done: &mut LabelTranslation) -> bool {
        match self {
            Self::Routes(found) if found.needs_no_route() => done.notes.extend(found.notes.clone()),
            Self::Routes(found) => {
                let Some(routes) = found.to_json() else { return false };
                done.extension.insert("routes".to_owned(), routes);
                done.notes.extend(found.notes.clone());
                done.secrets.extend(found.secrets.clone());
            }
            Self::Schedule { cron: None, .. } => return false,
            Self::Schedule { cron: Some(cron), skips_running, is_suspended } => {
                let mut schedule =
                    if *skips_running || *is_suspended { json!({ "cron": cron }) } else { json!(cron) };
                if *skips_running {
                    schedule["concurrency"] = json!("forbid");
                }
                if *is_suspended {
                    schedule["suspend"] = json!(true);
                }
                done.extension.insert("schedule".to_owned(), schedule);
            }
        }
        true
    }
}

fn of_cronjob(labels: &Labels) -> LabelIntent {
    let get = |key| labels.get(&format!("swarm.cronjob.{key}")).map(String::as_str);
    LabelIntent::Schedule {
        cron: get("schedule").map(str::to_owned),
        skips_running: get("skip-running").is_some_and(is_true),
        is_suspended: !get("enable").is_none_or(is_true),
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
                "x-skein: { routes: [{ host: a.example, port: PORT, tls: auto }] }",
            ),
            (
                &[("traefik.http.routers.a.rule", "HostRegexp(`.+`)")],
                "x-skein: { routes: [{ host: HOST, port: PORT }] }",
            ),
            (
                &[("caddy", "a.example"), ("caddy.reverse_proxy", "{{upstreams 80}}")],
                "x-skein: { routes: [{ host: a.example, port: 80, tls: auto }] }",
            ),
            (
                &[("caddy_0", "a.example")],
                "x-skein: { routes: [{ host: a.example, port: PORT, tls: auto }] }",
            ),
            (
                &[("swarm.cronjob.enable", "true"), ("swarm.cronjob.schedule", "0 * * * *")],
                "deploy: { mode: replicated-job, replicas: 1 } and x-skein: { schedule: \"0 * * * *\" }",
            ),
        ] {
            let found: Vec<String> = warnings("web", &spec(labels), &SERVICE_LABELS, &[]).collect();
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
                json!({ "routes": [{ "host": "a.example", "port": 80, "tls": "auto" }] }),
                "a.example used TLS",
            ),
            (
                &[host, port, ("traefik.http.services.a.loadbalancer.sticky.cookie", "true")],
                1,
                json!({ "routes": [{ "host": "a.example", "port": 80 }] }),
                "sticky.cookie is kept",
            ),
            (&[("swarm.cronjob.enable", "true")], 1, json!({}), "does not read swarm-cronjob"),
            (
                &[("swarm.cronjob.schedule", "@daily"), ("swarm.cronjob.enable", "false")],
                0,
                json!({ "schedule": { "cron": "@daily", "suspend": true } }),
                "",
            ),
            (&[("traefik.tcp.routers.db.rule", "HostSNI(`*`)")], 1, json!({}), "db.rule is not translated"),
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
            let done = translate("web", &mut labels, &[]);
            assert_eq!((labels.len(), Json::Object(done.extension)), (left, extension), "{given:?}");
            let notes = done.notes.join("\n");
            assert!(notes.contains(note) && notes.is_empty() == note.is_empty(), "{given:?}: {notes}");
        }
    }

    #[test]
    fn no_warning_for_irrelevant_labels_or_existing_settings() {
        for labels in [&[][..], &[("traefik.enable", "false")], &[("caddyshack", "1")], &[("team", "web")]] {
            assert_eq!(warnings("web", &spec(labels), &SERVICE_LABELS, &[]).count(), 0, "{labels:?}");
        }
        let mut job = spec(&[("swarm.cronjob.enable", "true")]);
        job.schedule = Some(Schedule::new("@daily"));
        assert_eq!(warnings("web", &job, &SERVICE_LABELS, &[]).count(), 0, "the file says it both ways");
    }

    #[test]
    fn a_restriction_prevents_all_routes_of_the_service() {
        let traefik = [
            ("traefik.http.routers.a.rule", "Host(`a`)"),
            ("traefik.http.services.a.loadbalancer.server.port", "80"),
        ];
        let caddy = [("caddy", "a"), ("caddy.reverse_proxy", "{{upstreams 80}}")];
        for (public, restriction) in [
            (traefik, ("traefik.http.routers.a.middlewares", "staff@file")),
            (traefik, ("traefik.http.routers.a.entryPoints", "vpn")),
            (traefik, ("traefik.http.routers.a.tls.options", "mtls")),
            (traefik, ("traefik.http.routers.b.rule", "Host(`b`) && ClientIP(`10.0.0.0/8`)")),
            (traefik, ("traefik.http.routers.a.rule", "Host(`a`) && !PathPrefix(`/admin`)")),
            (traefik, ("traefik.frontend.auth.basic", "someone:hash")),
            (caddy, ("caddy.basicauth.someone", "hash")),
            (caddy, ("caddy.reverse_proxy", "/public/* {{upstreams 80}}")),
            (caddy, ("caddy", "a:8443")),
        ] {
            assert!(translate("web", &mut spec(&public).labels, &[]).extension.contains_key("routes"));
            let given = spec(&[public[0], public[1], restriction]).labels;
            let mut labels = given.clone();
            let done = translate("web", &mut labels, &[]);
            assert!(done.extension.is_empty() && labels == given, "{restriction:?}");
            assert!(done.notes[0].contains(&format!("cannot enforce {}", restriction.0)), "{:?}", done.notes);
        }
    }

    #[test]
    fn each_router_keeps_its_own_path_and_port() {
        let mut service = spec(&[
            ("traefik.http.routers.a.rule", "Host(`a`)"),
            ("traefik.http.routers.a.service", "site"),
            ("traefik.http.routers.b.rule", "Host(`b`) && PathPrefix(`/api`)"),
            ("traefik.http.routers.b.service", "api@swarm"),
            ("traefik.http.routers.b.middlewares", "gzip"),
            ("traefik.http.middlewares.gzip.compress", "true"),
            ("traefik.http.services.site.loadbalancer.server.port", "80"),
            ("traefik.http.services.api.loadBalancer.server.port", "81"),
        ]);
        let routes = json!([{ "host": "a", "port": 80 }, { "host": "b", "path": "/api", "port": 81, "compress": true }]);
        assert_eq!(translate("web", &mut service.labels, &[]).extension["routes"], routes);
    }
}

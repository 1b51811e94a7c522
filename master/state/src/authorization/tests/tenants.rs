//! A cluster in which the deployer of `shop` works next to other stacks, and a notation for specs.

use std::{collections::BTreeMap, sync::Arc};

use skein_common::{
    ConfigId, ServiceId,
    access::{Caller, Digest, Role},
    config::{ConfigMount, ConfigRef},
    placement::{Affinity, AffinityKind, TopologyKey},
    service::{
        AutoscalePolicy, FailureAction, ForwardAuth, LoggingConfig, MetricSource, Mount, MountKind,
        MountOptions, PortPublishing, Route, RouteAuth, RouteTls, STACK_LABEL, ServiceMode, ServiceSpec,
        Ulimit,
    },
};

use super::caller;
use crate::{
    CommandKind, FeatureLevel,
    access::AccessCommand,
    authorization::authorize,
    owners::NameKind,
    testing::{Cluster, GIB, publishing, spec},
};

/// Parses `STACK NAME key=value ...`.
pub fn parse(text: &str) -> ServiceSpec {
    let mut words = text.split_whitespace();
    let labels = labels(words.next().unwrap());
    let spec = ServiceSpec { labels, ..spec(words.next().unwrap()) };
    let mut spec = publishing(spec, 8080, PortPublishing::Ingress { port: None });
    for (position, word) in words.enumerate() {
        let (key, value) = word.split_once('=').unwrap();
        set(&mut spec, key, value.to_owned(), format!("/{position}"));
    }
    spec
}

#[rustfmt::skip] // A table.
fn set(spec: &mut ServiceSpec, key: &str, value: String, target: String) {
    let container = &mut spec.container;
    match key {
        "volume" | "read" | "bind" | "device" => {
            let kind = if key == "bind" { MountKind::Bind } else { MountKind::Volume };
            let mut options = MountOptions::default();
            options.driver_options.extend((key == "device").then(|| ("device".to_owned(), "/".to_owned())));
            container.mounts.push(Mount { kind, source: value, target, read_only: key == "read", options });
        }
        "secret" | "config" => container.configs.push(ConfigMount {
            config: value, id: None, target, uid: 0, gid: 0, mode: None, template: false, secret: key == "secret",
        }),
        "route" => {
            let (host, path) = value.split_at(value.find('/').unwrap());
            let (host, path) = (host.to_owned(), path.to_owned());
            spec.routes.push(Route::new(host, path, 8080));
        }
        "basic" => spec.routes[0].rules.auth = Some(RouteAuth::Basic(ConfigRef::named(value))),
        "forward" => {
            let forward = ForwardAuth { service: value, port: 8080, path: target, copy: Vec::new() };
            spec.routes[0].rules.auth = Some(RouteAuth::Forward(forward));
        }
        "listen" => spec.routes[0].listen = value.parse().unwrap(),
        "tls" => {
            spec.routes[0].tls = Some(RouteTls { certificate: ConfigRef::named(value), key: None, redirect_from: None, acme: None });
        }
        "port" => spec.ports[0].publish = PortPublishing::Ingress { port: value.parse().ok() },
        "away" => spec.placement.affinities.push(Affinity {
            service: value, key: TopologyKey::Node, direction: AffinityKind::Away, weight: None,
        }),
        "metric" => {
            let sources = [("q".to_owned(), MetricSource::Json { url: value, pointer: String::new() })].into();
            spec.autoscale = Some(Box::new(AutoscalePolicy { sources, ..AutoscalePolicy::new(2) }));
        }
        "nofile" | "rtprio" | "memlock" => {
            container.ulimits.push(Ulimit { name: key.to_owned(), soft: 0, hard: value.parse().unwrap() });
        }
        "log" => container.logging = Some(LoggingConfig { driver: value, options: BTreeMap::new() }),
        "image" => container.image = value,
"privileged" => container.host_access.get_or_insert_default().privileged = true,
"security" => container.host_access.get_or_insert_default().security_options.push(value.to_owned()),
        "oom" => container.oom_score_adj = value.parse().unwrap(),
        "pids" => spec.resources.pids = value.parse().ok(),
        "gib" => spec.resources.reservation.memory_bytes = value.parse::<u64>().unwrap() * GIB,
        "priority" => spec.placement.priority = value.parse().unwrap(),
        "tolerate" => spec.placement.tolerations.push(value),
        "replicas" => spec.mode = ServiceMode::Replicated { replicas: value.parse().unwrap() },
        "on_failure" => spec.update.failure_action = FailureAction::Rollback,
        "x" => drop(spec.labels.insert("x".to_owned(), value)),
        _ => panic!("unknown key {key}"),
    }
}

pub fn labels(stack: &str) -> BTreeMap<String, String> {
    [(STACK_LABEL.to_owned(), stack.to_owned())].into()
}

impl Cluster {
    pub(super) fn with_deployer(level: FeatureLevel) -> Self {
        let mut cluster = Self::unformed(2);
        cluster.accept(CommandKind::RaiseLevel { level });
        let Caller::User(user) = caller(Role::Deployer) else { unreachable!() };
        cluster.accept(CommandKind::Access(AccessCommand::SetUser { user }));
        cluster
    }

    /// The command that creates or updates this service.
    pub(super) fn deployment(&mut self, text: &str) -> CommandKind {
        let spec = Arc::new(parse(text));
        match self.state.service_by_name(&spec.name) {
            Some(service) => CommandKind::UpdateService { id: service.id, expected: None, spec },
            None => CommandKind::CreateService { id: ServiceId::from_random(self.bits()), spec },
        }
    }

    /// Deploys as an operator.
    pub(super) fn deploy(&mut self, text: &str) -> ServiceId {
        let command = self.deployment(text);
        self.accept(command);
        self.state.service_by_name(&parse(text).name).unwrap().id
    }

    /// The command that gives a secret new content.
    pub(super) fn new_secret(&mut self, stack: &str, name: &str) -> CommandKind {
        let bits = self.bits();
        CommandKind::Access(AccessCommand::SetSecret {
            id: ConfigId::from_random(bits),
            name: name.to_owned(),
            labels: labels(stack),
            sealed: vec![1].into(),
            fingerprint: Digest([bits.to_le_bytes()[0]; 32]),
            create_only: false,
            defer_rollout: false,
            keeps_results: false,
            cluster_key: None,
        })
    }

    pub(super) fn add_secret(&mut self, stack: &str, name: &str) {
        let command = self.new_secret(stack, name);
        self.accept(command);
    }

    pub(super) fn assign(&mut self, kind: NameKind, name: &str, stacks: &[&str]) {
        let stacks = Some(stacks.iter().map(ToString::to_string).collect());
        self.accept(CommandKind::SetOwner { kind, name: name.to_owned(), stacks });
    }

    pub(super) fn remove_service(&mut self, id: ServiceId) {
        self.accept(CommandKind::DeleteService { id, expected: None });
        self.settle();
        assert_eq!(self.state.service(id), None);
    }

    /// `allowed`, or why the deployer is denied.
    pub(super) fn verdict_on(&self, command: &CommandKind) -> String {
        authorize(&caller(Role::Deployer), &self.state, command)
            .map_or_else(|denied| denied.to_string(), |()| "allowed".to_owned())
    }

    /// Checks the verdict on each service of the stack `shop`.
    #[track_caller]
    pub(super) fn expect_verdicts(&mut self, cases: &[(&str, &str)]) {
        for (text, expected) in cases {
            let command = self.deployment(&format!("shop {text}"));
            let verdict = self.verdict_on(&command);
            assert!(verdict.contains(expected), "{text}: {verdict}");
        }
    }
}

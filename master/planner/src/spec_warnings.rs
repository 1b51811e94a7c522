//! Warnings about specs that are accepted but cannot run as intended on the current cluster.
//!
//! Invariant: a warning never affects a decision. Nodes that are down or drained are also considered, because they may
//! return.
//!
//! See `scheduler` for why an instance is pending and `common` for which specs are rejected.

use std::{collections::BTreeSet, time::Duration};

use skein_common::{
    Resources,
    node::Node,
    placement::{EXCLUSIVE_LABEL, WHOLE_MILLIS},
    resources::ResourceKind,
    service::{DependencyCondition, ServiceSpec},
};
use skein_master_state::{FeatureLevel, sleep::declared_obstacle, state::ClusterState};

/// Few instances start serving faster than this.
const LEAST_HOLD: Duration = Duration::from_secs(10);

/// Returns one sentence per warning, prefixed with the field. Node checks are skipped while the cluster has no nodes.
#[must_use]
pub fn spec_warnings(state: &ClusterState, spec: &ServiceSpec) -> Vec<String> {
    let mut words = spec.known_labels().warnings();
    dependencies(state, spec, &mut words);
    sleep(spec, &mut words);
    routes(state, spec, &mut words);
    if spec.image_updates.is_some() && state.level() < FeatureLevel::EIGHTH {
        words.push("spec: new digests are not reported until you deploy again after the upgrade".to_owned());
    }
    words.extend(crate::data_placement::proxy_backends::warning(state, spec));
    // One node that can run the service rules out every warning, and that is usually the first.
    let can_run = |node: &Node| {
        node.satisfies(&spec.placement.constraints) && node_warnings(vec![node], spec).is_empty()
    };
    if state.node_count() > 0 && !state.nodes().any(|node| can_run(node)) {
        words.extend(node_warnings(state.nodes().map(AsRef::as_ref).collect(), spec));
    }
    words
}

fn node_warnings(nodes: Vec<&Node>, spec: &ServiceSpec) -> Vec<String> {
    let mut words = Vec::new();
    constraints(&nodes, spec, &mut words);
    let nodes = usable(nodes, spec, &mut words);
    sizes(&nodes, spec.resources.reservation, &mut words);
    processes(&nodes, spec, &mut words);
    devices(&nodes, spec, &mut words);
    words
}

fn routes(state: &ClusterState, spec: &ServiceSpec, words: &mut Vec<String>) {
    for (position, route) in spec.routes.iter().enumerate() {
        let others = state.services().filter(|service| service.spec.name != spec.name);
        if route.redirects_to_itself(others.flat_map(|service| &service.spec.routes).chain(&spec.routes)) {
            words.push(format!(
                "spec.routes[{position}].rules.redirect_to: the target matches the same route, {}{}, so clients are \
                 redirected in a loop: change the target, or give it a route of its own",
                route.host, route.path
            ));
        }
    }
    for own in &spec.balance.ports {
        if !spec.ports.iter().any(|port| port.container_port == own.port) {
            words.push(format!(
                "spec.balance.ports: {} is not a container port in ports, expose or routes, so the entry applies \
                 only if the image exposes it",
                own.port
            ));
        }
    }
}

/// The nodes that accept such a service. If none does, all nodes are returned, because another warning covers that
/// case.
fn usable<'n>(nodes: Vec<&'n Node>, spec: &ServiceSpec, words: &mut Vec<String>) -> Vec<&'n Node> {
    let suiting: Vec<_> =
        nodes.iter().copied().filter(|node| node.satisfies(&spec.placement.constraints)).collect();
    let open: Vec<_> =
        suiting.iter().copied().filter(|node| node.untolerated_label(spec).is_none()).collect();
    if !open.is_empty() {
        return open;
    }
    let values: BTreeSet<_> = suiting.iter().filter_map(|node| node.label(EXCLUSIVE_LABEL)).collect();
    if !values.is_empty() {
        let values: Vec<_> = values.into_iter().collect();
        let values = values.join(", ");
        words.push(format!("spec.placement.tolerations: every eligible node is exclusive to {values}"));
    }
    nodes
}

/// A node that reports no process limit counts as unlimited.
fn processes(nodes: &[&Node], spec: &ServiceSpec, words: &mut Vec<String>) {
    let Some(wanted) = spec.resources.pids.map(u64::from) else { return };
    let limits =
        nodes.iter().map(|node| if node.description.pids == 0 { u64::MAX } else { node.description.pids });
    let largest = limits.max().unwrap_or(u64::MAX);
    if largest < wanted {
        words.push(format!("spec.resources.pids: {wanted} requested, largest node has {largest}"));
    }
}

fn devices(nodes: &[&Node], spec: &ServiceSpec, words: &mut Vec<String>) {
    for (position, request) in spec.placement.generic.iter().enumerate() {
        let suiting = |node: &&Node| {
            let same = node.description.generic.iter().filter(|own| own.name == request.name);
            same.filter(|own| request.accepts(&own.model)).map(|own| u32::from(own.count)).sum::<u32>()
        };
        let largest = nodes.iter().map(suiting).max().unwrap_or_default();
        if largest < u32::from(request.count) {
            let of = if request.models.is_empty() { "" } else { " of these models" };
            let name = &request.name;
            // A share always refers to one device.
            let wanted = match request.count {
                1 => f64::from(request.millis) / f64::from(WHOLE_MILLIS),
                count => f64::from(count),
            };
            words.push(format!(
                "spec.placement.generic[{position}]: {wanted} {name}{of} requested, largest node has \
                 {largest}"
            ));
        }
    }
}

fn dependencies(state: &ClusterState, spec: &ServiceSpec, words: &mut Vec<String>) {
    for (position, dependency) in spec.depends_on.iter().enumerate() {
        let name = &dependency.service;
        let field = format!("spec.depends_on[{position}]");
        let known = state.service_by_name(name).filter(|service| !service.deleting);
        match known.map(|service| service.spec.mode.is_job()) {
            None => {
                words
                    .push(format!("{field}.service: {name} does not exist: its dependents will wait for it"));
            }
            Some(false) if dependency.condition == DependencyCondition::CompletedSuccessfully => {
                words.push(format!("{field}.condition: {name} is not a job and never completes"));
            }
            Some(_) => {}
        }
    }
}

/// A request that wakes a service waits for it. The timeout must be longer than an instance takes to serve.
fn sleep(spec: &ServiceSpec, words: &mut Vec<String>) {
    if let Some(obstacle) = declared_obstacle(spec) {
        words.push(format!("spec.autoscale.min: the service does not scale to zero, because {obstacle}"));
        return;
    }
    let sleeps = spec.has_active_policy() && spec.autoscale.as_deref().is_some_and(|policy| policy.min == 0);
    let timeouts = &spec.balance.timeouts;
    let hold = timeouts.hold.unwrap_or(timeouts.connect);
    if sleeps && spec.is_load_balanced() && hold < LEAST_HOLD {
        words.push(format!(
            "spec.balance.timeouts.hold: with autoscale.min 0, a request that wakes the service waits at \
             most {hold:?}; set x-skein.balance.timeouts.hold above the startup time, such as 30s"
        ));
    }
}

fn constraints(nodes: &[&Node], spec: &ServiceSpec, words: &mut Vec<String>) {
    let all = &spec.placement.constraints;
    let mut possible = true;
    for (position, constraint) in all.iter().enumerate() {
        if !nodes.iter().any(|node| node.satisfies([constraint])) {
            possible = false;
            words.push(format!("spec.placement.constraints[{position}]: no node satisfies {constraint}"));
        }
    }
    if possible && !nodes.iter().any(|node| node.satisfies(all)) {
        words.push(format!("spec.placement.constraints: no node satisfies all {} of them", all.len()));
    }
}

fn sizes(nodes: &[&Node], wanted: Resources, words: &mut Vec<String>) {
    if nodes.iter().any(|node| node.allocatable().lacking(wanted).is_none()) {
        return;
    }
    let largest = nodes.iter().map(|node| node.allocatable()).fold(Resources::ZERO, Resources::max_each);
    words.push(match largest.lacking(wanted) {
        Some(kind) => {
            let field = if kind == ResourceKind::Cpu { "cpu_millis" } else { "memory_bytes" };
            let (wanted, largest) = (wanted.get(kind), largest.get(kind));
            format!("spec.resources.reservation.{field}: {wanted} requested, largest node has {largest}")
        }
        None => "spec.resources.reservation: no single node has both enough cpu and enough memory".to_owned(),
    });
}

#[cfg(test)]
mod tests {
    use skein_common::{
        placement::{GenericRequest, GenericResource},
        service::{AutoscaleMetric, AutoscalePolicy, Dependency},
    };

    use super::*;
    use crate::testing::{Cluster, GIB, node, reserving, spec};

    fn with(constraints: &[&str]) -> ServiceSpec {
        let mut spec = spec("web");
        let parse = |text: &&str| text.parse().expect("a constraint");
        spec.placement.constraints = constraints.iter().map(parse).collect();
        spec
    }

    #[test]
    fn warns_when_the_hold_timeout_is_too_short_for_a_cold_start() {
        let cluster = Cluster::new(1);
        let mut web = spec("web");
        let policy =
            AutoscalePolicy { min: 0, ..AutoscalePolicy::new(3).with(AutoscaleMetric::Requests, 10) };
        web.autoscale = Some(Box::new(policy));
        assert!(spec_warnings(&cluster.state, &web).is_empty(), "no request can wake a worker");
        let ingress = skein_common::service::PortPublishing::Ingress { port: None };
        let mut web = crate::testing::publishing(web, 80, ingress);
        assert!(spec_warnings(&cluster.state, &web)[0].starts_with("spec.balance.timeouts.hold: "));
        web.balance.timeouts.hold = Some(Duration::from_secs(30));
        assert!(spec_warnings(&cluster.state, &web).is_empty());
        (web.balance.timeouts.hold, web.autoscale) = (None, None);
        assert!(spec_warnings(&cluster.state, &web).is_empty());
    }

    #[test]
    fn warns_about_a_label_value_without_meaning() {
        let mut web = spec("web");
        web.labels.insert("io.skein.movable".to_owned(), "no".to_owned());
        let warning = r#"spec.labels: "no" in io.skein.movable is ignored: use true or false"#;
        assert_eq!(spec_warnings(&Cluster::new(1).state, &web), [warning]);
    }

    #[test]
    fn warns_about_unsatisfiable_dependencies() {
        let mut cluster = Cluster::new(1);
        cluster.create(spec("db"));
        let mut web = spec("web");
        let on = |service: &str, condition| Dependency { service: service.to_owned(), condition };
        web.depends_on = vec![
            on("db", DependencyCondition::Healthy),
            on("cache", DependencyCondition::Started),
            on("db", DependencyCondition::CompletedSuccessfully),
        ];
        let words = [
            "spec.depends_on[1].service: cache does not exist: its dependents will wait for it",
            "spec.depends_on[2].condition: db is not a job and never completes",
        ];
        assert_eq!(spec_warnings(&cluster.state, &web), words);
    }

    #[test]
    fn warns_about_devices_and_exclusive_nodes() {
        let mut cluster = Cluster::new(0);
        for (name, exclusive, gpus) in [("n1", Some("gpu"), 2), ("n2", None, 0)] {
            let mut description = node(name);
            description.labels.extend(exclusive.map(|to| (EXCLUSIVE_LABEL.to_owned(), to.to_owned())));
            description.generic =
                vec![GenericResource { name: "gpu".to_owned(), model: "T4".to_owned(), count: gpus }];
            description.pids = 1_000;
            cluster.add_node(description);
        }
        let on_gpu = |count, model: &str, tolerates: bool| {
            let mut spec = spec("web");
            let models = vec![model.to_owned()];
            spec.placement.generic =
                vec![GenericRequest { name: "gpu".to_owned(), count, millis: 1_000, models }];
            spec.placement.tolerations.extend(tolerates.then(|| "gpu".to_owned()));
            spec
        };
        let mut half = on_gpu(1, "A100", true);
        half.placement.generic[0].millis = 500;
        let mut busy = spec("web");
        busy.resources.pids = Some(2_000);
        for (given, then) in [
            (on_gpu(2, "T4", true), vec![]),
            (
                on_gpu(3, "T4", true),
                vec!["spec.placement.generic[0]: 3 gpu of these models requested, largest node has 2"],
            ),
            (
                on_gpu(1, "A100", true),
                vec!["spec.placement.generic[0]: 1 gpu of these models requested, largest node has 0"],
            ),
            (
                on_gpu(1, "T4", false),
                vec!["spec.placement.generic[0]: 1 gpu of these models requested, largest node has 0"],
            ),
            (half, vec!["spec.placement.generic[0]: 0.5 gpu of these models requested, largest node has 0"]),
            (busy, vec!["spec.resources.pids: 2000 requested, largest node has 1000"]),
            (
                with(&["node.name == n1"]),
                vec!["spec.placement.tolerations: every eligible node is exclusive to gpu"],
            ),
        ] {
            assert_eq!(spec_warnings(&cluster.state, &given), then);
        }
    }

    #[test]
    fn warns_about_specs_that_no_node_can_run() {
        let mut cluster = Cluster::new(0);
        assert_eq!(spec_warnings(&cluster.state, &with(&["node.labels.zone == a"])), [""; 0], "no nodes yet");
        for (name, zone, memory) in [("n1", "a", 8), ("n2", "b", 16)] {
            let mut description = node(name);
            description.labels = [("zone".to_owned(), zone.to_owned())].into();
            description.capacity.memory_bytes = memory * GIB;
            cluster.add_node(description);
        }
        for (given, then) in [
            (with(&["node.labels.zone == a"]), vec![]),
            (
                with(&["node.labels.zone == c", "node.name == n1"]),
                vec!["spec.placement.constraints[0]: no node satisfies node.labels.zone == c"],
            ),
            (
                with(&["node.labels.zone == a", "node.name == n2"]),
                vec!["spec.placement.constraints: no node satisfies all 2 of them"],
            ),
            (reserving(spec("web"), 4_000, 16 * GIB), vec![]),
            (
                reserving(spec("web"), 0, 17 * GIB),
                vec![
                    "spec.resources.reservation.memory_bytes: 18253611008 requested, largest node has 17179869184",
                ],
            ),
            (
                reserving(spec("web"), 5_000, GIB),
                vec!["spec.resources.reservation.cpu_millis: 5000 requested, largest node has 4000"],
            ),
        ] {
            assert_eq!(spec_warnings(&cluster.state, &given), then);
        }
    }
}

//! Tests rolling reboots against the real state machine and planner.

mod entry_point;
mod moves;

use std::sync::Arc;

use skein_common::{
    NodeId,
    cluster::{ClusterConfig, MaintenanceConfig},
    instance::InstancePhase,
    node::{
        Availability,
        maintenance::{MachineStatus, RETURN_LIMIT},
    },
    service::{DisruptionBudget, Mount, MountKind, MountOptions, ServiceSpec},
};
use skein_master_state::FeatureLevel;

use super::*;
use crate::testing::{Cluster, GIB, Planning as _, global, replicated, reserving};

const TICK: Duration = Duration::from_secs(10);
const CAREFUL: RebootOptions =
    RebootOptions { allow_interruption: false, force: false, scheduled: false, move_data: false };
const INTERRUPTING: RebootOptions = RebootOptions { allow_interruption: true, ..CAREFUL };

/// Three machines with a master each. The first one leads.
struct Site {
    cluster: Cluster,
    masters: Vec<MasterHealth>,
    nodes: [NodeId; 3],
}

impl Site {
    fn new(specs: impl IntoIterator<Item = ServiceSpec>) -> Self {
        let mut cluster = Cluster::new(3);
        cluster.accept(CommandKind::RaiseLevel { level: FeatureLevel::NEWEST });
        specs.into_iter().for_each(|spec| _ = cluster.create(spec));
        cluster.settle();
        let nodes = ["n1", "n2", "n3"].map(|name| cluster.node(name));
        let mut site = Self { cluster, masters: Vec::new(), nodes };
        for id in nodes {
            let own = site.node(id).description.clone();
            site.masters.push(MasterHealth {
                name: own.name,
                host: own.address,
                is_leader: id == nodes[0],
                is_caught_up: true,
            });
            site.boot(id);
        }
        site
    }

    fn node(&self, id: NodeId) -> &Node {
        self.cluster.state.node(id).unwrap()
    }

    fn reboot(&self, id: NodeId) -> &Reboot {
        self.node(id).maintenance.reboot.as_ref().unwrap()
    }

    fn planner(&self) -> RebootPlanner<'_> {
        RebootPlanner { state: &self.cluster.state, masters: &self.masters, now: self.cluster.now }
    }

    fn apply(&mut self, command: MaintenanceCommand) {
        self.cluster.accept(CommandKind::Maintenance(command));
    }

    fn queue(&mut self, nodes: &[NodeId], options: RebootOptions) {
        self.apply(MaintenanceCommand::Queue { nodes: nodes.to_vec(), options });
    }

    /// The machine requires a reboot even afterward.
    fn boot(&mut self, node: NodeId) {
        let status = MachineStatus {
            boot: self.cluster.bits().to_string(),
            reboot_required: true,
            ..MachineStatus::default()
        };
        self.apply(MaintenanceCommand::Report { node, incarnation: self.node(node).incarnation, status });
    }

    /// Runs until a machine is told to reboot, for at most an hour.
    fn next_order(&mut self) -> Option<NodeId> {
        (0..360).find_map(|_| {
            self.tick();
            self.nodes.into_iter().find(|id| {
                self.cluster.state.machine_orders(self.node(*id), self.cluster.now).reboot_from.is_some()
            })
        })
    }

    fn tick(&mut self) {
        self.cluster.pass(TICK);
        if let Some(command) = self.planner().next_command() {
            self.cluster.accept(command);
        }
        self.cluster.settle();
    }

    fn finish(&mut self) -> Vec<NodeId> {
        std::iter::from_fn(|| self.next_order().inspect(|node| self.boot(*node))).take(9).collect()
    }
}

fn mounting(mut spec: ServiceSpec, kind: MountKind) -> ServiceSpec {
    let source = if kind == MountKind::Bind { "/srv/data" } else { "data" }.to_owned();
    let (target, options) = ("/data".to_owned(), MountOptions::default());
    spec.container.mounts.push(Mount { kind, source, target, read_only: false, options });
    spec
}

fn db(replicas: u32) -> ServiceSpec {
    mounting(replicated("db", replicas), MountKind::Volume)
}

#[test]
fn the_leader_goes_last_and_availabilities_are_restored() {
    let mut site = Site::new([replicated("web", 1), db(3), global("log")]);
    let [n1, n2, n3] = site.nodes;
    site.cluster.set_availability(n3, Availability::Paused);
    site.queue(&[n1, n2, n3], CAREFUL);
    assert_eq!(site.finish(), [n2, n3, n1]);
    assert_eq!(site.nodes.map(|id| site.reboot(id).step), [RebootStep::Done; 3]);
    let expected = [Availability::Active, Availability::Active, Availability::Paused];
    assert_eq!(site.nodes.map(|id| site.node(id).availability), expected);
    assert_eq!(site.nodes.map(|id| site.node(id).leaving_since()), [None; 3]);
}

#[test]
fn interruptions_are_named_and_need_permission() {
    let mut one_per_node = replicated("web", 3);
    one_per_node.placement.max_replicas_per_node = Some(1);
    for (spec, expected) in [
        (replicated("web", 1), ""),
        (one_per_node, ""),
        (db(1), "db would be unavailable"),
        (
            ServiceSpec { disruption: Some(DisruptionBudget::MinAvailable(3)), ..db(3) },
            "db would have 2 of 3 replicas, which violates its disruption budget",
        ),
        (
            reserving(replicated("web", 3), 0, 5 * GIB),
            "web would have 2 of 3 replicas, because the other nodes lack capacity",
        ),
    ] {
        let mut site = Site::new([spec]);
        let node = site.cluster.state.instances().find_map(|one| one.node).unwrap();
        assert_eq!(site.planner().assess(site.node(node), CAREFUL).interruptions.concat(), expected);
        for (options, is_rebooted) in [(CAREFUL, expected.is_empty()), (INTERRUPTING, true)] {
            site.queue(&[node], options);
            assert_eq!(site.finish().len(), usize::from(is_rebooted), "{:?}", site.reboot(node));
        }
    }
}

#[test]
fn a_singleton_restarts_elsewhere_and_the_plan_names_that() {
    let mut unwritten = db(1);
    unwritten.container.mounts[0].options.files = Some(String::new());
    for spec in [replicated("db", 1), unwritten] {
        let mut site = Site::new([spec]);
        let node = site.cluster.state.instances().find_map(|one| one.node).unwrap();
        assert_eq!(
            site.planner().assess(site.node(node), CAREFUL).restarts,
            ["db.1 restarts on another node"]
        );
        site.queue(&[node], CAREFUL);
        assert_eq!(site.finish(), [node]);
        assert!(site.cluster.state.instances().all(|one| one.beside.is_none()));
    }
}

#[test]
fn no_option_overrides_the_wait_for_a_master_a_node_or_a_replica() {
    type Fault = fn(&mut Site);
    let faults: [(Fault, &str); 3] = [
        (|site| site.masters[1].is_caught_up = false, "master n2 is unreachable"),
        (|site| site.cluster.judge(site.nodes[1], Liveness::Down), "node n2 is down"),
        (
            |site| {
                let replica = site.cluster.state.instances_on(site.nodes[1]).next().unwrap().id;
                site.cluster.report(replica, InstancePhase::Stopping);
            },
            "is not ready",
        ),
    ];
    for (inject, expected) in faults {
        let mut site = Site::new([db(3)]);
        inject(&mut site);
        let verdict =
            site.planner().verdict(site.node(site.nodes[0]), RebootOptions { force: true, ..INTERRUPTING });
        assert!(matches!(&verdict, RebootVerdict::Wait(reason) if reason.contains(expected)), "{verdict:?}");
    }
}

#[test]
fn a_master_that_the_quorum_needs_requires_force() {
    let mut site = Site::new([]);
    let [n1, _, n3] = site.nodes;
    site.masters.truncate(2);
    site.queue(&[n1, n3], INTERRUPTING);
    assert_eq!(site.finish(), [n3]);
    site.queue(&[n1], RebootOptions { force: true, ..CAREFUL });
    assert_eq!(site.finish(), [n1]);
}

#[test]
fn the_gate_is_checked_again_after_the_drain() {
    let mut site = Site::new([replicated("web", 3)]);
    let node = site.nodes[1];
    site.queue(&[node], CAREFUL);
    while site.reboot(node).step < RebootStep::Draining {
        site.tick();
    }
    site.masters[2].is_caught_up = false;
    assert_eq!(site.finish(), []);
    assert!(site.reboot(node).message.starts_with("after 30 minutes, master n3"), "{:?}", site.reboot(node));
    assert_eq!(site.node(node).availability, Availability::Active);
}

#[test]
fn a_machine_that_does_not_return_stops_the_queue() {
    let mut site = Site::new([mounting(replicated("wiki", 3), MountKind::Bind)]);
    let [n1, n2, n3] = site.nodes;
    site.queue(&[n1, n2, n3], INTERRUPTING);
    assert_eq!(site.next_order(), Some(n2));
    site.cluster.judge(n2, Liveness::Down);
    site.cluster.pass(RETURN_LIMIT.saturating_sub(TICK * 2));
    site.tick();
    assert!(site.node(n2).is_under_maintenance(site.cluster.now) && !site.reboot(n2).stalled);
    assert_eq!(site.cluster.state.pending().count(), 1, "the replica waits for its data");
    assert_eq!(site.next_order(), None);
    assert!(!site.node(n2).is_under_maintenance(site.cluster.now) && site.reboot(n2).stalled);
    site.cluster.judge(n2, Liveness::Ready);
    site.boot(n2);
    assert_eq!(site.finish(), [n3, n1]);
}

#[test]
fn a_late_step_and_a_finished_reboot_do_not_override_the_user() {
    let mut site = Site::new([]);
    let node = site.nodes[1];
    site.queue(&[node], CAREFUL);
    let late = site.planner().next_command().unwrap();
    assert_eq!(site.next_order(), Some(node));
    site.cluster.set_availability(node, Availability::Drained);
    site.cluster.accept(late);
    assert_eq!(site.reboot(node).step, RebootStep::Rebooting);
    site.boot(node);
    assert_eq!(site.finish(), []);
    assert_eq!(
        (site.reboot(node).step, site.node(node).availability),
        (RebootStep::Done, Availability::Drained)
    );
}

#[test]
fn the_schedule_reboots_each_machine_once_per_window() {
    let mut site = Site::new([]);
    let maintenance =
        MaintenanceConfig { schedule: Some("@daily".to_owned()), ..MaintenanceConfig::default() };
    let config = Arc::new(ClusterConfig { maintenance, ..ClusterConfig::default() });
    site.cluster.accept(CommandKind::ConfigureCluster { expected: None, config });
    for _ in 0..2 {
        site.cluster.pass(Duration::from_millis(86_400_000 - site.cluster.now.unix_ms() % 86_400_000));
        assert_eq!(site.finish().len(), 3);
    }
    site.queue(&[site.nodes[1]], CAREFUL);
    assert_eq!(site.finish().len(), 2, "a manual reboot does not use up the window");
}

//! Tests every purpose against a cluster that has each obstacle.

mod drains;

use skein_common::{
    ClusterId, PoolId, ServiceId,
    image::{BlobDigest, ImageBlob, ImageManifest},
    node::{Availability, maintenance::MachineStatus},
    service::{
        AutoscalePolicy, DataPolicy, DisruptionBudget, MOVABLE_LABEL, Mount, MountKind, MountOptions,
        PortPublishing, ProjectMembership, RestartCondition, STACK_LABEL, ServiceMode, ServiceSpec,
        UpdateOrder,
    },
};
use skein_master_state::{
    CommandKind, FeatureLevel,
    command::{PoolChange, PoolControl, PoolStep},
    maintenance::MaintenanceCommand,
    workloads::{
        images::{ImageCommand, ImageSpec},
        lifecycle::{StackAction, StackCommand},
    },
};

use super::*;
use crate::testing::{Cluster, Planning, global, node, pool, publishing, replicated};

fn pool_id() -> PoolId {
    PoolId::from_random(1)
}

/// Lists the variants in a match, so that a missing one does not compile.
macro_rules! every {
    ($kind:ident { $($variant:ident => $entry:expr,)* }) => {
        [$($kind::$variant),*].map(|one| (one, match one { $($kind::$variant => $entry,)* }))
    };
}

fn movable(value: &str) -> ServiceSpec {
    ServiceSpec { labels: [(MOVABLE_LABEL.to_owned(), value.to_owned())].into(), ..replicated("web", 1) }
}

fn mounting(mut spec: ServiceSpec, kind: MountKind, source: &str) -> ServiceSpec {
    let (source, target, options) = (source.to_owned(), "/data".to_owned(), MountOptions::default());
    spec.container.mounts.push(Mount { kind, source, target, read_only: false, options });
    spec
}

fn pooled(spec: ServiceSpec, nodes: usize) -> (Cluster, ServiceId) {
    let mut cluster = if spec.networking.host { Cluster::routed(nodes) } else { Cluster::new(nodes) };
    let (id, routed) = (ClusterId::from_random(1), spec.networking.host);
    cluster.accept(CommandKind::FormCluster { id, level: FeatureLevel::NEWEST, routed });
    let (service, node) = (cluster.create(spec), cluster.node("n1"));
    cluster.settle();
    cluster.accept(CommandKind::CreatePool { id: pool_id(), spec: pool("burst", 0, 3).into() });
    advance(&mut cluster, [PoolChange::Adopt { provider_id: "1".to_owned() }, PoolChange::Join { node }]);
    cluster
        .change_pool(pool_id(), |pool| pool.nodes.values_mut().for_each(|record| record.unverified = false));
    (cluster, service)
}

/// Applies steps to the pool's record of n1.
fn advance<const N: usize>(cluster: &mut Cluster, changes: [PoolChange; N]) {
    let steps = changes.map(|change| PoolStep {
        pool: pool_id(),
        node: "n1".to_owned(),
        change,
        reason: String::new(),
    });
    cluster.accept(CommandKind::PoolSteps { steps: steps.into() });
}

fn blockers(cluster: &Cluster, purpose: Purpose) -> Vec<Blocker> {
    purpose.assess(&cluster.state, cluster.now).node_blockers(cluster.state.node_by_name("n1").unwrap())
}

fn running(change: fn(&mut ServiceSpec)) -> Cluster {
    let mut spec = replicated("web", 1);
    change(&mut spec);
    pooled(spec, 1).0
}

fn with_data() -> Cluster {
    pooled(mounting(movable("true"), MountKind::Bind, "/srv/data"), 1).0
}

fn after(mut cluster: Cluster, change: fn(&mut Cluster)) -> Cluster {
    change(&mut cluster);
    cluster
}

fn empty() -> Cluster {
    pooled(replicated("web", 0), 1).0
}

fn stuck(has_spare: bool) -> Cluster {
    let mut cluster = pooled(movable("true"), 1).0;
    has_spare.then(|| cluster.add_node(node("spare")));
    advance(&mut cluster, [PoolChange::Cordon, PoolChange::Drain]);
    cluster.plan_out();
    cluster.pass(movable("true").update.progress_deadline);
    cluster
}

fn mount_project_files(spec: &mut ServiceSpec) {
    *spec = mounting(movable("true"), MountKind::Volume, "shop_project.conf");
    spec.container.mounts[0].options.files = Some(String::new());
}

fn make_job(spec: &mut ServiceSpec) {
    spec.mode = ServiceMode::Job { completions: 1, parallelism: 0 };
    spec.restart.condition = RestartCondition::OnFailure;
}

fn add_master(cluster: &mut Cluster) {
    let (node, status) = (cluster.node("n1"), MachineStatus { has_master: true, ..MachineStatus::default() });
    cluster.accept(CommandKind::Maintenance(MaintenanceCommand::Report { node, incarnation: 1, status }));
}

fn stop(cluster: &mut Cluster) {
    cluster.scale(cluster.state.service_by_name("web").unwrap().id, 0);
    cluster.settle();
}

fn project(mut spec: ServiceSpec) -> Cluster {
    spec.labels.insert(STACK_LABEL.to_owned(), "shop".to_owned());
    spec.container.change_options(|options| options.project = Some(ProjectMembership::default()));
    pooled(ServiceSpec { name: "shop_web".to_owned(), ..spec }, 1).0
}

fn stop_project(cluster: &mut Cluster) {
    cluster.accept(CommandKind::ControlStack(StackCommand::new("shop", StackAction::Stop).into()));
    cluster.settle();
}

fn leave_data_behind(cluster: &mut Cluster) {
    cluster.add_node(node("spare"));
    let released = cluster.state.services().map(|one| (one.spec.name.clone(), cluster.node("n1"))).collect();
    cluster.accept(CommandKind::Data(skein_master_state::storage::data_locations::DataCommand::Release(
        released,
    )));
    cluster.set_availability(cluster.node("n1"), Availability::Drained);
    cluster.settle();
}

fn lose_node(cluster: &mut Cluster) {
    cluster.judge(cluster.node("n1"), skein_common::node::Liveness::Down);
    cluster.settle();
}

fn push_image(cluster: &mut Cluster) {
    let config = ImageBlob { digest: BlobDigest::from_hash([1; 32]), size: 10 };
    let manifest = ImageManifest { layers: vec![config.clone()], config, platform: String::new() };
    let spec = ImageSpec {
        reference: "skein.internal/shop/web:1".into(),
        stack: "shop".into(),
        name: "web".into(),
        manifest,
    };
    cluster.accept(CommandKind::Image(ImageCommand::Register {
        spec: spec.into(),
        holders: [cluster.node("n1")].into(),
    }));
}

/// What happens to n1 or its instance: `B` = blocked, `S` = it stays, `R` = it restarts, `-` = allowed.
fn outcome(cluster: &Cluster, purpose: Purpose, obstacle: Obstacle) -> char {
    let assessment = purpose.assess(&cluster.state, cluster.now);
    let instance = cluster.state.instances_on(cluster.node("n1")).find(|one| one.is_live());
    let hindrance = instance.and_then(|one| assessment.hindrance(one)).map(|found| found.obstacle);
    if blockers(cluster, purpose)
        .iter()
        .any(|found| found.obstacle == obstacle || Some(found.obstacle) == hindrance)
    {
        'B'
    } else if hindrance.is_some() {
        'S'
    } else if instance.is_some_and(|one| assessment.ruling(one) == Ruling::Restart) {
        'R'
    } else {
        '-'
    }
}

#[test]
fn every_purpose_meets_every_obstacle() {
    let columns = every!(Purpose {
        Rebalance => 0, OutOfMemory => 1, ScaleDown => 2, Replacement => 3, Reboot => 4, Reclamation => 5,
        Deletion => 6, Delisting => 7, Removal => 8,
    });
    let rows = every!(Obstacle {
        Global =>            ("BBSSSS---", running(|spec| *spec = global("log"))),
        Job =>               ("BBBBBS---", running(make_job)),
        RunsOnce =>          ("BBBBSR---", running(|spec| spec.restart.condition = RestartCondition::None)),
        LostRun =>           ("------BB-", after(running(|spec| spec.restart.condition = RestartCondition::None), lose_node)),
        InstanceData =>      ("BBBBSR---", with_data()),
        HostAddress =>       ("BBBBSR---", running(|spec| spec.networking.host = true)),
        OptedOut =>          ("BBBBSR---", running(|spec| *spec = movable("false"))),
        Budget =>            ("BBBBSR---", running(|spec| spec.disruption = Some(DisruptionBudget::MinAvailable(1)))),
        WritableFiles =>     ("BBBRRR---", running(mount_project_files)),
        Singleton =>         ("BRBRRR---", running(|_| {})),
        NoRoom =>            ("BBBBS----", stuck(false)),
        ReplacementFailed => ("BBBBS----", stuck(true)),
        Master =>            ("--BB--BB-", after(empty(), add_master)),
        MachineData =>       ("--BB--BBB", after(with_data(), stop)),
        StaleData =>         ("--BB--BB-", after(with_data(), leave_data_behind)),
        StoppedContainer =>  ("--B------", after(project(replicated("web", 1)), stop_project)),
        LastImage =>         ("------BBB", after(empty(), push_image)),
        Unverified =>        ("--BB--B-B", after(empty(), Cluster::finish_restore)),
        Occupied =>          ("------B--", running(|spec| *spec = movable("true"))),
    });
    for (obstacle, (expected, cluster)) in rows {
        let mut found = columns.iter().flat_map(|(purpose, _)| blockers(&cluster, *purpose));
        assert!(found.any(|one| one.obstacle == obstacle), "the cluster lacks {obstacle:?}");
        for (purpose, column) in columns {
            let actual = outcome(&cluster, purpose, obstacle);
            assert_eq!(Some(actual), expected.chars().nth(column), "{obstacle:?} for {purpose:?}");
        }
    }
}

#[test]
fn each_kind_of_evidence_allows_a_move() {
    let evidence: [fn(&mut ServiceSpec); 4] = [
        |spec| *spec = replicated("web", 2),
        |spec| spec.autoscale = Some(Box::new(AutoscalePolicy::new(2))),
        |spec| spec.update.order = UpdateOrder::StartFirst,
        |spec| *spec = movable("true"),
    ];
    assert_eq!(evidence.map(|one| blockers(&running(one), Purpose::ScaleDown)).concat(), []);
}

#[test]
fn a_stopped_container_keeps_its_machine_until_it_is_removed_unless_it_is_interchangeable() {
    for (spec, expected) in [(replicated("web", 1), 1), (replicated("web", 2), 0), (movable("true"), 0)] {
        let mut cluster = after(project(spec), stop_project);
        cluster.pass(std::time::Duration::from_hours(8 * 24));
        cluster.settle();
        assert_eq!(blockers(&cluster, Purpose::ScaleDown).len(), expected);
        let id = cluster.state.service_by_name("shop_web").unwrap().id;
        cluster.accept(CommandKind::DeleteService { id, expected: None });
        cluster.settle();
        assert_eq!(blockers(&cluster, Purpose::ScaleDown), []);
    }
}

#[test]
fn a_permit_depends_on_the_state_at_the_time_of_the_call() {
    let mut cluster = empty();
    let machines = Vec::from_iter(cluster.state.pool_record(cluster.node("n1")).cloned());
    let is_permitted = |cluster: &Cluster| {
        DeletionPermit::issue(&cluster.state, pool_id(), &machines, cluster.now).is_some()
    };
    assert!(!is_permitted(&cluster));
    advance(&mut cluster, [PoolChange::Cordon, PoolChange::Drain, PoolChange::Delete]);
    assert!(is_permitted(&cluster));
    add_master(&mut cluster);
    assert!(!is_permitted(&cluster));
    cluster.accept(CommandKind::DeleteNode { id: cluster.node("n1"), expected: None, force: true });
    assert!(!is_permitted(&cluster), "the master outlives the node");
}

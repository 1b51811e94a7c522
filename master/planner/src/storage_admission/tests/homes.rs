//! A project stays at its home, whoever deploys it.

use skein_common::{
    placement::ProjectHome,
    service::{Generation, HomePath, MountKind, rollout::RolloutControl},
};
use skein_master_state::workloads::deployments::DeploymentInfo;

use super::*;

const HOME: &str = "/srv/shop";
const DATA: &str = "/srv/shop/data";

/// Mounts `./data`, as a client of version 0.5 sends it.
fn copied(name: &str) -> ServiceSpec {
    let mut spec = project(name, &["shop_project.data"]);
    spec.container.mounts[0].options.files = Some(String::new());
    spec
}

impl SurveyedCluster {
    fn at_home(&self, node: &str, mut spec: ServiceSpec) -> ServiceSpec {
        let project = ProjectHome {
            stack: "shop".to_owned(),
            node_id: self.cluster.node(node).to_string(),
            node: node.to_owned(),
            directory: HOME.to_owned(),
        };
        for mount in spec.container.mounts.iter_mut().filter(|mount| mount.options.files.is_some()) {
            let (project, path, travels) = (project.clone(), DATA.to_owned(), mount.kind == MountKind::Files);
            mount.options.home = Some(Box::new(HomePath { project, path, travels, tracked: String::new() }));
        }
        spec.placement.home = Some(Box::new(project));
        spec
    }

    fn with_database() -> (Self, ServiceId) {
        let mut site = Self::with_data(&[("n2", DATA), ("n2", HOME)]);
        let id = site.runs_on(site.at_home("n2", copied("shop_db")), "n2");
        (site, id)
    }
}

#[test]
fn only_a_service_whose_paths_travel_leaves_its_home() {
    let (mut reader, mut gateway) = (copied("shop_a"), project("shop_a", &[]));
    (reader.container.mounts[0].kind, reader.container.mounts[0].read_only) = (MountKind::Files, true);
    gateway.container.extra_hosts.push("host.docker.internal:host-gateway".to_owned());
    for (spec, leaves) in [(copied("shop_a"), false), (gateway, false), (reader, true)] {
        for node in ["n1", "n3"] {
            let mut site = SurveyedCluster::with_data(&[(node, HOME)]);
            let id = site.runs_on(site.at_home(node, spec.clone()), node);
            site.cluster.judge(site.cluster.node(node), Liveness::Down);
            site.cluster.pass(std::time::Duration::from_hours(1));
            assert_eq!(node_of(&mut site.cluster, id).is_some(), leaves, "{:?}", spec.container.mounts);
        }
    }
}

#[test]
fn a_spec_without_the_home_gets_it_even_after_a_removal() {
    let (mut site, id) = SurveyedCluster::with_database();
    let before = site.cluster.state.service(id).unwrap().spec.clone();
    for _ in 0..2 {
        let id = site.runs_on(copied("shop_db"), "n2");
        assert_eq!(site.cluster.state.service(id).unwrap().spec, before);
        remove(&mut site.cluster, id);
    }
    site.rejects(on("n1", copied("shop_other")), "constraints exclude");
}

#[test]
fn a_rollback_fails_if_tracked_files_differ() {
    let (mut site, _) = SurveyedCluster::with_database();
    let mut recorded = site.at_home("n2", copied("shop_db"));
    recorded.container.mounts[0].options.home.as_mut().unwrap().tracked = "earlier".to_owned();
    let info = DeploymentInfo { restores: Some(1), ..DeploymentInfo::default() };
    let rollback =
        DeployStack { stack: "shop".to_owned(), services: vec![recorded.into()], info, ..Default::default() };
    assert!(site.submit(CommandKind::DeployStack(rollback.into())).unwrap_err().contains("Git tracks"));
}

#[test]
fn a_path_that_has_vanished_or_has_another_writer_is_refused() {
    let (mut site, id) = SurveyedCluster::with_database();
    remove(&mut site.cluster, id);
    site.disks.values_mut().for_each(|report| report.foreign_writers.push("shop-db-1".to_owned()));
    site.rejects(copied("shop_db"), "container shop-db-1");
    site.disks.retain(|(_, path), _| path == HOME);
    site.rejects(copied("shop_db"), "./data has vanished");
    site.intent.accepts_change = true;
    site.runs_on(copied("shop_db"), "n2");
    site.intent.accepts_change = false;
    site.rejects(copied("shop_db"), "./data has vanished");
}

#[test]
fn the_rollback_of_a_service_does_not_return_to_its_copy() {
    let mut site = SurveyedCluster::with_data(&[("n2", DATA), ("n2", HOME)]);
    let id = site.runs_on(on("n2", copied("shop_db")), "n2");
    site.runs_on(site.at_home("n2", copied("shop_db")), "n2");
    let control = RolloutControl::Undo { to: Some(Generation(1)) };
    site.cluster.accept(CommandKind::ControlRollout { id, expected: None, control });
    assert!(site.cluster.state.service(id).unwrap().spec.container.mounts[0].home_volume().is_some());
}

#[test]
fn services_follow_data_that_has_moved_away_from_its_home() {
    let (mut site, id) = SurveyedCluster::with_database();
    site.cluster.scale(id, 0);
    site.cluster.settle();
    let request =
        MoveRequest { target: "shop", from: None, to: site.cluster.node("n3"), accepts_change: false };
    let change = volume_move::survey(&site.cluster.state, request).unwrap().0;
    site.cluster.accept(CommandKind::Data(DataCommand::Move(change)));
    site.disks = SurveyedCluster::with_data(&[("n3", "shop_project.data")]).disks;
    for name in ["shop_db", "shop_other"] {
        site.runs_on(site.at_home("n2", copied(name)), "n3");
    }
}

#[test]
fn a_replica_with_volumes_elsewhere_gets_no_path_at_home() {
    let mut site = SurveyedCluster::with_data(&[("n1", "rows")]);
    let mut spec = project("shop_db", &["rows"]);
    site.runs_on(spec.clone(), "n1");
    spec.container.mounts.extend(copied("shop_db").container.mounts);
    site.rejects(site.at_home("n2", spec), "it has volumes on n1");
}

#[test]
fn a_new_service_follows_the_anonymous_volume_of_docker_compose() {
    for node in ["n1", "n3"] {
        let mut site = SurveyedCluster::with_data(&[]);
        let compose_volumes = [("/data".to_owned(), "a1b2".to_owned())].into();
        site.disks.insert(
            (node, "service shop_db".to_owned()),
            StorageReport { compose_volumes, ..Default::default() },
        );
        site.runs_on(site.at_home(node, project("shop_db", &[])), node);
    }
}

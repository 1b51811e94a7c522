//! Deployments against nodes that already have volumes, and against services that already have data.

mod devices;
mod homes;
mod mode_changes;
mod projects;

use std::sync::Arc;

use skein_common::{Revision, ServiceId, node::Availability, service::OneOff};
use skein_master_state::{Command, FeatureLevel, command::Actor, workloads::deployments::DeployStack};

use super::*;
use crate::{
    data_placement::tests::{cluster_at, failing_over, node_of, on, project, remove, report_volume},
    testing::{Cluster, Planning as _, replicated, with_image},
    volume_move::{self, MoveRequest},
    volume_tasks::removal::replica_needing,
};

struct SurveyedCluster {
    cluster: Cluster,
    /// By node and source.
    disks: BTreeMap<(&'static str, String), StorageReport>,
    reachable: Vec<&'static str>,
    intent: StorageIntent,
    /// Those of the last accepted command.
    warnings: String,
}

impl SurveyedCluster {
    fn with_data(found: &[(&'static str, &str)]) -> Self {
        let report = StorageReport { exists: true, has_data: true, ..StorageReport::default() };
        let disks =
            found.iter().map(|(node, source)| ((*node, (*source).to_owned()), report.clone())).collect();
        Self {
            cluster: cluster_at(FeatureLevel::NEWEST),
            disks,
            reachable: vec!["n1", "n2", "n3"],
            intent: StorageIntent::default(),
            warnings: String::new(),
        }
    }

    fn deploy(&mut self, spec: ServiceSpec) -> Result<ServiceId, String> {
        let (name, id_seed) = (spec.name.clone(), self.cluster.bits());
        let deploy = DeployStack {
            stack: spec.stack().to_owned(),
            services: vec![Arc::new(spec)],
            id_seed,
            ..Default::default()
        };
        self.submit(CommandKind::DeployStack(Arc::new(deploy)))?;
        Ok(self.cluster.state.service_by_name(&name).unwrap().id)
    }

    /// Runs a command with its own spec, and returns the name of its node.
    fn run(&mut self, id: ServiceId, spec: ServiceSpec) -> Result<String, String> {
        let run = ServiceId::from_random(self.cluster.bits());
        let one_off = OneOff { spec: Some(spec.into()), ..OneOff::default() }.into();
        self.submit(CommandKind::RunOneOff { id, run, one_off })?;
        let node = node_of(&mut self.cluster, run).unwrap();
        remove(&mut self.cluster, run);
        Ok(self.cluster.state.node_name(node))
    }

    fn submit(&mut self, command: CommandKind) -> Result<(), String> {
        let mut after = self.cluster.state.clone();
        after
            .apply(Revision(after.revision().0 + 1), &Command::by(Actor::User, command.clone()))
            .outcome
            .map_err(|error| error.to_string())?;
        let before = self.cluster.state.without_recreated(&command).unwrap();
        let admission =
            StorageAdmission { before: &before, after: &after, command: &command, intent: &self.intent };
        let mut survey = StorageSurvey::new();
        for node in self.reachable.iter().filter(|node| admission.nodes().contains(&self.cluster.node(node)))
        {
            let homes = admission.home_queries().into_iter().map(|query| query.source);
            for source in
                admission.surveyed().into_iter().map(|one| one.source).chain(homes).chain(admission.devices())
            {
                let report = self.disks.get(&(*node, source.clone())).cloned().unwrap_or_default();
                survey.entry(self.cluster.node(node)).or_default().insert(source, report);
            }
        }
        let admitted = admission.decide(&survey).map_err(|error| error.to_string())?;
        admitted.commands().into_iter().for_each(|finding| _ = self.cluster.accept(finding));
        self.warnings = admitted.warnings.into_iter().map(|(_, text)| text).collect();
        self.cluster.accept(command);
        self.cluster.settle();
        Ok(())
    }

    #[track_caller]
    fn runs_on(&mut self, spec: ServiceSpec, node: &str) -> ServiceId {
        let id = self.deploy(spec).unwrap();
        assert_eq!(node_of(&mut self.cluster, id), Some(self.cluster.node(node)));
        id
    }

    #[track_caller]
    fn rejects(&mut self, spec: ServiceSpec, expected: &str) {
        let error = self.deploy(spec).unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn a_service_follows_existing_data() {
    for source in ["data", "/srv/data"] {
        for node in ["n1", "n2", "n3"] {
            SurveyedCluster::with_data(&[(node, source)]).runs_on(project("db", &["new", source]), node);
        }
    }
}

#[test]
fn a_stack_confirms_an_update_that_renews_its_anonymous_volume_during_an_upgrade() {
    for (level, is_accepted) in [(FeatureLevel::FLOOR, false), (FeatureLevel::NEWEST, true)] {
        let mut site = SurveyedCluster { cluster: cluster_at(level), ..SurveyedCluster::with_data(&[]) };
        let mut spec = project("db", &[]);
        spec.container.options = None;
        let db = site.deploy(spec.clone()).unwrap();
        report_volume(&mut site.cluster, db, true, "");
        assert_eq!(site.deploy(with_image(spec, "db:2")).is_ok(), is_accepted);
    }
}

#[test]
fn a_stack_confirms_new_constraints_and_lost_data_like_a_project() {
    let in_stack = |sources: &[&str]| {
        let mut spec = project("db", sources);
        spec.container.change_options(|options| options.project = None);
        spec
    };
    let mut site = SurveyedCluster::with_data(&[("n1", "/srv/db")]);
    site.runs_on(on("n1", in_stack(&["/srv/db"])), "n1");
    site.rejects(on("n2", in_stack(&["/srv/db"])), "because of its constraints");
    site.intent.accepts_change = true;
    site.runs_on(on("n2", in_stack(&["/srv/db"])), "n2");

    let mut site = SurveyedCluster::with_data(&[]);
    site.reachable.pop();
    site.rejects(in_stack(&["data"]), "unreachable nodes may have its data");
}

#[test]
fn a_run_with_its_own_spec_has_the_data_of_its_service() {
    let mut site = SurveyedCluster::with_data(&[("n2", "data"), ("n3", "other")]);
    let db = site.runs_on(project("db", &["data"]), "n2");
    let before = site.cluster.state.service(db).cloned();
    assert_eq!(site.run(db, with_image(project("db", &["data", "new"]), "db:2")).unwrap(), "n2");
    assert!(site.run(db, project("db", &[])).unwrap_err().contains("no mount there"));
    assert!(site.run(db, project("db", &["data", "other"])).unwrap_err().contains("volume other is on n3"));
    assert_eq!(site.cluster.state.service(db).cloned(), before);
}

#[test]
fn a_service_finds_the_volume_that_its_run_has_added() {
    for node in ["n1", "n2", "n3"] {
        for (found, spec) in
            [(&[(node, "data")][..], project("db", &["data"])), (&[], on(node, project("db", &["data"])))]
        {
            let mut site = SurveyedCluster::with_data(found);
            let db = site.deploy(project("db", &[])).unwrap();
            assert_eq!(site.run(db, spec).unwrap(), node);
            site.disks = SurveyedCluster::with_data(&[(node, "data")]).disks;
            site.runs_on(project("db", &["data"]), node);
        }
    }
}

#[test]
fn several_candidates_need_a_constraint_or_a_replica_each() {
    let found = [("n2", "data"), ("n3", "data")];
    let mut site = SurveyedCluster::with_data(&found);
    site.rejects(project("db", &["data"]), "several nodes (n2, n3)");
    site.rejects(on("n1", project("db", &["data"])), "allow only n1");
    site.runs_on(on("n3", project("db", &["data"])), "n3");
    site.runs_on(project("backup", &["data"]), "n3");

    let mut members = ServiceSpec { mode: replicated("", 2).mode, ..project("etcd", &["data"]) };
    members.container.options = None;
    let mut site = SurveyedCluster::with_data(&found);
    let id = site.deploy(members).unwrap();
    let nodes: BTreeSet<_> = site.cluster.live(id).iter().filter_map(|one| one.node).collect();
    assert_eq!(nodes, found.map(|(node, _)| site.cluster.node(node)).into());
}

#[test]
fn a_service_cannot_mount_volumes_of_two_nodes() {
    let mut site = SurveyedCluster::with_data(&[("n1", "rows"), ("n2", "files")]);
    site.rejects(project("backup", &["rows", "files"]), "volume files is on n2");
    site.runs_on(project("db", &["rows"]), "n1");
    site.runs_on(project("web", &["files"]), "n2");
    site.rejects(project("backup", &["rows", "files"]), "volume files is on n2");
    site.rejects(project("db", &["rows", "files"]), "volume files is on n2");
}

#[test]
fn a_foreign_writer_blocks_every_start_but_no_update() {
    let (mut site, mut spec) = (SurveyedCluster::with_data(&[("n2", "data")]), project("db", &["data"]));
    let db = site.runs_on(spec.clone(), "n2");
    site.disks.values_mut().for_each(|report| report.foreign_writers.push("shop-db-1".to_owned()));
    site.runs_on(with_image(spec.clone(), "db:2"), "n2");
    remove(&mut site.cluster, db);
    site.intent.accepts_change = true;
    site.rejects(spec.clone(), "container shop-db-1 on n2");
    spec.labels.insert(FOREIGN_WRITERS_LABEL.to_owned(), "true".to_owned());
    site.runs_on(spec, "n2");
}

#[test]
fn a_volume_is_not_created_while_it_should_or_might_exist() {
    let mut site = SurveyedCluster::with_data(&[]);
    site.intent.external.push("data".to_owned());
    site.rejects(project("db", &["data"]), "docker volume create data");
    site.disks.entry(("n3", "data".to_owned())).or_default().exists = true;
    site.runs_on(project("db", &["data"]), "n3");
    site.reachable.remove(0);
    site.rejects(project("web", &["files"]), "unreachable nodes may have its data (n1)");
    let web = site.runs_on(on("n2", project("web", &["files"])), "n2");
    remove(&mut site.cluster, web);
    site.rejects(project("web", &["files"]), "volume files no longer exists on n2");
}

#[test]
fn other_storage_needs_one_confirmation_even_after_a_removal() {
    let changed = |change: fn(&mut Mount)| {
        let mut spec = project("db", &["data"]);
        change(&mut spec.container.mounts[0]);
        spec
    };
    for (spec, instead) in [
        (changed(|mount| mount.source.push('2')), "volume data2"),
        (changed(|mount| mount.options.subpath.push('x')), "its subpath"),
        (project("db", &["/data"]), "host path /data"),
        (project("db", &["data", "/data/wal"]), "host path /data/wal at /mnt/data/wal"),
        (project("db", &[]), "no mount there"),
    ] {
        for is_removed in [false, true] {
            let mut site = SurveyedCluster::with_data(
                &["data", "data2", "/data", "/data/wal"].map(|source| ("n2", source)),
            );
            let db = site.runs_on(project("db", &["data"]), "n2");
            if is_removed {
                remove(&mut site.cluster, db);
                site.rejects(on("n1", project("db", &["data"])), "the storage of another node");
            }
            site.rejects(
                spec.clone(),
                &format!("volume data on n2, but the service would start with {instead}"),
            );
            for accepts_change in [true, false] {
                site.intent.accepts_change = accepts_change;
                let db = site.deploy(spec.clone()).unwrap();
                remove(&mut site.cluster, db);
            }
        }
    }
}

#[test]
fn a_written_anonymous_volume_is_not_replaced_by_accident() {
    let (mut site, mut spec) = (SurveyedCluster::with_data(&[]), project("db", &[]));
    let db = site.deploy(spec.clone()).unwrap();
    report_volume(&mut site.cluster, db, true, "");
    site.rejects(project("db", &["/data"]), "host path /data");
    let in_project = spec.clone();
    spec.container.options = None;
    site.deploy(spec.clone()).unwrap();
    site.rejects(in_project, "a new anonymous volume");
    site.intent.accepts_change = true;
    spec.container.change_options(|options| {
        options.project = Some(skein_common::service::ProjectMembership { volume_epoch: 7 });
    });
    site.deploy(spec).unwrap();
}

#[test]
fn volumes_move_together_and_only_if_nothing_has_run_since_the_copy() {
    let mut site = SurveyedCluster::with_data(&[("n1", "rows")]);
    let specs = [project("db", &["rows"]), project("web", &["rows", "files"])];
    let (ids, cluster) = (specs.map(|spec| site.runs_on(spec, "n1")), &mut site.cluster);
    let request = MoveRequest { target: "db", from: None, to: cluster.node("n3"), accepts_change: false };
    let scale = |cluster: &mut Cluster, replicas| {
        ids.iter().for_each(|id| cluster.scale(*id, replicas));
        cluster.settle();
    };
    assert!(!volume_move::survey(&cluster.state, request).unwrap().1.is_empty());
    scale(cluster, 0);
    let outdated = volume_move::survey(&cluster.state, request).unwrap().0;
    assert_eq!(outdated.volumes, ["files", "rows"]);
    scale(cluster, 1);
    scale(cluster, 0);
    assert!(cluster.apply(CommandKind::Data(DataCommand::Move(outdated))).outcome.is_err());
    let current =
        CommandKind::Data(DataCommand::Move(volume_move::survey(&cluster.state, request).unwrap().0));
    assert_eq!([1, 2].map(|_| cluster.apply(current.clone()).outcome.is_ok()), [true, false]);
    scale(cluster, 1);
    assert_eq!(ids.map(|id| node_of(cluster, id)), [Some(request.to); 2]);
}

#[test]
fn a_record_does_not_outweigh_what_the_nodes_report() {
    let mut site = SurveyedCluster::with_data(&[("n1", "rows"), ("n1", "/srv")]);
    let [db, web] = [project("db", &["rows"]), project("web", &["/srv"])];
    for spec in [&db, &web] {
        let id = site.runs_on(spec.clone(), "n1");
        remove(&mut site.cluster, id);
    }
    site.disks.append(&mut SurveyedCluster::with_data(&[("n2", "rows")]).disks);
    site.rejects(db, "n2 has other data under that name");
    site.cluster.set_availability(site.cluster.node("n1"), Availability::Drained);
    site.rejects(failing_over(web.clone()), "without its data in host path /srv on n1");
    let web = site.deploy(web).unwrap();
    assert_eq!(node_of(&mut site.cluster, web), None);
}

#[test]
fn an_anonymous_volume_is_found_by_its_name() {
    for node in ["n1", "n2", "n3"] {
        let mut site = SurveyedCluster::with_data(&[(node, "data")]);
        let db = site.runs_on(on(node, project("db", &[])), node);
        report_volume(&mut site.cluster, db, true, "");
        remove(&mut site.cluster, db);
        site.runs_on(project("db", &["data"]), node);
    }
}

#[test]
fn an_anonymous_volume_moves_with_its_stopped_replica() {
    for named in [&[][..], &["rows"]] {
        let mut cluster = cluster_at(FeatureLevel::NEWEST);
        let db = cluster.create(project("db", named));
        let from = node_of(&mut cluster, db).unwrap();
        report_volume(&mut cluster, db, true, "");
        let to = cluster.state.nodes().map(|node| node.id).find(|id| *id != from).unwrap();
        let request = MoveRequest { target: "db", from: None, to, accepts_change: false };
        assert!(!volume_move::survey(&cluster.state, request).unwrap().1.is_empty());
        cluster.scale(db, 0);
        cluster.settle();
        cluster.set_availability(to, Availability::Drained);
        assert!(volume_move::survey(&cluster.state, request).unwrap_err().contains("is drained"));
        cluster.set_availability(to, Availability::Active);
        let mut change = volume_move::survey(&cluster.state, request).unwrap().0;
        assert_eq!(change.volumes, [&["data"], named].concat());
        cluster.accept(CommandKind::Data(DataCommand::Move(change.clone())));
        cluster.scale(db, 1);
        assert_eq!(node_of(&mut cluster, db), Some(to));
        assert_eq!(replica_needing(&cluster.state, from, "data"), None);
        assert!(replica_needing(&cluster.state, to, "data").is_some());

        // The new instance has not reported the volume yet.
        (change.from, change.to) = (to, from);
        (change.revision, change.time) = (cluster.state.revision(), cluster.state.time());
        assert!(cluster.apply(CommandKind::Data(DataCommand::Move(change))).outcome.is_err());
    }
}

#[test]
fn a_confirmed_move_takes_all_users_of_a_host_path_along() {
    let mut site = SurveyedCluster::with_data(&[("n1", "/srv")]);
    let specs = [project("web", &["files", "/srv"]), project("worker", &["/srv"])];
    let (ids, cluster) = (specs.map(|spec| site.runs_on(spec, "n1")), &mut site.cluster);
    let request = MoveRequest { target: "web", from: None, to: cluster.node("n3"), accepts_change: true };
    for id in ids {
        assert!(!volume_move::survey(&cluster.state, request).unwrap().1.is_empty());
        cluster.scale(id, 0);
        cluster.settle();
    }
    assert!(volume_move::survey(&cluster.state, MoveRequest { accepts_change: false, ..request }).is_err());
    cluster.accept(CommandKind::Data(DataCommand::Move(
        volume_move::survey(&cluster.state, request).unwrap().0,
    )));
    cluster.scale(ids[1], 1);
    assert_eq!(node_of(cluster, ids[1]), Some(request.to));
}

#[test]
fn an_empty_volume_does_not_bind_a_service_to_a_drained_node() {
    let mut test = SurveyedCluster::with_data(&[]);
    test.disks.insert(("n2", "rows".to_owned()), StorageReport { exists: true, ..StorageReport::default() });
    test.cluster.set_availability(test.cluster.node("n2"), Availability::Drained);
    let db = test.deploy(project("db", &["rows"])).unwrap();
    assert!(node_of(&mut test.cluster, db).is_some());
}

#[test]
fn a_service_follows_the_copy_that_replaces_its_anonymous_volume() {
    let mut site = SurveyedCluster::with_data(&[("n2", "copy")]);
    let db = site.runs_on(on("n1", project("db", &["/dropped"])), "n1");
    report_volume(&mut site.cluster, db, true, "");
    let mut spec = project("db", &["copy"]);
    spec.container.mounts[0].target = "/mnt/data".to_owned();
    site.rejects(spec.clone(), "would start with volume copy");
    site.intent.accepts_change = true;
    site.runs_on(spec, "n2");
}

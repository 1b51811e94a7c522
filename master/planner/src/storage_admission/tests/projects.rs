//! A project does not start without data that the records do not show, or that has another name.

use skein_common::{instance::ObservedVolume, service::STACK_LABEL};
use skein_master_state::{
    storage::volume_backups::LeftCopy,
    storage::volume_tasks::{VolumeEffect, VolumeUpdate},
    workloads::lifecycle::{StackAction, StackCommand, StartOptions},
};

use super::*;
use crate::volume_tasks::removal::belongs_to_others;

fn in_stack(stack: &str, key: &str, volume: &str) -> ServiceSpec {
    let mut spec = project(&format!("{stack}_{key}"), &[&format!("{stack}_{volume}")]);
    spec.labels.insert(STACK_LABEL.to_owned(), stack.to_owned());
    "/data".clone_into(&mut spec.container.mounts[0].target);
    spec
}

/// Mounts `./DIRECTORY:/data`.
fn with_directory(stack: &str, key: &str, directory: &str) -> ServiceSpec {
    let mut spec = in_stack(stack, key, &format!("project.{directory}"));
    spec.container.mounts[0].options.files = Some(String::new());
    spec
}

fn deployment(services: Vec<ServiceSpec>, keep: &[&str]) -> CommandKind {
    CommandKind::DeployStack(Arc::new(DeployStack {
        stack: "shop".to_owned(),
        services: services.into_iter().map(Arc::new).collect(),
        keep: keep.iter().map(|name| (*name).to_owned()).collect(),
        id_seed: 7,
        ..Default::default()
    }))
}

impl SurveyedCluster {
    fn put(&mut self, node: &'static str, source: &str, has_data: bool) {
        self.disks.insert(
            (node, source.to_owned()),
            StorageReport { exists: true, has_data, ..Default::default() },
        );
    }

    /// `shop_postgres` has written to `./postgres` on n1.
    fn with_written_directory() -> (Self, ServiceId) {
        let (mut site, name) = (Self::with_data(&[]), "shop_project.postgres".to_owned());
        let db = site.runs_on(on("n1", with_directory("shop", "postgres", "postgres")), "n1");
        site.put("n1", &name, true);
        let (target, origin) = ("/data".to_owned(), String::new());
        let volume = ObservedVolume { name, target, anonymous: false, origin, conflicts: Vec::new() };
        let instance = site.cluster.live(db)[0].id;
        site.cluster.report_change(instance, |observed| observed.volumes = vec![volume]);
        (site, db)
    }
}

#[test]
fn a_shortened_name_does_not_hide_the_volumes_of_docker_compose() {
    let (full, short) = ("p".repeat(50), format!("{}-123456", "p".repeat(33)));
    let mut spec = in_stack(&short, "db", "rows");
    spec.set_project_name(&full);
    let mut site = SurveyedCluster::with_data(&[("n2", &format!("{full}_rows"))]);
    site.rejects(spec.clone(), &format!("the data on n2, declare the volume with name: {full}_rows"));
    site.put("n3", &format!("{short}_rows"), true);
    site.runs_on(spec, "n3");

    let mut unrelated = in_stack("shop", "db", "rows");
    unrelated.set_project_name(&full);
    site.deploy(unrelated).unwrap();
}

#[test]
fn a_running_service_is_not_redeployed_next_to_an_unknown_volume() {
    let mut site = SurveyedCluster::with_data(&[("n2", "rows")]);
    site.runs_on(project("db", &["rows"]), "n2");
    site.put("n1", "rows", true);
    site.rejects(project("db", &["rows"]), "n1 has other data under that name");
    site.runs_on(on("n2", project("db", &["rows"])), "n2");
}

#[test]
fn the_volume_of_a_lost_machine_that_joins_again_does_not_block_a_deployment() {
    let mut site = SurveyedCluster::with_data(&[("n2", "rows")]);
    let service = site.runs_on(project("db", &["rows"]), "n2");
    let lost = LeftCopy {
        node: NodeId::from_random(7),
        node_name: "n1".to_owned(),
        at: site.cluster.now,
        sources: [("rows".to_owned(), "rows".to_owned())].into(),
        is_original: false,
        is_new: false,
        successor: site.cluster.node("n2"),
    };
    let effects = vec![VolumeEffect::Continued {
        service,
        slot: skein_common::instance::Slot::Number(1),
        copies: vec![lost],
        is_unsaved: false,
    }];
    site.cluster.accept(CommandKind::VolumeTask(VolumeUpdate { effects, ..VolumeUpdate::default() }));
    site.put("n1", "rows", true);
    site.runs_on(project("db", &["rows"]), "n2");
}

#[test]
fn a_leftover_volume_blocks_a_service_from_before_the_upgrade_only_if_it_has_a_writer() {
    let mut site = SurveyedCluster::with_data(&[("n1", "rows"), ("n2", "rows")]);
    site.cluster = cluster_at(FeatureLevel::FOURTH);
    site.runs_on(on("n2", project("db", &["rows"])), "n2");
    site.cluster.accept(CommandKind::RaiseLevel { level: FeatureLevel::NEWEST });
    site.disks.entry(("n1", "rows".to_owned())).or_default().foreign_writers.push("shop-db-1".to_owned());
    site.rejects(project("db", &["rows"]), "n1 has other data under that name");
    site.disks.values_mut().for_each(|report| report.foreign_writers.clear());
    site.deploy(project("db", &["rows"])).unwrap();
    assert!(site.warnings.contains("n1 has other data under that name"));
}

#[test]
fn an_unknown_host_path_blocks_a_running_service_only_if_it_has_a_writer() {
    let mut site = SurveyedCluster::with_data(&[("n2", "/srv")]);
    site.runs_on(project("db", &["/srv"]), "n2");
    site.put("n1", "/srv", true);
    site.runs_on(project("db", &["/srv"]), "n2");
    assert!(site.warnings.contains("n1 has other data under that name"));
    site.disks.entry(("n1", "/srv".to_owned())).or_default().foreign_writers.push("shop-db-1".to_owned());
    site.rejects(project("db", &["/srv"]), "n1 has other data under that name");
}

#[test]
fn a_service_follows_an_empty_host_path() {
    for node in ["n1", "n2", "n3"] {
        let mut site = SurveyedCluster::with_data(&[]);
        site.put(node, "/srv/inbox", false);
        site.runs_on(project("scanner", &["/srv/inbox"]), node);
    }
}

#[test]
fn an_empty_host_path_does_not_separate_a_project_from_its_data() {
    for node in ["n1", "n2"] {
        let mut site = SurveyedCluster::with_data(&[(node, "rows")]);
        site.put("n1", "/srv/inbox", false);
        site.put("n2", "/srv/inbox", false);
        let specs = [project("app", &["/srv/inbox"]), project("db", &["/srv/inbox", "rows"])];
        site.submit(deployment(specs.into(), &[])).unwrap();
        assert!(site.cluster.state.instances().all(|one| one.node == Some(site.cluster.node(node))));
    }
}

#[test]
fn a_service_that_is_still_in_the_files_was_not_renamed() {
    let (mut site, old) = SurveyedCluster::with_written_directory();
    remove(&mut site.cluster, old);
    site.submit(deployment(vec![with_directory("shop", "minio", "minio")], &["shop_postgres"])).unwrap();
}

#[test]
fn a_service_does_not_read_an_empty_host_path_that_has_content_elsewhere() {
    let reading = |name, sources: &[&str]| {
        let mut spec = project(name, sources);
        spec.container.mounts[0].read_only = true;
        spec
    };
    let mut site = SurveyedCluster::with_data(&[("n1", "/media"), ("n1", "rows")]);
    site.deploy(reading("first", &["/media"])).unwrap();
    site.put("n2", "/media", false);
    site.deploy(reading("first", &["/media"])).unwrap();
    site.rejects(reading("player", &["/media"]), "on n2, where host path /media is empty");
    site.runs_on(on("n1", reading("player", &["/media"])), "n1");
    site.runs_on(reading("indexer", &["/media", "rows"]), "n1");
}

#[test]
fn a_service_that_is_renamed_with_its_directory_needs_confirmation() {
    for is_removed in [false, true] {
        let (mut site, old) = SurveyedCluster::with_written_directory();
        if is_removed {
            remove(&mut site.cluster, old);
        }
        site.rejects(with_directory("shop", "db", "db"), "is in volume shop_project.postgres on n1");
        site.runs_on(with_directory("shop", "db", "postgres"), "n1");
    }
}

#[test]
fn a_renamed_project_is_warned_about_the_data_of_the_removed_one() {
    for is_removed in [false, true] {
        let (mut site, old) = SurveyedCluster::with_written_directory();
        if is_removed {
            remove(&mut site.cluster, old);
        }
        site.deploy(with_directory("store", "postgres", "postgres")).unwrap();
        assert_eq!(site.warnings.contains("if you have renamed the project"), is_removed);
    }
}

#[test]
fn a_write_counts_before_its_agent_has_reported_it() {
    for is_written in [false, true] {
        let mut site = SurveyedCluster::with_data(&[]);
        site.runs_on(on("n1", with_directory("shop", "db", "data")), "n1");
        site.put("n1", "shop_project.data", is_written);
        let error = site.deploy(with_directory("shop", "db", "files")).err().unwrap_or_default();
        assert_eq!(error.contains("is in volume shop_project.data on n1"), is_written, "{error}");
    }
}

#[test]
fn a_start_notices_a_deleted_volume() {
    let control = |action| CommandKind::ControlStack(Arc::new(StackCommand::new("shop", action)));
    let start = control(StackAction::Start(StartOptions::default()));
    let mut site = SurveyedCluster::with_data(&[("n2", "rows")]);
    site.runs_on(project("db", &["rows"]), "n2");
    for command in [control(StackAction::Stop), start.clone(), control(StackAction::Stop)] {
        site.submit(command).unwrap();
    }
    site.disks.clear();
    assert!(site.submit(start).unwrap_err().contains("volume rows no longer exists on n2"));
}

#[test]
fn two_stacks_can_have_unrelated_volumes_of_one_name() {
    let named = |stack| {
        let mut spec = in_stack(stack, "db", "rows");
        "rows".clone_into(&mut spec.container.mounts[0].source);
        spec
    };
    let mut site = SurveyedCluster::with_data(&[("n1", "rows"), ("n2", "rows")]);
    site.runs_on(on("n1", named("shop")), "n1");
    site.rejects(named("blog"), "n2 has other data under that name");
    let blog = site.runs_on(on("n2", named("blog")), "n2");
    remove(&mut site.cluster, blog);
    let is_kept =
        |stack, node| belongs_to_others(&site.cluster.state, stack, site.cluster.node(node), "rows");
    assert!(is_kept("shop", "n2") && is_kept("blog", "n1"));
    assert!(!is_kept("shop", "n1") && !is_kept("blog", "n2") && !is_kept("shop", "n3"));
}

#[test]
fn changed_driver_options_of_an_existing_volume_are_rejected() {
    let on_disk = |device: &str| {
        let mut spec = project("db", &["rows"]);
        let options =
            [("o", "bind"), ("device", device)].map(|(key, value)| (key.to_owned(), value.to_owned()));
        spec.container.mounts[0].options.driver_options = options.into();
        spec
    };
    let mut site = SurveyedCluster::with_data(&[("n1", "rows")]);
    site.runs_on(on_disk("/old"), "n1");
    site.rejects(on_disk("/new"), "keeps its earlier driver_opts");
    site.intent.accepts_change = true;
    site.deploy(on_disk("/new")).unwrap();
    assert!(site.warnings.contains("keeps its earlier driver_opts"));
}

#[test]
fn a_foreign_writer_blocks_a_volume_on_a_disk_but_not_shared_storage() {
    for (kind, is_rejected) in [("ext4", true), ("nfs", false)] {
        let mut spec = on("n1", project("db", &["rows"]));
        spec.container.mounts[0].options.driver_options = [("type".to_owned(), kind.to_owned())].into();
        let mut site = SurveyedCluster::with_data(&[("n1", "rows")]);
        site.disks.values_mut().for_each(|report| report.foreign_writers.push("shop-db-1".to_owned()));
        let error = site.deploy(spec).err().unwrap_or_default();
        assert_eq!(error.contains("container shop-db-1 on n1"), is_rejected, "{error}");
    }
}

#[test]
fn only_a_reader_may_drop_a_volume_that_a_writer_keeps() {
    let mut all = ["web", "worker", "reader"].map(|key| in_stack("shop", key, "media"));
    all[2].container.mounts[0].read_only = true;
    let mut site = SurveyedCluster::with_data(&[("n1", "shop_media")]);
    site.submit(deployment(all.to_vec(), &[])).unwrap();
    let [_, worker, reader] = all.map(|mut spec| {
        spec.container.mounts.clear();
        spec
    });
    site.rejects(worker, "no mount there");
    site.deploy(reader).unwrap();
    assert!(site.warnings.contains("shop_reader no longer mounts volume shop_media"));
}

//! Each case changes a cluster after a backup, restores that backup, and compares it with what the agents still run.

use std::time::Duration;

use skein_common::{
    ConfigId,
    access::Digest,
    config::ConfigMount,
    instance::{ObservedVolume, assignment::AssignmentContent},
    placement::ProjectHome,
    service::{
        BackupMethod, BackupPolicy, HomePath, Mount, MountKind, MountOptions, ProjectMembership,
        RestartCondition, STACK_LABEL, Schedule, ServiceMode,
    },
};

use super::*;
use crate::{
    CommandKind, FeatureLevel,
    access::AccessCommand,
    assignment_sync::SentAssignments,
    drain::ConnectionDrains,
    invariant,
    storage::volume_backups::{VolumeChange, VolumeCommand},
    testing::{Cluster, global, node, replicated, with_image},
};

/// The instances that this cluster's agents report.
fn held(cluster: &Cluster) -> Vec<HeldInstance> {
    let of_node = |node: &Arc<Node>| {
        let update =
            SentAssignments::new(node.id, 1).full_update(&cluster.state, &ConnectionDrains::default());
        let AssignmentContent::Full(assignments) = update.content else { panic!("all assignments") };
        let node = node.id;
        assignments.into_iter().map(move |assignment| HeldInstance {
            node,
            id: assignment.instance,
            observed: cluster.state.instance(assignment.instance).expect("an instance").observed.clone(),
            assignment: Some(Arc::new(assignment)),
        })
    };
    cluster.state.nodes().flat_map(of_node).collect()
}

fn nodes(state: &ClusterState) -> BTreeSet<NodeId> {
    state.nodes().map(|node| node.id).collect()
}

/// The state of `backup` at the time of `now`, with an open recovery.
fn restore(backup: &Cluster, now: &Cluster) -> Cluster {
    let mut restored = Cluster { now: now.now, counter: now.counter, ..backup.clone() };
    let backup_created_at = backup.now;
    restored.accept(CommandKind::Recovery(RecoveryCommand::Open { backup_created_at }));
    assert!(restored.state.recovery().is_some());
    restored
}

fn show(state: &ClusterState, comparison: &RecoveryComparison) -> Vec<String> {
    let show = |one: &RecoveryDifference| {
        let confirm = if one.needs_discard { " !" } else { "" };
        format!("{:?} {}@{}{confirm}", one.action, one.name, state.node_name(one.node))
    };
    comparison.findings.iter().map(show).collect()
}

fn id(cluster: &Cluster, service: &str) -> ServiceId {
    cluster.state.service_by_name(service).expect("a service").id
}

type Change = fn(&mut Cluster);

#[test]
fn running_instances_are_adopted_without_a_restart() {
    let nothing: Change = |_| {};
    let scale: Change = |cluster| cluster.scale(id(cluster, "web"), 3);
    let stop: Change = |cluster| cluster.scale(id(cluster, "web"), 0);
    let add: Change = |cluster| _ = cluster.create(replicated("new", 1));
    let update: Change = |cluster| {
        cluster.update(id(cluster, "web"), with_image(replicated("web", 1), "skein-sample:2"));
    };
    let update_twice: Change = |cluster| {
        cluster.update(id(cluster, "web"), with_image(replicated("web", 1), "skein-sample:3"));
        cluster.update(id(cluster, "web"), with_image(replicated("web", 1), "skein-sample:2"));
    };
    let deploy_another: Change = |cluster| {
        cluster.update(id(cluster, "web"), with_image(replicated("web", 1), "skein-sample:4"));
    };
    let join: Change = |cluster| _ = cluster.add_node(node("n2"));
    let remove: Change = |cluster| {
        cluster.accept(CommandKind::DeleteService { id: id(cluster, "web"), expected: None });
    };
    for (after_backup, during_recovery, expected) in [
        (nothing, nothing, &[][..]),
        (scale, nothing, &["Adopt web.2@n1", "Adopt web.3@n1"]),
        (add, nothing, &["Remove new.1@n1 !"]),
        // It has another id now.
        (add, add, &["Adopt new.1@n1"]),
        (update, nothing, &["Adopt web.1@n1 !"]),
        (update, update, &["Adopt web.1@n1"]),
        // The same version, as another generation.
        (update_twice, update, &["Adopt web.1@n1"]),
        (update, update_twice, &["Adopt web.1@n1"]),
        (update_twice, scale, &["Adopt web.1@n1 !"]),
        // It is replaced in a rollout after the recovery.
        (update, deploy_another, &["Adopt web.1@n1"]),
        (stop, nothing, &["Start web.1@n1"]),
        (stop, stop, &[]),
        (scale, remove, &["Remove web.2@n1", "Remove web.3@n1"]),
        (join, join, &["Adopt all.n2@n2"]),
    ] {
        recover(after_backup, during_recovery, expected);
    }
}

#[test]
fn a_completion_after_the_backup_is_kept_and_a_stop_is_not_taken_for_one() {
    for (is_in_backup, is_stopped) in [(false, false), (true, false), (false, true), (true, true)] {
        let (mut cluster, mut spec) = (Cluster::new(1), replicated("seed", 1));
        cluster.accept(CommandKind::RaiseLevel { level: FeatureLevel::NEWEST });
        spec.restart.condition = RestartCondition::OnFailure;
        let (id, early) = (cluster.create(spec), cluster.clone());
        cluster.settle();
        let (instance, backup) = (cluster.live(id)[0].id, if is_in_backup { cluster.clone() } else { early });
        if is_stopped {
            cluster.accept(CommandKind::RestartInstance {
                id,
                instance,
                successor: InstanceId::from_random(9),
            });
        }
        let mut restored = restore(&backup, &cluster);
        for masters in [&mut cluster, &mut restored] {
            masters.report_exit(instance, InstancePhase::Stopped, Some(0), "");
        }
        let comparison = RecoveryComparison::new(&restored.state, &nodes(&cluster.state), &held(&cluster));
        restored.accept(CommandKind::Recovery(comparison.finish()));
        let service = restored.state.service(id).unwrap();
        assert_eq!(restored.state.has_completed(service), !is_stopped, "in the backup: {is_in_backup}");
        assert_eq!(service.lifecycle.is_empty(), is_stopped);
        assert_eq!(invariant::check(&restored.state), []);
    }
}

#[test]
fn a_completion_is_kept_although_the_backup_lacks_its_restart_label() {
    let (mut cluster, mut spec) = (Cluster::new(1), replicated("seed", 1));
    cluster.accept(CommandKind::RaiseLevel { level: FeatureLevel::NEWEST });
    spec.restart.condition = RestartCondition::OnFailure;
    let (id, backup) = (cluster.create(spec.clone()), cluster.clone());
    let next = with_image(spec, "skein-sample:2");
    let mut restarted = next.clone();
    restarted.container.labels.insert(RESTARTED_LABEL.to_owned(), "today".to_owned());
    cluster.update(id, restarted);
    cluster.settle();
    cluster.report_exit(cluster.live(id)[0].id, InstancePhase::Stopped, Some(0), "");
    let mut restored = restore(&backup, &cluster);
    restored.update(id, next);
    let comparison = RecoveryComparison::new(&restored.state, &nodes(&cluster.state), &held(&cluster));
    restored.accept(CommandKind::Recovery(comparison.finish()));
    assert!(restored.state.has_completed(restored.state.service(id).unwrap()));
}

#[test]
fn a_running_job_is_adopted_although_its_restarts_are_limited() {
    let (mut cluster, mut spec) = (Cluster::new(1), replicated("migrate", 1));
    spec.mode = skein_common::service::ServiceMode::Job { completions: 1, parallelism: 0 };
    spec.restart.condition = RestartCondition::OnFailure;
    let (id, backup) = (cluster.create(spec), cluster.clone());
    cluster.settle();
    let mut restored = restore(&backup, &cluster);
    let comparison = RecoveryComparison::new(&restored.state, &nodes(&cluster.state), &held(&cluster));
    restored.accept(CommandKind::Recovery(comparison.finish()));
    assert_eq!(restored.live(id)[0].generation, cluster.live(id)[0].generation);
}

#[test]
fn an_instance_at_its_home_is_recognized_unless_its_path_differs() {
    let mut cluster = Cluster::new(1);
    cluster.accept(CommandKind::RaiseLevel { level: FeatureLevel::NEWEST });
    let (node_id, node) = (cluster.node("n1").to_string(), "n1".to_owned());
    let project = ProjectHome { stack: "shop".to_owned(), node_id, node, directory: "/shop".to_owned() };
    let at_home = |path: &str| {
        let mut spec = with_image(replicated("shop_db", 1), "db:latest");
        spec.labels.insert(STACK_LABEL.to_owned(), "shop".to_owned());
        spec.container.change_options(|options| options.project = Some(ProjectMembership::default()));
        spec.placement.home = Some(Box::new(project.clone()));
        let home = HomePath { project: project.clone(), path: path.to_owned(), ..HomePath::default() };
        spec.container.mounts.push(Mount {
            kind: MountKind::Volume,
            source: "shop_project.data".to_owned(),
            target: "/data".to_owned(),
            read_only: false,
            options: MountOptions {
                files: Some(String::new()),
                home: Some(Box::new(home)),
                ..MountOptions::default()
            },
        });
        spec
    };
    let backup = cluster.clone();
    cluster.create(at_home("/shop/data"));
    cluster.settle();
    for (path, reason) in [("/shop/data", ""), ("/shop/other", DEPLOYED)] {
        let mut restored = restore(&backup, &cluster);
        restored.create(at_home(path));
        let comparison = RecoveryComparison::new(&restored.state, &nodes(&cluster.state), &held(&cluster));
        assert_eq!(show(&restored.state, &comparison), ["Adopt shop_db.1@n1"]);
        assert_eq!(comparison.findings[0].reason, reason);
    }
}

fn recover(after_backup: Change, during_recovery: Change, expected: &[&str]) {
    let mut cluster = Cluster::new(1);
    cluster.create(replicated("web", 1));
    cluster.create(global("all"));
    cluster.settle();
    let backup = cluster.clone();
    after_backup(&mut cluster);
    cluster.settle();

    let mut restored = restore(&backup, &cluster);
    during_recovery(&mut restored);
    // A node that joined after the backup registers again with its own id.
    let mut running = held(&cluster);
    for one in running.iter_mut().filter(|one| restored.state.node(one.node).is_none()) {
        one.node = restored.node("n2");
    }
    let comparison = RecoveryComparison::new(&restored.state, &nodes(&restored.state), &running);
    assert_eq!(show(&restored.state, &comparison), expected);
    let stays = |one: &RecoveryDifference| one.action == RecoveryAction::Adopt && one.reason.is_empty();
    let needs_nothing = comparison.findings.iter().all(stays);
    let finish = CommandKind::Recovery(comparison.finish());
    restored.accept(finish.clone());
    assert_eq!(restored.state.recovery(), None);
    assert_eq!(invariant::check(&restored.state), [], "{expected:?}");
    if needs_nothing {
        for one in running.iter().filter(|one| one.runs()) {
            assert!(restored.state.instance(one.id).is_some_and(|instance| instance.is_live()));
        }
        let plan = restored.plan();
        assert!(plan.create.is_empty() && plan.desire.is_empty(), "{expected:?}: {plan:?}");
    }
    let finished = restored.state.instances().count();
    restored.accept(finish);
    assert_eq!(restored.state.instances().count(), finished, "a repeat changes nothing");
    restored.settle();
    assert_eq!(invariant::check(&restored.state), [], "{expected:?}");
    let web = restored.state.service_by_name("web").map(|service| service.id);
    let outdated = web.into_iter().flat_map(|web| restored.live(web));
    assert_eq!(outdated.filter(|one| !restored.state.is_current(one)).count(), 0, "{expected:?}");
}

#[test]
fn recovery_waits_for_all_nodes_that_are_not_down() {
    let mut cluster = Cluster::new(3);
    let reported = [cluster.node("n1")].into();
    cluster.judge(cluster.node("n3"), Liveness::Down);
    assert_eq!(late_nodes(&cluster.state, &reported), ["n2"]);
}

#[test]
fn destructive_recovery_actions_require_confirmation() {
    let mut cluster = Cluster::new(2);
    let web = cluster.create(replicated("web", 2));
    cluster.settle();
    let backup = cluster.clone();
    cluster.scale(web, 3);
    cluster.settle();
    let restored = restore(&backup, &cluster);

    let mut running = held(&cluster);
    let new = running.iter_mut().find(|one| restored.state.instance(one.id).is_none()).expect("web.3");
    // An agent of an earlier version.
    new.assignment = None;
    let n1 = restored.node("n1");
    let connected: BTreeSet<_> = [new.node].into();
    running.retain(|one| connected.contains(&one.node));
    let comparison = RecoveryComparison::new(&restored.state, &connected, &running);
    let other = if connected.contains(&n1) { "n2" } else { "n1" };
    let same = if other == "n1" { "n2" } else { "n1" };
    assert_eq!(
        show(&restored.state, &comparison),
        [format!("Remove @{same} !"), format!("GiveUp @{other} !")]
    );
    assert!(comparison.findings[0].reason.contains("upgrade the agent"));
}

#[test]
fn rescheduled_instance_takes_over_its_slot() {
    let mut cluster = Cluster::new(2);
    let web = cluster.create(replicated("web", 1));
    cluster.settle();
    let backup = cluster.clone();
    let before = cluster.live(web).remove(0);
    let origin = before.node.expect("a node");
    cluster.set_availability(origin, skein_common::node::Availability::Drained);
    cluster.settle();
    let after = cluster.live(web).remove(0);
    assert_ne!(after.node, Some(origin));

    let mut restored = restore(&backup, &cluster);
    let comparison = RecoveryComparison::new(&restored.state, &nodes(&restored.state), &held(&cluster));
    restored.accept(CommandKind::Recovery(comparison.finish()));
    let live: Vec<_> = restored.live(web).iter().map(|instance| instance.id).collect();
    assert_eq!(live, [after.id]);
    assert!(restored.state.instance(before.id).is_none(), "it would start beside the newer one");
}

#[test]
fn an_instance_that_was_pending_in_the_backup_is_adopted() {
    let mut cluster = Cluster::new(1);
    let web = cluster.create(replicated("web", 1));
    cluster.settle();
    let running = cluster.live(web)[0].clone();
    let mut restored = restore(&cluster, &cluster);
    let observed = ObservedState::first(cluster.now);
    restored.state.put_instance(Arc::new(Instance { node: None, observed, ..Instance::clone(&running) }));
    let comparison = RecoveryComparison::new(&restored.state, &nodes(&cluster.state), &held(&cluster));
    restored.accept(CommandKind::Recovery(comparison.finish()));
    assert_eq!(restored.state.instance(running.id).and_then(|one| one.node), running.node);
}

#[test]
fn adopted_instances_keep_addresses_from_blocks_that_are_newer_than_the_backup() {
    let mut backup = Cluster::routed(1);
    let web = backup.create(replicated("web", 1));
    backup.settle();
    let mut now = backup.clone();
    now.scale(web, 70);
    now.settle();
    let mut restored = restore(&backup, &now);
    let comparison = RecoveryComparison::new(&restored.state, &nodes(&now.state), &held(&now));
    restored.accept(CommandKind::Recovery(comparison.finish()));
    let addresses =
        |cluster: &Cluster| Vec::from_iter(cluster.live(web).iter().map(|one| one.address.unwrap()));
    assert_eq!(addresses(&restored), addresses(&now));
    assert_eq!(invariant::check(&restored.state), []);
}

const FIRST: Slot = Slot::Number(1);

/// It has no named volume, as if its data were in a bind mount.
fn database(name: &str) -> ServiceSpec {
    let method = BackupMethod::Dump { dump: vec!["dump".to_owned()], load: vec!["load".to_owned()] };
    ServiceSpec {
        backup: Some(Box::new(BackupPolicy { method, ..BackupPolicy::default() })),
        ..replicated(name, 1)
    }
}

fn with_database() -> (Cluster, ServiceId) {
    let mut cluster = Cluster::unformed(1);
    cluster.state.level = FeatureLevel::FIFTH;
    let db = cluster.create(database("db"));
    cluster.settle();
    (cluster, db)
}

fn finish_with(restored: &mut Cluster, held: &[HeldInstance]) {
    let command = RecoveryComparison::new(&restored.state, &nodes(&restored.state), held).finish();
    restored.accept(CommandKind::Recovery(command));
}

fn remove_first_node(cluster: &mut Cluster) {
    cluster.accept(CommandKind::DeleteNode { id: cluster.node("n1"), expected: None, force: true });
}

#[test]
fn a_rebuild_holds_every_replica_with_a_backup_policy() {
    let (backup, db) = with_database();
    let mut restored = restore(&backup, &backup);
    remove_first_node(&mut restored);
    let (newer, web) = (restored.create(database("newer")), restored.create(replicated("web", 1)));
    finish_with(&mut restored, &[]);
    let causes = [db, newer, web].map(|service| restored.state.volumes().stopped_for(service, FIRST));
    assert_eq!(causes.map(|cause| cause.is_some()), [true, true, false]);
    assert_eq!(invariant::check(&restored.state), []);
}

#[test]
fn a_replica_that_left_its_lost_node_after_the_backup_keeps_its_traffic() {
    let (mut backup, db) = with_database();
    backup.add_node(node("n2"));
    let mut now = backup.clone();
    remove_first_node(&mut now);
    now.settle();
    let mut restored = restore(&backup, &now);
    remove_first_node(&mut restored);
    assert!(restored.state.volumes().lacks_data(db, FIRST));
    finish_with(&mut restored, &held(&now));
    assert!(
        !restored.state.volumes().lacks_data(db, FIRST)
            && restored.state.volumes().stopped_for(db, FIRST).is_none()
    );
}

#[test]
fn a_node_that_was_rolled_back_does_not_supersede_its_backups() {
    let (mut cluster, service) = with_database();
    let change = VolumeChange::BackedUp { at: cluster.now };
    cluster.accept(CommandKind::Volumes(VolumeCommand { service, slot: FIRST, change }));
    let node = cluster.node("n1");
    let drawn_from = cluster.state.node(node).unwrap().modified_revision;
    cluster.accept(CommandKind::Recovery(RecoveryCommand::ResetIncarnation { node, drawn_from }));
    assert_eq!(cluster.state.volumes().backups_of(service, FIRST).last, None);
}

#[test]
fn a_node_stays_ahead_until_a_recovery_opens() {
    let mut cluster = with_database().0;
    let (node, common) = (cluster.node("n1"), Revision(3));
    cluster.accept(CommandKind::Recovery(RecoveryCommand::MarkAhead { node, common: Some(common) }));
    let stored = skein_msgpack::to_vec(&cluster.state).unwrap();
    let loaded: ClusterState = skein_msgpack::from_slice(&stored).unwrap();
    assert_eq!(loaded.settings().nodes_ahead, [(node, common)].into());
    assert!(restore(&cluster, &cluster).state.settings().nodes_ahead.is_empty());
}

fn mounting(name: &str, volumes: &[&str]) -> ServiceSpec {
    let mount = |name: &&str| Mount {
        kind: MountKind::Volume,
        source: (*name).to_owned(),
        target: format!("/{name}"),
        read_only: false,
        options: MountOptions::default(),
    };
    let mut spec = replicated(name, 1);
    spec.container.mounts = volumes.iter().map(mount).collect();
    spec
}

fn compare(restored: &Cluster, held: &[HeldInstance]) -> RecoveryComparison {
    RecoveryComparison::new(&restored.state, &nodes(&restored.state), held)
}

#[test]
fn stopped_replicas_follow_volumes_that_moved_after_the_backup() {
    for is_running in [true, false] {
        let mut backup = Cluster::unformed(1);
        backup.state.level = FeatureLevel::FIFTH;
        let specs = [mounting("db", &["a"]), mounting("tool", &["a"]), mounting("both", &["a", "b"])];
        let services = specs.map(|spec| backup.create(spec));
        backup.settle();
        let (old, new) = (backup.node("n1"), backup.add_node(node("n2")));
        let mut moved = held(&backup);
        moved.retain(|one| one.id == backup.live(services[0])[0].id);
        (moved[0].id, moved[0].node) = (InstanceId::from_random(9), new);
        if !is_running {
            let observed = &mut moved[0].observed;
            (observed.progress.phase, observed.exit_code) = (InstancePhase::Stopped, Some(143));
            observed.at = backup.now + Duration::from_mins(1);
        }
        let mut restored = restore(&backup, &backup);
        let comparison = compare(&restored, &moved);
        let shown = show(&restored.state, &comparison);
        assert!(
            ["Start both.1@n1 !", "Start tool.1@n2"].iter().all(|one| shown.iter().any(|row| row == one)),
            "{shown:?}"
        );
        restored.accept(CommandKind::Recovery(comparison.finish()));
        assert_eq!(
            services.map(|id| restored.state.volumes().pinned_node(id, FIRST)),
            [new, new, old].map(Some)
        );
        assert_eq!(invariant::check(&restored.state), []);
    }
}

#[test]
fn an_adopted_instance_keeps_its_anonymous_volumes_and_its_age() {
    let mut backup = Cluster::unformed(1);
    backup.state.level = FeatureLevel::FIFTH;
    let mut now = backup.clone();
    let first = now.create(replicated("db", 1));
    now.settle();
    let (name, target) = ("db.1.g1-old".to_owned(), "/data".to_owned());
    let expected = BTreeMap::from([(target.clone(), name.clone())]);
    let volume =
        ObservedVolume { name, target, anonymous: true, origin: String::new(), conflicts: Vec::new() };
    now.report_change(now.live(first)[0].id, |observed| observed.volumes = vec![volume]);
    now.pass(Duration::from_hours(1));
    let mut restored = restore(&backup, &now);
    let db = restored.create(replicated("db", 1));
    finish_with(&mut restored, &held(&now));
    assert!(restored.live(db)[0].created_at < restored.now);
    let assigned = |cluster: &Cluster| {
        let own = held(cluster).into_iter().find(|one| one.id == cluster.live(db)[0].id);
        own.unwrap().assignment.unwrap().anonymous_volumes.clone()
    };
    assert_eq!(assigned(&restored), expected);
    restored.update(db, with_image(replicated("db", 1), "skein-sample:2"));
    restored.settle();
    assert!(assigned(&restored).is_empty(), "a new version has new volumes");
}

#[test]
fn scheduled_runs_since_the_backup_are_not_repeated() {
    let mut backup = Cluster::new(1);
    let mode = ServiceMode::Job { completions: 1, parallelism: 0 };
    let mut spec = ServiceSpec { mode, schedule: Some(Schedule::new("@hourly")), ..replicated("bill", 1) };
    spec.restart.condition = RestartCondition::OnFailure;
    let bill = backup.create(spec);
    let mut restored = restore(&backup, &backup);
    assert_eq!(skipped_runs(&restored.state, restored.now), None);
    restored.pass(Duration::from_hours(3));
    restored.accept(CommandKind::Plan(skipped_runs(&restored.state, restored.now).unwrap()));
    finish_with(&mut restored, &[]);
    assert!(restored.state.events().any(|event| event.message.starts_with("bill missed 3 scheduled runs")));
    for expected in [0, 1] {
        restored.plan_out();
        assert_eq!(restored.state.runs_of(bill).count(), expected);
        restored.pass(Duration::from_hours(1));
    }
}

#[test]
fn a_reverted_secret_or_label_requires_confirmation() {
    let set_secret = |cluster: &mut Cluster, content: u8| {
        cluster.pass(Duration::from_mins(1));
        let id = ConfigId::from_random(cluster.bits());
        cluster.accept(CommandKind::Access(AccessCommand::SetSecret {
            id,
            name: "password".to_owned(),
            labels: BTreeMap::new(),
            sealed: vec![content; 8].into(),
            fingerprint: Digest([content; 32]),
            create_only: false,
            defer_rollout: false,
            keeps_results: false,
            cluster_key: None,
        }));
    };
    let (mut backup, mut spec) = (Cluster::unformed(1), replicated("db", 1));
    backup.state.level = FeatureLevel::FIFTH;
    set_secret(&mut backup, 1);
    let (config, target) = ("password".to_owned(), String::new());
    let mount =
        ConfigMount { config, id: None, target, uid: 0, gid: 0, mode: None, template: false, secret: true };
    spec.container.configs.push(mount);
    let db = backup.create(spec.clone());
    backup.settle();
    let mut now = backup.clone();
    set_secret(&mut now, 2);
    now.settle();
    let mut restored = restore(&backup, &now);
    let shown = |restored: &Cluster| show(&restored.state, &compare(restored, &held(&now)));
    assert_eq!(shown(&restored), ["Adopt db.1@n1 !"]);
    set_secret(&mut restored, 2);
    assert_eq!(shown(&restored), ["Adopt db.1@n1"]);
    spec.placement.constraints.push("node.labels.disk == ssd".parse().unwrap());
    restored.update(db, spec);
    assert_eq!(shown(&restored), ["Adopt db.1@n1 !"]);
}

#[test]
fn a_single_attempt_is_not_repeated_unless_a_node_still_runs_it() {
    for (is_held, is_rebuilt) in [(true, false), (false, false), (false, true)] {
        let (mut backup, mut spec) = (Cluster::unformed(1), replicated("bill", 1));
        backup.state.level = FeatureLevel::FIFTH;
        spec.mode = ServiceMode::Job { completions: 1, parallelism: 0 };
        (spec.restart.condition, spec.job.backoff_limit) = (RestartCondition::None, 0);
        let id = backup.create(spec);
        backup.settle();
        let mut restored = restore(&backup, &backup);
        if is_rebuilt {
            remove_first_node(&mut restored);
        }
        finish_with(&mut restored, &if is_held { held(&backup) } else { Vec::new() });
        let run = restored.state.service(id).unwrap().job.clone().unwrap();
        assert_eq!(run.reason == MAY_HAVE_RUN, !is_held);
    }
}

#[test]
fn a_single_attempt_does_not_repeat_the_slot_of_a_removed_node() {
    for (parallelism, is_removed, fails) in [(0, true, true), (0, false, false), (1, true, false)] {
        let (mut backup, mut spec) = (Cluster::unformed(2), replicated("bill", 1));
        backup.state.level = FeatureLevel::FIFTH;
        spec.mode = ServiceMode::Job { completions: 2, parallelism };
        (spec.restart.condition, spec.job.backoff_limit) = (RestartCondition::None, 0);
        let id = backup.create(spec);
        backup.settle();
        let kept = backup.state.instances_in(id, Slot::Number(1)).find_map(|one| one.node).unwrap();
        let (mut restored, mut held) = (restore(&backup, &backup), held(&backup));
        if is_removed {
            let lost = nodes(&backup.state).into_iter().find(|node| *node != kept).unwrap();
            restored.accept(CommandKind::DeleteNode { id: lost, expected: None, force: true });
            held.retain(|one| one.node == kept);
        }
        finish_with(&mut restored, &held);
        assert_eq!(restored.state.service(id).unwrap().runs_now(), !fails);
    }
}

#[test]
fn the_data_of_an_unknown_stopped_container_requires_confirmation() {
    let backup = Cluster::new(1);
    let mut now = backup.clone();
    now.create(replicated("db", 1));
    now.settle();
    let (name, target, mut stopped) = ("db.1.g1-0".to_owned(), "/data".to_owned(), held(&now));
    stopped[0].observed.volumes =
        vec![ObservedVolume { name, target, anonymous: true, origin: String::new(), conflicts: Vec::new() }];
    stopped[0].observed.progress.phase = InstancePhase::Stopped;
    let mut restored = restore(&backup, &now);
    assert_eq!(show(&restored.state, &compare(&restored, &stopped)), ["Remove db.1@n1 !"]);
    restored.create(mounting("db", &["db.1.g1-0"]));
    assert!(compare(&restored, &stopped).findings.is_empty());
}

#[test]
fn a_rebuild_holds_a_service_that_got_its_volume_after_the_backup() {
    let mut backup = Cluster::unformed(1);
    backup.state.level = FeatureLevel::FIFTH;
    let db = backup.create(replicated("db", 1));
    backup.settle();
    let mut restored = restore(&backup, &backup);
    remove_first_node(&mut restored);
    restored.update(db, database("db"));
    finish_with(&mut restored, &[]);
    assert!(restored.state.volumes().stopped_for(db, FIRST).is_some());
}

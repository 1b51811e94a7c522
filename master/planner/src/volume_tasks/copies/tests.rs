//! Examples of clones, drills and rehearsals with dumps and checks. The cluster simulator adds faults.

mod updates;

use skein_common::{
    ClusterId, OperationId, ServiceId, VolumeTaskId,
    instance::{InstancePhase, Slot},
    node::Liveness,
    service::{BackupMethod, BackupPolicy, MountKind, STACK_LABEL},
};
use skein_master_state::{
    FeatureLevel,
    storage::{
        copies::{Drill, DrillOutcome},
        operations::OperationState,
        volume_backups::VolumeChange,
        volume_tasks::{TaskStep, VolumeTask, VolumeWork},
    },
    workloads::deployments::{DeploymentOutcome, DeploymentResult, DeploymentVerdict, ServiceFailure},
};

use super::*;
use crate::{
    deployments::DeploymentJudge,
    testing::{Cluster, GIB, Planning as _, with_image},
    volume_tasks::{StepResult, change, tests::with_volumes},
};

/// A leader whose agents do what they are asked.
struct Site {
    cluster: Cluster,
    survey: CopySurvey,
    /// The volumes that restores have written, by node.
    written: BTreeSet<(NodeId, String)>,
    /// Whether `app` of the copy had an instance when the dump was loaded.
    loaded_late: Option<bool>,
    check: Result<(), String>,
}

fn words(text: &str) -> Vec<String> {
    text.split(' ').map(str::to_owned).collect()
}

/// A database with a dump and a check, and an application with a fixed volume name and a host path.
fn shop() -> Vec<ServiceSpec> {
    let (mut db, mut app) =
        (with_volumes("shop_db", &["shop_rows"]), with_volumes("shop_app", &["fixed", "media"]));
    let method = BackupMethod::Dump { dump: words("dump"), load: words("load") };
    db.backup = Some(Box::new(BackupPolicy { method, check: words("check"), ..BackupPolicy::default() }));
    (app.container.mounts[1].kind, app.container.mounts[1].source) =
        (MountKind::Bind, "/srv/media".to_owned());
    app.backup = Some(Box::default());
    let mut specs = vec![db, app];
    specs.iter_mut().for_each(|spec| spec.labels.extend([(STACK_LABEL.to_owned(), "shop".to_owned())]));
    specs
}

fn deployment(specs: Vec<ServiceSpec>) -> DeployStack {
    DeployStack {
        stack: "shop".to_owned(),
        services: specs.into_iter().map(Arc::new).collect(),
        ..Default::default()
    }
}

impl Site {
    fn new(specs: Vec<ServiceSpec>) -> Self {
        let mut cluster = Cluster::routed(2);
        let (id, level) = (ClusterId::from_random(1), FeatureLevel::NEWEST);
        cluster.accept(CommandKind::FormCluster { id, level, routed: true });
        let mut config = cluster.state.settings().config.clone();
        Arc::make_mut(&mut config).volume_backups.location = Some("/backup".to_owned());
        cluster.accept(CommandKind::ConfigureCluster { expected: None, config });
        cluster.accept(CommandKind::DeployStack(Arc::new(deployment(specs))));
        let (survey, written) = Default::default();
        let mut site = Self { cluster, survey, written, loaded_late: None, check: Ok(()) };
        site.run_until(|_| false);
        for service in site.cluster.state.clone().services().filter(|one| one.spec.has_local_volumes()) {
            site.save(service.id);
            let saved =
                change((service.id, Slot::Number(1)), VolumeChange::BackedUp { at: site.cluster.now });
            site.commit(site.planner().record(vec![saved]));
        }
        site
    }

    fn planner(&self) -> VolumePlanner {
        let (state, tasks) =
            (Arc::new(self.cluster.state.clone()), self.cluster.state.volume_tasks().clone());
        let (agents, calls) =
            (state.nodes().map(|node| node.id).collect(), tasks.all().map(|task| task.id).collect());
        VolumePlanner { state, tasks, agents, calls, starts: Arc::default(), now: self.cluster.now }
    }

    fn commit(&mut self, next: Transition) {
        self.cluster.accept(CommandKind::VolumeTask(next.update));
    }

    fn save(&mut self, id: ServiceId) -> Snapshot {
        let (state, slot) = (self.cluster.state.clone(), Slot::Number(1));
        let (service, node) = (state.service(id).unwrap(), state.volumes().content_node(id, slot).unwrap());
        let snapshot = Snapshot {
            id: self.cluster.bits().to_string(),
            created_at: self.cluster.now,
            service: service.spec.name.clone(),
            slot: 1,
            volumes: state.volumes().backup_contents(service, slot, node),
            ..Snapshot::default()
        };
        self.survey.backups.push(snapshot.clone());
        snapshot
    }

    fn perform(&mut self, task: &VolumeTask) -> StepResult {
        let mut snapshots = Vec::new();
        match (&task.work, task.step) {
            (VolumeWork::Backup { service, .. }, TaskStep::Saving) => snapshots.push(self.save(*service)),
            (VolumeWork::Restore(work), TaskStep::Writing) => {
                self.written.extend(work.volumes.iter().map(|name| (task.node, name.clone())));
            }
            (_, TaskStep::Loading) => {
                let app = self.cluster.state.service_by_name("copy_app");
                self.loaded_late = Some(app.is_some_and(|app| !self.cluster.live(app.id).is_empty()));
            }
            _ => {}
        }
        StepResult::Done { snapshots, warnings: Vec::new(), moved_aside: Vec::new() }
    }

    /// The next transition that the leader's loops would commit.
    fn lead(&mut self) -> Option<Transition> {
        let planner = self.planner();
        let next = planner.next(VolumeTaskId::from_random(self.cluster.bits()));
        let check = planner.due_checks().next();
        let next = next.or_else(|| planner.checked(&check?, self.check.clone(), &words("no rows")));
        let next = next.or_else(|| {
            let task = planner.tasks.active().find(|task| task.step.needs_agent())?;
            planner.report(task.id, task.version, self.perform(task))
        });
        next.or_else(|| {
            let (seal, mut nodes) = planner.removed_copies().pop()?;
            nodes.retain(|node| planner.state.node(*node).unwrap().liveness == Liveness::Ready);
            let found = nodes.iter().find_map(|&node| {
                let listed = self.written.iter().filter(|one| one.0 == node).map(|one| one.1.clone());
                let listed = Vec::from_iter(listed.chain(words("fixed shop_rows copy2_rows")));
                Some((node, planner.volumes_of_copy(&seal, node, &listed).pop_first()?))
            });
            let Some((node, volume)) = found else {
                return planner.forget_copy(&seal, &BTreeSet::from_iter(nodes));
            };
            assert!(volume.starts_with(&format!("{}_", seal.stack)), "{volume} is deleted");
            self.written.remove(&(node, volume.clone()));
            Some(planner.record(vec![VolumeEffect::VolumeDeleted { node, volume }]))
        })
    }

    /// Stops after a minute and a half in which the leader had nothing to do.
    fn run_until(&mut self, mut is_reached: impl FnMut(&Self) -> bool) -> bool {
        let mut idle = 0;
        for _ in 0..500 {
            if idle == 15 {
                return false;
            }
            self.cluster.settle();
            if is_reached(self) {
                return true;
            }
            for draft in DeploymentJudge::default().pass(&self.cluster.state, self.cluster.now, 1) {
                self.cluster.accept(CommandKind::ConcludeDeployment(Arc::new(draft.verdict)));
            }
            let next = self.lead();
            idle = if next.is_some() { 0 } else { idle + 1 };
            self.cluster.pass(Duration::from_secs(if next.is_some() { 0 } else { 6 }));
            next.into_iter().for_each(|next| self.commit(next));
        }
        panic!("the leader finds no rest: {:?}", self.cluster.state.volume_tasks());
    }

    fn request(&mut self, purpose: CopyPurpose) -> CopyRequest {
        let key = OperationKey { id: OperationId::from_random(self.cluster.bits()), fingerprint: 0 };
        CopyRequest { name: "copy".to_owned(), ..CopyRequest::new(key, purpose, "shop".to_owned()) }
    }

    fn start(&mut self, request: &CopyRequest) -> Result<OperationId, String> {
        let plan = self.planner().plan_copy(request, &self.survey)?;
        self.commit(self.planner().start_copy(&plan));
        Ok(plan.operation.id)
    }

    fn begin(&mut self, purpose: CopyPurpose) -> OperationId {
        let request = self.request(purpose);
        self.start(&request).unwrap()
    }

    fn finish(&mut self, id: OperationId) -> Operation {
        self.run_until(|_| false);
        self.cluster.state.volume_tasks().operation(id).unwrap().clone()
    }

    fn drill(&mut self) -> Drill {
        let id = self.begin(CopyPurpose::Drill);
        self.finish(id);
        self.assert_no_copy();
        self.cluster.state.volume_tasks().drills_of("shop").unwrap().last.clone().unwrap()
    }

    fn assert_no_copy(&self) {
        let state = &self.cluster.state;
        assert_eq!((state.seals().count(), &self.written), (0, &BTreeSet::new()));
        assert!(state.services().all(|one| one.spec.stack() == "shop"));
        assert!(state.volumes().all_data().all(|(owner, _)| owner.starts_with("shop_")));
    }
}

#[test]
fn a_drill_loads_the_dump_before_the_rest_starts_and_claims_only_what_it_saw() {
    let mut site = Site::new(shop());
    let drill = site.drill();
    assert_eq!((drill.outcome, site.loaded_late), (DrillOutcome::Checked, Some(false)), "{drill:?}");
    assert!(drill.restore_time > Some(Duration::ZERO));
    assert_eq!(site.survey.backups.len(), 2, "a drill takes no backup");

    site.check = Err("the command exited with status 1".to_owned());
    let drill = site.drill();
    assert_eq!(drill.problem, "check of copy_db: the command exited with status 1");
    assert_eq!(
        (drill.outcome, drill.restore_time, drill.log),
        (DrillOutcome::Failed, None, words("no rows"))
    );

    let mut specs = shop();
    specs[0].networking.needs_internet = true;
    let drill = Site::new(specs).drill();
    assert_eq!(drill.outcome, DrillOutcome::Started);
    assert_eq!(drill.not_tested, ["shop_db: it cannot start without the internet"]);
}

#[test]
fn data_without_a_backup_fails_a_drill_and_is_a_warning_for_a_clone() {
    let mut specs = shop();
    specs[1].backup = Some(Box::new(BackupPolicy { volumes: words("fixed"), ..BackupPolicy::default() }));
    let mut site = Site::new(specs);
    let drill = site.drill();
    assert_eq!(drill.outcome, DrillOutcome::Failed);
    assert!(drill.problem.contains("no backup has /media of shop_app.1"), "{drill:?}");
    let request = site.request(CopyPurpose::Clone);
    assert_eq!(site.planner().plan_copy(&request, &site.survey).unwrap().uncovered.len(), 1);
}

#[test]
fn a_drill_lists_the_data_of_a_service_that_has_opted_out() {
    let mut site = Site::new(shop());
    let mut cache = with_volumes("shop_cache", &["shop_cached"]);
    let labels = [(STACK_LABEL, "shop"), (skein_common::service::BACKUP_LABEL, "false")];
    cache.labels.extend(labels.map(|(label, value)| (label.to_owned(), value.to_owned())));
    site.cluster.accept(CommandKind::DeployStack(Arc::new(deployment([shop(), vec![cache]].concat()))));
    site.run_until(|_| false);
    let drill = site.drill();
    assert_eq!(drill.outcome, DrillOutcome::Checked, "{drill:?}");
    assert!(drill.not_tested[0].contains("of shop_cache.1"), "{drill:?}");
    assert_eq!(["shop", "blog"].map(|stack| site.planner().is_new_stack(stack)), [false, true]);
}

#[test]
fn a_clone_takes_a_backup_and_stays_until_it_expires() {
    let mut site = Site::new(shop());
    let request = CopyRequest { ttl: Some(Duration::from_hours(1)), ..site.request(CopyPurpose::Clone) };
    let id = site.start(&request).unwrap();
    assert_eq!(site.finish(id).state(), OperationState::Succeeded);
    let written: Vec<_> = site.written.iter().map(|(_, name)| name.as_str()).collect();
    assert_eq!((written, site.survey.backups.len()), (vec!["copy__fixed", "copy_path.srv.media"], 4));
    assert!(site.start(&request).unwrap_err().contains("the copy copy exists"));

    let node = site.written.first().unwrap().0;
    site.cluster.judge(node, Liveness::Down);
    site.cluster.pass(Duration::from_hours(1));
    site.run_until(|_| false);
    assert!(site.cluster.state.seal("copy").is_some(), "the node still has its volumes");
    site.cluster.judge(node, Liveness::Ready);
    site.run_until(|_| false);
    site.assert_no_copy();
}

#[test]
fn a_failed_rehearsal_keeps_its_log_and_leaves_production_alone() {
    for keeps_failed in [false, true] {
        let mut site = Site::new(shop());
        let before = site.planner().specs_of("shop");
        let release = Some(deployment(vec![with_image(shop().remove(1), "app:2")]));
        let request = CopyRequest { release, keeps_failed, ..site.request(CopyPurpose::Rehearsal) };
        let id = site.start(&request).unwrap();
        let app = |site: &Site| site.cluster.state.service_by_name("copy_app").cloned();
        assert!(site.run_until(|site| app(site).is_some_and(|app| app.spec.container.image == "app:2")));
        let instance = site.cluster.live(app(&site).unwrap().id).remove(0);
        assert_eq!((instance.observed.progress.phase, site.loaded_late), (InstancePhase::Ready, Some(false)));
        let log = (0..100).map(|line| line.to_string()).collect();
        let failures = vec![ServiceFailure { log, ..ServiceFailure::default() }];
        let result =
            DeploymentResult { outcome: DeploymentOutcome::Failed, reason: "it exited".to_owned(), failures };
        let revision = site.cluster.state.deployments("copy").last().unwrap().revision;
        let verdict = DeploymentVerdict { stack: "copy".to_owned(), revision, result, rollback: None };
        site.cluster.accept(CommandKind::ConcludeDeployment(Arc::new(verdict)));
        let next = site.lead().unwrap();
        site.commit(next);
        let operation = site.finish(id);
        let failed = operation.steps.iter().find(|step| step.state == OperationState::Failed).unwrap();
        assert!(failed.message.starts_with("it exited") && failed.message.contains("needs_internet"));
        assert_eq!((failed.log.len(), failed.log[19].as_str()), (20, "99"));
        assert_eq!(
            failed.work,
            StepWork::Copy(CopyStep::Start(None)),
            "the history does not keep the release"
        );
        assert_eq!((app(&site).is_some(), site.planner().specs_of("shop")), (keeps_failed, before));
    }
}

#[test]
fn a_drill_that_is_canceled_after_any_transition_leaves_nothing_and_has_no_outcome() {
    for transitions in 0.. {
        let mut site = Site::new(shop());
        let id = site.begin(CopyPurpose::Drill);
        let last = site.cluster.state.volume_tasks().sequence + transitions;
        site.run_until(|site| site.cluster.state.volume_tasks().sequence >= last);
        let Some(cancel) = site.planner().cancel_operation(id, "canceled") else {
            return assert!(transitions > 12, "{transitions}");
        };
        site.commit(cancel);
        let is_canceled = site.finish(id).state() == OperationState::Canceled;
        site.assert_no_copy();
        let drills = site.cluster.state.volume_tasks().drills_of("shop").unwrap();
        assert_eq!((drills.last.is_none(), drills.postponed.is_some()), (is_canceled, is_canceled));
    }
}

#[test]
fn a_copy_needs_room_and_gives_way() {
    let mut site = Site::new(shop());
    let nodes: Vec<_> = site.cluster.state.nodes().map(|node| node.id).collect();
    let hosts = |free: u64| {
        let host =
            HostUsage { memory_bytes: 8 * GIB - free, memory_total_bytes: 8 * GIB, ..HostUsage::default() };
        nodes.iter().map(|node| (*node, host)).collect::<BTreeMap<_, _>>()
    };
    let request = site.request(CopyPurpose::Drill);
    site.survey.memory = site.cluster.state.instances().map(|one| (one.id, GIB)).collect();
    site.survey.hosts = hosts(GIB);
    assert!(site.start(&request).unwrap_err().contains("needs 2048 MiB of memory"));
    site.survey.hosts = hosts(4 * GIB);
    site.survey.full = nodes.iter().map(|node| (*node, "the disk is full".to_owned())).collect();
    assert_eq!(site.start(&request), Err("the disk is full".to_owned()));
    site.survey.full.clear();
    let id = site.start(&request).unwrap();
    assert!(site.start(&request).unwrap_err().contains("only one runs at a time"));
    assert!(site.run_until(|site| site.loaded_late.is_some()));
    assert_eq!(site.planner().give_way(&hosts(GIB)), None);
    site.commit(site.planner().give_way(&hosts(GIB / 16)).unwrap());
    assert!(site.finish(id).canceled.unwrap().contains("production needs the memory of n"));
    site.assert_no_copy();

    let id = site.begin(CopyPurpose::Clone);
    site.finish(id);
    assert_eq!(site.planner().give_way(&hosts(GIB)), None);
    site.commit(site.planner().give_way(&hosts(GIB / 16)).unwrap());
    assert_eq!(site.planner().give_way(&hosts(GIB / 16)), None);
    site.run_until(|_| false);
    let stopped = site.cluster.state.services_of_stack("copy").filter(|one| one.is_stopped());
    assert_eq!((stopped.count(), site.written.len()), (2, 2), "a finished clone keeps its data");
}

#[test]
fn drills_follow_their_schedule() {
    let mut site = Site::new(shop());
    assert_eq!(site.planner().due_drill(), None);
    let mut config = site.cluster.state.settings().config.clone();
    Arc::make_mut(&mut config).volume_backups.drill = Some("@weekly".to_owned());
    site.cluster.accept(CommandKind::ConfigureCluster { expected: None, config });
    let is_due_after = |site: &mut Site, hours| {
        site.cluster.pass(Duration::from_hours(hours));
        site.planner().due_drill().is_some_and(|stack| stack == "shop")
    };
    assert!(is_due_after(&mut site, 0));
    site.commit(site.planner().record(vec![site.planner().postponement("shop", "no room")]));
    assert_eq!([5, 1].map(|hours| is_due_after(&mut site, hours)), [false, true]);
    site.drill();
    assert_eq!([1, 7 * 24].map(|hours| is_due_after(&mut site, hours)), [false, true]);
}

#[test]
fn a_path_inside_another_is_refused_on_an_engine_without_subpaths() {
    let mut specs = shop();
    let mut inner = specs[1].container.mounts[1].clone();
    (inner.source, inner.target) = ("/srv/media/cache".to_owned(), "/cache".to_owned());
    specs[1].container.mounts.push(inner);
    let mut site = Site::new(specs);
    for (engine, is_refused) in [("docker 20.10.24+dfsg1", true), ("docker 26.1.5", false)] {
        for node in site.cluster.state.clone().nodes() {
            let mut description = skein_master_state::testing::node(&node.description.name);
            engine.clone_into(&mut description.runtime_version);
            let (id, description) = (node.id, Arc::new(description));
            site.cluster.accept(CommandKind::RegisterNode {
                id,
                description,
                incarnation: 1,
                replaces: None,
            });
        }
        let request = site.request(CopyPurpose::Clone);
        let refusal = site.planner().plan_copy(&request, &site.survey).err();
        assert_eq!(refusal.map(|text| text.contains("needs Docker 26")), is_refused.then_some(true));
    }
}

//! Backups and restores of whole stacks, including a simulation of restores under faults.

use std::collections::BTreeMap;

use skein_common::{OperationId, access::Caller, random::SplitMix64};
use skein_master_state::storage::operations::{Operation, OperationState, StepWork};

use super::*;
use crate::volume_tasks::{
    stack_backup::{RELEASE_WAIT, delays_release, is_release},
    stack_points,
    stack_restore::StackRestoreRequest,
};

const KEYS: [&str; 3] = ["cache", "db", "web"];

fn key() -> OperationKey {
    OperationKey { id: OperationId::from_random(7), fingerprint: 0 }
}

fn spec_in(stack: &str, key: &str, cron: &str) -> ServiceSpec {
    let mut spec = with_volumes(&format!("{stack}_{key}"), &[&format!("{stack}_{key}-data")]);
    spec.labels.insert(STACK_LABEL.to_owned(), stack.to_owned());
    spec.backup = Some(Box::new(BackupPolicy { cron: cron.to_owned(), ..BackupPolicy::default() }));
    spec
}

/// One node runs all services.
fn shop(cron: &str) -> (Leader, [ServiceId; 3]) {
    let mut cluster = Cluster::new(1);
    let (id, level) = (ClusterId::from_random(1), FeatureLevel::NEWEST);
    cluster.accept(CommandKind::FormCluster { id, level, routed: false });
    set_location(&mut cluster);
    let services = KEYS.map(|key| cluster.create(spec_in("shop", key, cron)));
    cluster.settle();
    (Leader(cluster), services)
}

fn saved(key: &str, group: &str, minute: u64) -> Snapshot {
    Snapshot {
        id: format!("{key}{minute}"),
        created_at: EPOCH + Duration::from_mins(minute),
        cluster: ClusterId::from_random(1).to_string(),
        stack: "shop".to_owned(),
        service: format!("shop_{key}"),
        slot: 1,
        volumes: vec![format!("shop_{key}-data")],
        group: group.to_owned(),
        simultaneous_count: 3,
        ..Snapshot::default()
    }
}

fn operation(leader: &Leader) -> Operation {
    leader.0.state.volume_tasks().operation(key().id).unwrap().clone()
}

fn plan_restore(leader: &Leader, stack: &str) -> Result<(Operation, Vec<String>), String> {
    let request = StackRestoreRequest { key: key(), stack, from: "shop", at: None, caller: &Caller::Root };
    leader.planner().plan_stack_restore(&request, &KEYS.map(|key| saved(key, "g", 0)))
}

/// Opens the repository for the three backups, and returns them.
fn open_all(leader: &mut Leader) -> Vec<VolumeTaskId> {
    leader.settle();
    for _ in KEYS {
        leader.complete(TaskStep::Opening);
    }
    let saving = leader.0.state.volume_tasks().active().filter(|task| task.step == TaskStep::Saving);
    saving.map(|task| task.id).collect()
}

#[test]
fn scheduled_backups_of_a_stack_share_one_pause_and_leave_no_operation() {
    let (mut leader, _) = shop("@hourly");
    let saving = open_all(&mut leader);
    assert_eq!(Vec::from_iter(saving.iter().map(|id| leader.planner().pause_partners(*id).len())), [3; 3]);
    for _ in KEYS {
        leader.respond(TaskStep::Saving);
    }
    assert_eq!(leader.0.state.volume_tasks().operations().count(), 0);
}

#[test]
fn only_a_new_image_of_a_service_with_scheduled_backups_is_a_release() {
    for (cron, image, expected) in [("@hourly", "db:2", true), ("@hourly", "", false), ("off", "db:2", false)]
    {
        let (mut leader, [_, db, _]) = shop(cron);
        let (before, mut spec) = (leader.0.state.clone(), spec_in("shop", "db", cron));
        spec.container.stop_grace += Duration::from_secs(1);
        if !image.is_empty() {
            image.clone_into(&mut spec.container.image);
        }
        leader.0.accept(CommandKind::UpdateService { id: db, expected: None, spec: spec.into() });
        assert_eq!(is_release(&before, &leader.0.state, "shop_db"), expected, "{cron} {image}");
    }
}

#[test]
fn a_release_waits_neither_for_an_upload_nor_beyond_its_limit() {
    let (mut leader, services) = shop("@hourly");
    let planned = leader.planner().plan_stack_backup(key(), "shop", &["shop_db".to_owned()]).unwrap();
    leader.commit(leader.planner().start_operation(planned));
    let saving = open_all(&mut leader);
    assert!(leader.planner().wait_for_partners(saving[0]) <= RELEASE_WAIT / 2);
    assert_eq!(operation(&leader).steps[0].target, "shop_db.1");
    leader.commit(leader.planner().record_capture(saving[0]).unwrap());
    assert_eq!(operation(&leader).steps.iter().filter(|step| delays_release(step)).count(), 2);
    leader.0.pass(RELEASE_WAIT);
    assert_eq!(leader.steps_without_agents(), [TaskStep::Saving], "the upload continues");
    assert!(!operation(&leader).steps.iter().any(delays_release));
    assert!(services.iter().all(|id| leader.0.state.volumes().backups_of(*id, SLOT).failure.is_none()));
}

#[test]
fn a_restore_prefers_recent_backups_that_were_taken_together() {
    let (leader, _) = shop("off");
    let chosen = |later: &[Snapshot], at: u64| {
        let all = [&KEYS.map(|key| saved(key, "a", 10))[..], later].concat();
        let chosen =
            stack_points::choose(&leader.0.state, "shop", &all, Some(EPOCH + Duration::from_mins(at)));
        let ids = Vec::from_iter(chosen.iter().map(|one| one.id.as_str())).join(" ");
        (ids, stack_points::is_simultaneous(&Vec::from_iter(&chosen)))
    };
    let (first, whole) = (("cache10 db10 web10".to_owned(), true), KEYS.map(|key| saved(key, "b", 70)));
    assert_eq!(chosen(&whole, 999), ("cache70 db70 web70".to_owned(), true));
    assert_eq!(chosen(&whole, 69), first);
    assert_eq!(chosen(&whole[..2], 999), first, "one backup of the later point has failed");
    assert_eq!(chosen(&[saved("db", "", 500)], 999), ("cache10 db500 web10".to_owned(), false));
}

#[test]
fn a_restore_into_another_stack_writes_only_its_own_volumes() {
    let (mut leader, _) = shop("off");
    leader.deploy(spec_in("test", "db", "off"));
    let (planned, warnings) = plan_restore(&leader, "test").unwrap();
    let written = planned.steps.iter().filter_map(|step| {
        let StepWork::Replace(work) = &step.work else { return None };
        Some(leader.planner().replacement(&Caller::Root, work).unwrap()?.0.volumes)
    });
    assert_eq!(Vec::from_iter(written), [["test_db-data"]]);
    assert_eq!(warnings.iter().filter(|text| text.contains("does not exist")).count(), 2);

    let mut sharer = spec_in("other", "db", "off");
    sharer.container.mounts = spec_in("shop", "db", "off").container.mounts;
    leader.deploy(sharer);
    assert!(plan_restore(&leader, "other").unwrap_err().contains("shop_db.1 of another stack"));
}

#[test]
fn a_host_path_is_restored_into_that_of_another_stack_unless_they_overlap() {
    for (path, expected) in [("/srv/test", Some("test_host.srv.test")), ("/srv/shop/test", None)] {
        let (mut leader, _) = shop("off");
        let [_, into] = [("shop", "/srv/shop"), ("test", path)].map(|(stack, source)| {
            let mut spec = spec_in(stack, "files", "off");
            let mount = &mut spec.container.mounts[0];
            (mount.kind, mount.source) = (skein_common::service::MountKind::Bind, source.to_owned());
            "/files".clone_into(&mut mount.target);
            leader.0.create(spec)
        });
        let backup = Snapshot { volumes: vec!["shop_host.srv.shop".to_owned()], ..saved("files", "g", 0) };
        let state = &leader.0.state;
        let found =
            crate::volume_tasks::restore::target_volumes(state, state.service(into).unwrap(), SLOT, &backup);
        assert_eq!(found.ok().map(|names| names.concat()).as_deref(), expected);
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Content {
    Current,
    Partial,
    Restored,
}

/// Returns the outcome, and whether the stack runs afterward.
fn simulate_restore(seed: u64) -> (OperationState, bool) {
    let (mut random, (mut leader, services)) = (SplitMix64::new(seed), shop("off"));
    let mut data = BTreeMap::from(services.map(|id| (id, Content::Current)));
    leader.commit(leader.planner().start_operation(plan_restore(&leader, "shop").unwrap().0));
    let runs = |leader: &Leader| {
        services.iter().any(|id| leader.0.state.instances_of(*id).any(|one| one.occupies().is_some()))
    };
    while operation(&leader).is_active() {
        let (id, planner) = (VolumeTaskId::from_random(leader.0.bits()), leader.planner());
        let next = match random.below(60) {
            0 => planner.cancel_operation(key().id, "canceled"),
            // A new leader has no open calls.
            1 | 2 => VolumePlanner { calls: BTreeSet::new(), ..planner }.next(id),
            3..=20 => planner.tasks.active().find(|task| task.step == TaskStep::Writing).and_then(|task| {
                let content = data.get_mut(&task.work.replica()?.0)?;
                let failed = |unchanged| StepResult::Failed { reason: "disk error".to_owned(), unchanged };
                let done =
                    StepResult::Done { snapshots: Vec::new(), warnings: Vec::new(), moved_aside: Vec::new() };
                let (result, written) = match random.below(10) {
                    0 => (failed(true), *content),
                    1 => (failed(false), Content::Partial),
                    _ => (done, Content::Restored),
                };
                *content = written;
                planner.report(task.id, task.version, result)
            }),
            21..=40 => planner.next(id),
            _ => {
                leader.0.settle();
                None
            }
        };
        if let Some(next) = next {
            leader.commit(next);
        }
        leader.0.pass(Duration::from_millis(100));
        let contents = BTreeSet::from_iter(data.values());
        let is_whole = contents.len() == 1 && !contents.contains(&Content::Partial);
        assert!(is_whole || !runs(&leader), "seed {seed}: a service runs with {data:?}");
    }
    let is_ready =
        |id: &ServiceId| leader.0.state.instances_of(*id).any(|one| one.is_live() && one.is_ready());
    let serves = services.iter().all(is_ready);
    // A cancellation ends the wait for the services.
    let has_waited = operation(&leader).canceled.is_none();
    assert!(serves || !has_waited || operation(&leader).state() != OperationState::Succeeded, "seed {seed}");
    leader.0.settle();
    let (outcome, contents) = (operation(&leader).state(), BTreeSet::from_iter(data.into_values()));
    assert!(outcome != OperationState::Succeeded || contents == [Content::Restored].into(), "seed {seed}");
    assert!(!runs(&leader) || (contents.len() == 1 && !contents.contains(&Content::Partial)), "seed {seed}");
    (outcome, runs(&leader))
}

#[test]
fn no_service_runs_against_half_restored_data_under_random_faults() {
    use OperationState::{Canceled, Failed, Succeeded};
    let outcomes = Vec::from_iter((0..200).map(simulate_restore));
    for expected in [(Succeeded, true), (Failed, true), (Failed, false), (Canceled, true), (Canceled, false)]
    {
        assert!(outcomes.contains(&expected), "no seed ends with {expected:?}");
    }
    assert!(!outcomes.contains(&(Succeeded, false)));
}

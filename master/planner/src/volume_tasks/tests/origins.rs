//! Backups of a volume that was deleted and created again outside Skein.

use super::*;
use crate::data_placement::tests::report_volume;

fn origin_of(leader: &Leader, service: &str) -> Option<String> {
    leader.0.state.volumes().all_data().find(|(owner, _)| *owner == service).unwrap().1.origin.clone()
}

#[test]
fn a_backup_fails_if_its_volume_turns_out_to_be_new_after_the_opening() {
    for fresh_start in [false, true] {
        let mut leader = Leader::new();
        let service = leader.deploy(with_volumes("db", &["data"]));
        report_volume(&mut leader.0, service, false, "a.1");
        let node = leader.runs_on(service).unwrap();
        leader
            .submit(VolumeWork::Backup { service, slot: SLOT, fresh_start, omits_host_paths: false }, node)
            .unwrap();
        assert_eq!(leader.complete(TaskStep::Opening), ["backup saving"]);
        let planner = leader.planner();
        let origins = planner.expected_origins(planner.tasks.active().next().unwrap()).unwrap();
        assert_eq!(origins.get("data"), (!fresh_start).then_some(&"a.1"));

        leader.0.pass(Duration::from_secs(1));
        report_volume(&mut leader.0, service, false, "b.1");
        leader.complete(TaskStep::Saving);
        assert_eq!(leader.0.state.volumes().backups_of(service, SLOT).last.is_some(), fresh_start);
    }
}

#[test]
fn only_a_complete_restore_or_a_fresh_start_accepts_another_origin() {
    for restores in [false, true] {
        let mut leader = Leader::new();
        let service = leader.deploy(with_volumes("db", &["data"]));
        report_volume(&mut leader.0, service, false, "a.1");
        let node = leader.runs_on(service).unwrap();
        let fresh_start =
            VolumeWork::Backup { service, slot: SLOT, fresh_start: true, omits_host_paths: false };
        leader.submit(fresh_start.clone(), node).unwrap();
        leader.complete(TaskStep::Opening);
        leader.complete(TaskStep::Saving);
        assert_eq!(
            origin_of(&leader, "db").as_deref(),
            Some("a.1"),
            "a running container reports the volume"
        );
        if restores {
            assert_eq!(leader.restore(service, node).unwrap(), ["restore writing"]);
            assert_eq!(origin_of(&leader, "db").as_deref(), Some("a.1"), "the restore can still fail");
            leader.respond(TaskStep::Writing);
        } else {
            leader.0.scale(service, 0);
            leader.settle();
            leader.submit(fresh_start, node).unwrap();
            leader.complete(TaskStep::Opening);
        }
        assert_eq!(origin_of(&leader, "db"), None);
    }
}

#[test]
fn a_fresh_start_does_not_accept_the_volume_for_another_service() {
    let mut leader = Leader::new();
    let services @ [db, web] = ["db", "web"].map(|name| leader.deploy(with_volumes(name, &["data"])));
    let node = leader.runs_on(db).unwrap();
    for service in services {
        report_volume(&mut leader.0, service, false, "a.1");
        let change = VolumeChange::BackedUp { at: leader.0.now };
        leader.0.accept(CommandKind::Volumes(VolumeCommand { service, slot: SLOT, change }));
        leader.0.scale(service, 0);
    }
    leader.settle();
    leader
        .submit(
            VolumeWork::Backup { service: db, slot: SLOT, fresh_start: true, omits_host_paths: false },
            node,
        )
        .unwrap();
    leader.complete(TaskStep::Opening);
    leader.complete(TaskStep::Saving);
    assert_eq!((origin_of(&leader, "db"), origin_of(&leader, "web").as_deref()), (None, Some("a.1")));

    leader.0.scale(db, 1);
    leader.settle();
    report_volume(&mut leader.0, db, false, "b.1");
    assert!(leader.0.state.volumes().backups_of(web, SLOT).diverged);
}

#[test]
fn loading_a_dump_keeps_the_reported_origin() {
    let mut leader = Leader::new();
    let service = leader.deploy(dumping());
    report_volume(&mut leader.0, service, false, "a.1");
    let node = leader.runs_on(service).unwrap();
    leader.submit(dump_restore(service), node).unwrap();
    leader.respond(TaskStep::Loading);
    assert!(leader.0.state.events().any(|event| event.message == "db.1 has loaded its backup"));
    assert_eq!(origin_of(&leader, "db").as_deref(), Some("a.1"));
}

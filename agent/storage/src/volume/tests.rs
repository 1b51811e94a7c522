//! Runs the helper against the fake, with a crash before each of its steps.

use std::cell::RefCell;
use std::time::{Duration, Instant};

use skein_storage_protocol::{Action, Attachment, Command, Disk, Link, PeerStatus};

use super::Volume;
use super::fake::{NODE, PEER_ATTACHMENT, World};
use crate::handler::go_alone;
use crate::host::Step;

fn pass(volume: &mut Volume, world: &RefCell<World>, now: Instant) -> Option<Action> {
    volume.pass(&NODE.to_owned(), &mut &*world, &mut &*world, now).ok().flatten()
}

/// Runs a new helper process for 20 passes, one simulated second apart.
fn run(world: World) -> World {
    let (world, mut volume, start) = (RefCell::new(world), Volume::default(), Instant::now());
    for second in 0..20 {
        pass(&mut volume, &world, start + Duration::from_secs(second));
        world.borrow_mut().advance_link();
    }
    world.into_inner()
}

fn crash_at_every_step(start: &World, after_crash: fn(&mut World), is_done: fn(&mut World) -> bool) {
    assert!(!is_done(&mut start.clone()), "there is nothing to do");
    let steps = usize::MAX - run(World { fuel: usize::MAX, ..start.clone() }).fuel;
    for fuel in 0..=steps {
        let mut world = run(World { fuel, ..start.clone() });
        after_crash(&mut world);
        let mut world = run(World { fuel: usize::MAX, ..world });
        assert!(is_done(&mut world), "after a crash at step {fuel}: {world:#?}");
    }
}

fn is_protected(world: &mut World) -> bool {
    let synced = world.view.record.synced().map(|pair| (pair.primary, PeerStatus::Attached(pair.standby)));
    let device = world.machine.facts.device;
    device.is_some_and(|device| {
        device.is_mounted && !device.is_frozen && synced == Some((device.attachment, world.view.peer))
    })
}

fn is_standby(world: &mut World) -> bool {
    let is_ready =
        world.machine.facts.device.is_some_and(|device| !device.is_promoted && device.is_mirrored());
    is_ready && world.view.record.standby == NODE
}

fn serving() -> World {
    let mut world = run(World::new(NODE, "b"));
    assert!(is_protected(&mut world));
    (world.machine.has_writers, world.machine.steps) = (true, Vec::new());
    world
}

fn frozen() -> World {
    let mut world = serving();
    (world.device().link, world.device().is_frozen) = (Link::StandAlone, true);
    world
}

fn taken_over(mut world: World) -> World {
    let command = Command::TakeOver { epoch: world.view.record.epoch, attachment: PEER_ATTACHMENT };
    for command in [command, Command::GoAlone] {
        world.view.record = world.view.record.apply(&"b".to_owned(), command).unwrap();
    }
    world
}

#[test]
fn creation_survives_crashes_and_power_losses() {
    let blackout = |world: &mut World| {
        world.power_cycle();
        world.view.peer = PeerStatus::Attached(Attachment(101));
    };
    for after_crash in [|_: &mut World| (), blackout] {
        crash_at_every_step(&World::new(NODE, "b"), after_crash, |world| {
            is_protected(world) && world.machine.is_formatted
        });
        crash_at_every_step(&World::new("b", NODE), after_crash, |world| {
            is_standby(world) && !world.machine.is_formatted
        });
    }
}

#[test]
fn a_deposed_primary_rejoins_despite_crashes() {
    crash_at_every_step(&taken_over(frozen()), |_| (), is_standby);
}

#[test]
fn a_handover_and_the_takeover_back_survive_crashes() {
    let mut world = serving();
    (world.view.wants_handover, world.machine.has_writers) = (true, false);
    crash_at_every_step(&world, |_| (), is_standby);
    let mut world = run(world);
    (world.view.wants_handover, world.view.peer) = (false, PeerStatus::Down);
    crash_at_every_step(
        &world,
        |_| (),
        |world| world.device().is_mounted && world.view.record.primary == NODE,
    );
}

#[test]
fn a_handover_waits_for_the_writers() {
    let mut world = serving();
    world.view.wants_handover = true;
    let mut world = run(world);
    assert!(is_protected(&mut world) && world.machine.has_writers);
    let [Step::Publish(first), Step::Publish(later)] = &world.machine.steps[..] else { panic!("{world:#?}") };
    assert_eq!((first.is_serving, &*first.problem, &*later.problem), (false, "", "Release: failed"));
}

#[test]
fn a_killed_handler_is_replaced_despite_crashes() {
    crash_at_every_step(&frozen(), |_| (), |world| is_protected(world) && world.machine.has_writers);
}

#[test]
fn a_failed_disk_is_reattached_despite_crashes() {
    let mut world = serving();
    world.device().disk = Disk::Diskless;
    crash_at_every_step(&taken_over(world), |_| (), is_standby);
}

#[test]
fn a_refused_standby_is_reset_only_while_the_primary_has_its_verified_attachment() {
    let mut world = taken_over(serving());
    world.power_cycle();
    world.machine.is_unrelated = true;
    crash_at_every_step(&world, |_| (), is_standby);
    for peer in [PeerStatus::Attached(Attachment(101)), PeerStatus::Down, PeerStatus::Unknown] {
        world.view.peer = peer;
        assert!(run(world.clone()).machine.is_formatted, "{peer:?}");
    }
}

#[test]
fn a_node_that_cannot_store_the_record_still_steps_down() {
    let mut world = taken_over(frozen());
    world.machine.is_disk_broken = true;
    let mut world = run(world);
    assert!(!world.device().is_promoted && world.device().link == Link::StandAlone);
}

#[test]
fn a_restart_changes_nothing_with_or_without_masters() {
    for has_quorum in [true, false] {
        let steps = run(World { has_quorum, ..serving() }).machine.steps;
        assert!(
            steps.iter().all(|step| matches!(step, Step::Publish(status) if status.is_serving)),
            "{steps:?}"
        );
    }
}

#[test]
fn the_watchdog_ends_only_a_long_handshake() {
    let (world, mut volume, start) =
        (RefCell::new(run(World::new("b", NODE))), Volume::default(), Instant::now());
    world.borrow_mut().device().link = Link::Handshake;
    let actions = [0, 29, 30].map(|second| pass(&mut volume, &world, start + Duration::from_secs(second)));
    assert_eq!(actions, [None, None, Some(Action::Disconnect)]);
}

#[test]
fn a_verification_that_a_reconnection_aborted_is_repeated() {
    let (world, mut volume, now) = (RefCell::new(serving()), Volume::default(), Instant::now());
    world.borrow_mut().view.peer = PeerStatus::Attached(Attachment(101));
    assert_eq!(pass(&mut volume, &world, now), Some(Action::Propose(Command::GoAlone)));
    for link in [Link::Connecting, Link::Verifying] {
        assert!(matches!(pass(&mut volume, &world, now), Some(Action::Verify(_))));
        world.borrow_mut().device().link = link;
        world.borrow_mut().advance_link();
    }
    assert!(matches!(pass(&mut volume, &world, now), Some(Action::Propose(Command::InSync { .. }))));
}

#[test]
fn the_handler_succeeds_only_after_a_commit_for_its_attachment() {
    let outcome = |world: World, pause: fn(&mut World)| {
        let world = RefCell::new(World { has_quorum: false, ..world });
        let result = go_alone(&mut &world, &mut &world, || {
            world.borrow_mut().has_quorum = true;
            pause(&mut world.borrow_mut());
        });
        (result.is_ok(), world.into_inner().view.record.is_synced)
    };
    assert_eq!(outcome(frozen(), |_| ()), (true, false));
    let mut promoting = serving();
    promoting.device().is_promoted = false;
    assert_eq!(outcome(promoting, |_| ()), (false, true));
    assert_eq!(outcome(taken_over(frozen()), |_| ()), (false, false));
    assert_eq!(outcome(frozen(), |world| world.device().attachment = Attachment(9)), (false, true));
}

#[test]
fn only_an_explicit_order_deletes_a_copy() {
    let mut world = run(World { layout: None, ..serving() });
    assert!(is_protected(&mut world) && !world.machine.steps.contains(&Step::RemoveSpec));

    let mut world = serving();
    world.layout.as_mut().unwrap().is_obsolete = true;
    crash_at_every_step(&world, |_| (), |world| !world.machine.facts.has_copy);
    let world = run(World { layout: None, ..run(world) });
    assert!(world.machine.facts.stored.is_some() && world.machine.steps.contains(&Step::RemoveSpec));
}

#[test]
fn a_connection_to_a_former_standby_ends_before_anything_else() {
    let mut world = serving();
    (world.machine.facts.is_misconnected, world.view.record.is_synced) = (true, false);
    assert_eq!(pass(&mut Volume::default(), &RefCell::new(world), Instant::now()), Some(Action::Disconnect));
}

#[test]
fn a_copy_grows_without_interrupting_its_writers() {
    let mut world = serving();
    world.layout.as_mut().unwrap().size_mib = 256;
    crash_at_every_step(
        &world,
        |_| (),
        |world| world.machine.facts.size_mib == 256 && is_protected(world) && world.machine.has_writers,
    );
}

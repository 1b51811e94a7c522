//! Checks the protocol in every interleaving of two nodes, the masters and DRBD, up to a number of faults and of
//! interrupted passes.
//!
//! The model runs the real `decide` and `Record::apply`. Rules are disabled from outside, by falsifying the inputs or
//! the effects of those functions, so the product has no switch for them.

mod drbd;
mod node;
mod world;

use stateright::{Checker, HasDiscoveries, Model, Property};

use crate::world::{Event, Rule, World};

const NO_LOSS: &str = "a writer has every acknowledged write";
const ONE_WRITER: &str = "at most one node acknowledges writes";
const HONEST: &str = "a synced attachment has every acknowledged write";
const HEALS: &str = "both copies become current without a person";

struct Protocol {
    faults: u8,
    preemptions: u8,
    without: Option<Rule>,
    property: Option<&'static str>,
}

impl Model for Protocol {
    type State = World;
    type Action = Event;

    fn init_states(&self) -> Vec<World> {
        vec![World::protected(self.faults, self.preemptions, self.without)]
    }

    fn actions(&self, world: &World, events: &mut Vec<Event>) {
        events.extend(Event::PROGRESS.into_iter().chain([Event::Write(0), Event::Write(1)]));
        if world.preemptions > 0 {
            events.extend([(0, 1), (0, 2), (1, 1), (1, 2)].map(|(n, phases)| Event::Preempt(n, phases)));
        }
        if world.faults > 0 {
            events.extend(Event::FAULTS);
        }
    }

    fn next_state(&self, world: &World, event: Event) -> Option<World> {
        world.after(event)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let mut properties = vec![
            Property::<Self>::always(NO_LOSS, |_, world| world.drbd.writers_are_complete()),
            Property::<Self>::always(ONE_WRITER, |_, world| !(0..2).all(|n| world.drbd.can_acknowledge(n))),
            Property::<Self>::always(HONEST, |_, world| world.record_is_honest()),
            Property::<Self>::always(HEALS, |_, world| world.heals()),
        ];
        properties.retain(|property| self.property.is_none_or(|name| name == property.name));
        properties
    }
}

/// Returns the shortest counterexample, if there is one.
fn search(model: Protocol) -> Option<String> {
    let checker = model.checker().finish_when(HasDiscoveries::AnyFailures).spawn_bfs().join();
    println!("{} states", checker.unique_state_count());
    let (property, path) = checker.discoveries().into_iter().next()?;
    let steps = path.into_vec().into_iter().filter_map(|(world, event)| Some(world.describe(event?)));
    Some(format!("violated: {property}\n{}", steps.collect::<Vec<_>>().join("\n")))
}

fn assert_holds(faults: u8, preemptions: u8) {
    let counterexample = search(Protocol { faults, preemptions, without: None, property: None });
    assert!(counterexample.is_none(), "{}", counterexample.unwrap_or_default());
}

/// Stays within the bounds of `the_protocol_survives_two_faults`, so the counterexample is due to the missing rule.
fn assert_violated(rule: Rule, preemptions: u8, property: &'static str) {
    let counterexample =
        search(Protocol { faults: 2, preemptions, without: Some(rule), property: Some(property) });
    assert!(counterexample.is_some(), "nothing violates the property without {rule:?}");
    println!("{}", counterexample.unwrap_or_default());
}

#[test]
fn the_protocol_survives_two_faults() {
    assert_holds(2, 1);
}

mod larger_bounds {
    #[test]
    #[ignore = "slow"]
    fn slow_three_faults() {
        super::assert_holds(3, 0);
    }
}

#[test]
fn without_the_gate_a_write_is_lost() {
    assert_violated(Rule::Gate, 0, NO_LOSS);
}

#[test]
fn without_the_gate_two_nodes_write() {
    assert_violated(Rule::Gate, 0, ONE_WRITER);
}

#[test]
fn a_negotiated_disconnect_leaves_a_synced_standby_behind() {
    assert_violated(Rule::ForcedDisconnect, 0, HONEST);
}

#[test]
fn promoting_a_reattached_standby_loses_a_write() {
    assert_violated(Rule::SameAttachment, 0, NO_LOSS);
}

#[test]
fn thawing_before_killing_loses_a_write() {
    assert_violated(Rule::KillFirst, 0, NO_LOSS);
}

#[test]
fn without_verification_a_write_is_lost() {
    assert_violated(Rule::Verify, 0, NO_LOSS);
}

#[test]
fn restoring_the_record_of_a_backup_loses_a_write() {
    assert_violated(Rule::Restore, 0, NO_LOSS);
}

#[test]
fn promoting_a_reattached_primary_without_its_peer_loses_a_write() {
    assert_violated(Rule::ComparePrimary, 0, NO_LOSS);
}

#[test]
fn a_takeover_that_clears_synced_loses_a_write() {
    assert_violated(Rule::StaySynced, 1, NO_LOSS);
}

#[test]
fn going_alone_without_a_flush_loses_a_write() {
    assert_violated(Rule::Flush, 0, NO_LOSS);
}

#[test]
fn reading_the_epoch_after_the_device_marks_a_stale_standby_as_synced() {
    assert_violated(Rule::EpochFirst, 1, HONEST);
}

#[test]
fn without_the_helpers_thaw_a_killed_handler_freezes_the_volume() {
    assert_violated(Rule::RetryHandler, 0, HEALS);
}

#[test]
fn without_the_watchdog_a_handshake_hangs() {
    assert_violated(Rule::Watchdog, 0, HEALS);
}

#[test]
fn without_a_reset_a_standby_from_an_old_snapshot_never_rejoins() {
    assert_violated(Rule::Reset, 0, HEALS);
}

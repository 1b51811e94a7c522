//! Randomized tests: metrics rise and fall, receivers reject notifications or do not respond, and leaders fail between
//! any two steps.
//!
//! Invariant: a receiver is notified once, and in order, each time an alert fires or resolves, regardless of leader
//! failures. Only a change that was logged but not confirmed may be resent, or be replaced by the next change.
//! A receiver that has missed the start of an alert still hears of it.

use std::collections::BTreeSet;

use skein_master_planner::testing::mix;

use super::*;

const NODES: [&str; 3] = ["n1", "n2", "n3"];

struct FaultSimulation {
    town: AlertingFixture,
    dice: u64,
    /// Alerts that the receiver considers firing.
    knows: BTreeSet<String>,
    /// Alerts for which the result of the last notification is unknown.
    doubts: BTreeSet<String>,
    /// Alerts that have fired, and of which the receiver has not heard since.
    owed: BTreeSet<String>,
    faults: bool,
}

impl FaultSimulation {
    fn new(seed: u64) -> Self {
        let mut config = config(vec![rule("High", "figure > 10", 30)]);
        config.route.group_by = Some(vec!["...".to_owned()]);
        let (knows, doubts, owed) = Default::default();
        Self { town: AlertingFixture::new(config), dice: seed << 32, knows, doubts, owed, faults: true }
    }

    fn one_in(&mut self, sides: u64) -> bool {
        self.dice += 1;
        mix(self.dice).is_multiple_of(sides)
    }

    fn dies(&mut self) -> bool {
        let dies = self.faults && self.one_in(10);
        if dies {
            self.town.fail_over();
        }
        dies
    }

    /// A pass of a leader that can fail after each of its steps.
    fn pass(&mut self) {
        self.town.cluster.pass(Duration::from_secs(15));
        let judged = self.town.judge();
        if self.dies() {
            return;
        }
        self.town.propose(judged);
        if self.dies() {
            return;
        }
        let (notices, intents) = self.town.begin();
        if self.dies() {
            return;
        }
        let begun: Vec<String> = notices.iter().map(|notice| notice.group.labels["node"].clone()).collect();
        let logged = intents.sent.iter().map(|entry| entry.group.labels["node"].clone());
        self.doubts.extend(logged.filter(|node| !begun.contains(node)));
        self.town.propose(intents);
        let firing = self.town.cluster.state.alerts().firing().map(|alert| alert.labels["node"].clone());
        self.owed.extend(firing.filter(|node| !self.knows.contains(node)));
        if self.dies() {
            return self.doubts.extend(begun);
        }
        self.town.deaf = self.faults && self.one_in(4);
        self.town.dumb = self.faults && self.one_in(4);
        let told = self.town.deliver_notifications(notices);
        self.hear();
        if self.dies() || self.town.dumb || self.town.deaf {
            return self.doubts.extend(begun);
        }
        self.doubts.retain(|node| !begun.contains(node));
        self.town.propose(told);
    }

    fn hear(&mut self) {
        for message in self.town.take_received() {
            let (sign, node) = message.strip_prefix("hook: ").unwrap().split_at(1);
            let is_news =
                if sign == "+" { self.knows.insert(node.to_owned()) } else { self.knows.remove(node) };
            assert!(is_news || self.doubts.contains(node), "{message} is told twice");
            self.owed.remove(node);
        }
    }
}

fn run(seed: u64) {
    let mut chaos = FaultSimulation::new(seed);
    for _ in 0..150 {
        for node in NODES {
            if chaos.one_in(6) {
                let value = if chaos.one_in(2) { 11.0 } else { 5.0 };
                chaos.town.measure(node, value);
            }
        }
        chaos.pass();
    }
    chaos.faults = false;
    for value in [5.0, 11.0, 5.0] {
        NODES.iter().for_each(|node| chaos.town.measure(node, value));
        (0..10).for_each(|_| chaos.pass());
        let firing = if value > 10.0 { NODES.len() } else { 0 };
        assert_eq!(chaos.knows.len(), firing, "seed {seed}: {:?} are known to fire", chaos.knows);
        assert!(chaos.owed.is_empty(), "seed {seed}: {:?} were never sent", chaos.owed);
    }
}

#[test]
fn notifications_survive_random_leader_and_receiver_failures() {
    for seed in 0..12 {
        run(seed);
    }
}

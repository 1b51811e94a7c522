//! Tests the reports of witnesses, and compares seeded runs with and without them.

use skein_common::random::SplitMix64;

use super::*;

impl TestLeader {
    fn ids(&self) -> Vec<NodeId> {
        self.cluster.state.nodes().map(|node| node.id).collect()
    }

    fn down(&self) -> Vec<NodeId> {
        let down = self.cluster.state.nodes().filter(|node| node.liveness == Liveness::Down);
        down.map(|node| node.id).collect()
    }

    /// Records heartbeats from `senders` that report `silent`, and returns the nodes that are then Down.
    fn report(&mut self, senders: &[NodeId], silent: &[NodeId], second: u64) -> Vec<NodeId> {
        for sender in senders {
            self.liveness.record_heartbeat(*sender, s(second));
            self.liveness.record_silent_machines(*sender, silent.to_vec(), s(second));
        }
        self.judge(s(second));
        self.down()
    }
}

#[test]
fn a_dead_machine_is_down_one_second_after_its_heartbeat_was_due() {
    for (nodes, second) in [(3, 3), (3_000, 4)] {
        let mut leader = TestLeader::new(nodes);
        let ids = leader.ids();
        let (dead, rest) = ids.split_at(1);
        assert_eq!(leader.report(rest, dead, second - 1), []);
        assert_eq!(leader.report(rest, dead, second), dead);
        assert_eq!(leader.report(rest, &[], second + 1), dead, "only a heartbeat brings it back");
        assert_eq!(leader.report(&ids, dead, second + 2), []);
    }
}

#[test]
fn evidence_needs_current_reports_from_two_of_the_nodes_own_witnesses() {
    let mut leader = TestLeader::new(8);
    let ids = leader.ids();
    // The last three are the witnesses of the first.
    let (dead, rest) = ids.split_at(1);
    leader.report(rest, dead, 2);
    assert_eq!(leader.report(rest, &[], 3), [], "withdrawn");
    assert_eq!(leader.report(&ids[1..6], dead, 3), [], "one witness");
    assert_eq!(leader.report(&[&ids[1..5], &ids[6..]].concat(), &[], 6), []);
    assert_eq!(leader.report(&ids[6..7], dead, 6), [], "the first report has expired");
    assert_eq!(leader.report(&ids[7..], dead, 6), dead);
}

#[test]
fn a_new_leader_uses_the_evidence_once_most_nodes_have_connected() {
    let mut leader = TestLeader::new(8);
    let ids = leader.ids();
    leader.liveness = TestLeader::begin(&leader.cluster, s(100));
    assert_eq!(leader.report(&ids[4..], &ids[..1], 101), []);
    assert_eq!(leader.report(&ids[1..], &ids[..1], 101), ids[..1]);
}

#[test]
fn early_verdicts_count_toward_the_circuit_breaker() {
    let mut leader = TestLeader::new(10);
    let ids = leader.ids();
    for second in 1..50 {
        let (dead, rest) = ids.split_at(usize::try_from(second / 10).unwrap());
        leader.report(rest, dead, second);
    }
    assert_eq!(leader.down(), ids[..2]);
}

/// A fault of some nodes in a cluster of ten.
#[derive(Debug, Clone, Copy)]
enum Fault {
    Dead(usize),
    /// Two agents are starved or restart, for up to 12 s at a time. Their kernels respond.
    Stalls,
    /// The leader reads each heartbeat up to 12 s late.
    SlowLeader,
    /// Two nodes lose this percentage of their packets in each direction.
    Loss(u64),
}

/// The model advances in the interval between an agent's probes, and has the same threshold.
const STEP: Duration = Duration::from_millis(100);
const REPORT_AFTER: u32 = 25;
const STEPS_PER_HEARTBEAT: u64 = 20;

impl Fault {
    /// The percentage of packets that are lost to and from the node at this position.
    const fn loss(self, position: usize) -> u64 {
        match self {
            Self::Dead(count) if position < count => 100,
            Self::Loss(percent) if position < 2 => percent,
            _ => 0,
        }
    }

    /// The steps by which a heartbeat is late.
    fn delay(self, position: usize, random: &mut SplitMix64) -> u64 {
        match self {
            Self::Stalls if position < 2 => random.below(120),
            Self::SlowLeader => random.below(120),
            // TCP doubles its retransmission timeout, starting at 200 ms.
            _ => {
                (1..10).take_while(|_| random.below(100) < self.loss(position)).map(|retry| 1 << retry).sum()
            }
        }
    }
}

/// Returns the times at which a node is marked as Down, within 30 s after the fault begins.
fn replacements(fault: Fault, seed: u64, uses_witnesses: bool) -> Vec<Duration> {
    let mut leader = TestLeader::new(10);
    leader.liveness.config.uses_witnesses = uses_witnesses;
    let (ids, mut random) = (leader.ids(), SplitMix64::new(seed));
    let first = |position| random.below(STEPS_PER_HEARTBEAT) + fault.delay(position, &mut random);
    let mut arrivals: Vec<_> = (0..ids.len()).map(first).collect();
    let (mut missed, mut times) = (BTreeMap::<_, u32>::new(), Vec::new());
    for step in 0..300_u32 {
        let now = STEP * step;
        for (from, witness) in ids.iter().enumerate().filter(|(from, _)| fault.loss(*from) < 100) {
            let mut silent = Vec::new();
            for to in (1..=WITNESSES).map(|distance| (from + distance) % ids.len()) {
                let loss = fault.loss(from).max(fault.loss(to));
                let missed = missed.entry((from, to)).or_default();
                *missed = if (0..2).any(|_| random.below(100) < loss) { *missed + 1 } else { 0 };
                silent.extend((*missed >= REPORT_AFTER).then_some(ids[to]));
            }
            leader.liveness.record_silent_machines(*witness, silent, now);
            if arrivals[from] <= step.into() {
                leader.liveness.record_heartbeat(*witness, now);
                arrivals[from] += STEPS_PER_HEARTBEAT + fault.delay(from, &mut random);
            }
        }
        let verdicts = leader.liveness.judge(&leader.cluster.state, now).verdicts;
        times.extend(verdicts.iter().filter(|verdict| verdict.liveness == Liveness::Down).map(|_| now));
        if !verdicts.is_empty() {
            leader.cluster.accept(skein_master_state::CommandKind::JudgeNodes { verdicts });
        }
    }
    times
}

#[test]
fn witnesses_shorten_the_wait_only_for_a_plausible_number_of_dead_machines() {
    for seed in 0..5 {
        assert_eq!(replacements(Fault::Dead(2), seed, true), [s(3); 2], "seed {seed}");
        assert_eq!(replacements(Fault::Dead(2), seed, false), [s(10); 2], "seed {seed}");
        assert_eq!(replacements(Fault::Dead(3), seed, true), [], "seed {seed}");
    }
}

#[test]
fn witnesses_add_no_replacements_under_starvation_or_packet_loss() {
    for fault in [Fault::Stalls, Fault::SlowLeader, Fault::Loss(30), Fault::Loss(50)] {
        for seed in 0..20 {
            assert_eq!(
                replacements(fault, seed, true),
                replacements(fault, seed, false),
                "{fault:?}, seed {seed}"
            );
        }
    }
}

//! Simulates uneven endpoints in virtual time: one slow, one hanging, one failing. Requests arrive as a Poisson
//! process, and each endpoint handles two concurrently.

use std::{cmp::Reverse, collections::BinaryHeap, time::Duration};

use skein_common::service::BalancingAlgorithm;

use super::{super::EndpointLease, AttemptResult, EndpointRequest, EndpointSet, RULE, SplitMix64, set};

const REQUESTS: usize = 40_000;
/// The client's timeout.
const TIMEOUT_US: u64 = 1_000_000;
/// By this time, the first requests to the hanging endpoint have timed out, as have the ones started in the meantime.
const WINDOW_US: u64 = 2 * TIMEOUT_US + 200_000;
const WORKERS: usize = 2;

#[derive(Debug, Clone, Copy)]
enum EndpointBehavior {
    Takes(u64),
    Hangs,
    Fails,
}

/// Draws an interarrival time of a Poisson process with this mean.
#[expect(clippy::cast_possible_truncation, reason = "microseconds, far below 2^52")]
fn pause(random: &mut SplitMix64, mean_us: f64) -> u64 {
    let uniform = (random.next_u64() >> 11) as f64 / (1u64 << 53) as f64;
    (-(1.0 - uniform).ln() * mean_us) as u64
}

struct LatencySimulation {
    set: EndpointSet,
    kinds: Vec<EndpointBehavior>,
    /// When each worker of each endpoint is free.
    free_at: Vec<[u64; WORKERS]>,
    ends: BinaryHeap<Reverse<(u64, usize)>>,
    open: Vec<Option<(EndpointLease, u64, AttemptResult)>>,
    answers_us: Vec<u64>,
    failures_after_window: usize,
}

impl LatencySimulation {
    fn of(algorithm: &BalancingAlgorithm, kinds: &[EndpointBehavior], every_us: f64) -> Self {
        let mut run = Self {
            set: set(&vec![100; kinds.len()]),
            kinds: kinds.to_vec(),
            free_at: vec![[0; WORKERS]; kinds.len()],
            ends: BinaryHeap::new(),
            open: Vec::new(),
            answers_us: Vec::new(),
            failures_after_window: 0,
        };
        let (mut random, mut now) = (SplitMix64::new(42), 0);
        for _ in 0..REQUESTS {
            now += pause(&mut random, every_us);
            run.end_until(now);
            run.begin(algorithm, now, &mut random);
        }
        run.answers_us.sort_unstable();
        run
    }

    fn begin(&mut self, algorithm: &BalancingAlgorithm, now: u64, random: &mut SplitMix64) {
        let request = EndpointRequest {
            now: Duration::from_micros(now),
            key: None,
            previous: None,
            tried: &[],
            limit: 10_000,
        };
        let lease = self.set.choose(algorithm, &request, random).unwrap();
        let index = usize::try_from(lease.endpoint.instance.get()).unwrap() - 1;
        let (end, outcome) = match self.kinds[index] {
            EndpointBehavior::Hangs => (now + TIMEOUT_US, AttemptResult::Unreachable),
            EndpointBehavior::Fails => (now + 100, AttemptResult::Unreachable),
            EndpointBehavior::Takes(time) => {
                let worker = self.free_at[index].iter_mut().min().unwrap();
                *worker = (*worker).max(now) + time;
                if *worker > now + TIMEOUT_US {
                    (now + TIMEOUT_US, AttemptResult::Unreachable)
                } else {
                    (*worker, AttemptResult::Answered(200))
                }
            }
        };
        self.ends.push(Reverse((end, self.open.len())));
        self.open.push(Some((lease, now, outcome)));
    }

    fn end_until(&mut self, now: u64) {
        while let Some(Reverse((end, request))) =
            self.ends.peek().copied().filter(|Reverse((end, _))| *end <= now)
        {
            self.ends.pop();
            let (lease, began, outcome) = self.open[request].take().unwrap();
            let took = end - began;
            self.set.record_result(
                &lease,
                outcome,
                Duration::from_micros(took),
                Duration::from_micros(end),
                RULE,
            );
            self.answers_us.push(took);
            self.failures_after_window +=
                usize::from(outcome == AttemptResult::Unreachable && end > WINDOW_US && end < 30_000_000);
        }
    }

    fn p99_us(&self) -> u64 {
        self.answers_us[self.answers_us.len() * 99 / 100]
    }
}

#[test]
fn one_slow_endpoint_does_not_dominate_tail_latency() {
    let mut kinds = vec![EndpointBehavior::Takes(2_000); 9];
    kinds.push(EndpointBehavior::Takes(10_000));
    let p99 = |algorithm| LatencySimulation::of(&algorithm, &kinds, 160.0).p99_us();
    let round_robin = p99(BalancingAlgorithm::RoundRobin);
    for algorithm in [BalancingAlgorithm::LeastRequests, BalancingAlgorithm::Adaptive] {
        let own = p99(algorithm.clone());
        assert!(own * 2 <= round_robin, "{algorithm:?}: {own} µs against {round_robin} µs");
    }
}

#[test]
fn hanging_and_failing_endpoints_are_ejected_after_the_first_window() {
    let kinds = [
        EndpointBehavior::Takes(2_000),
        EndpointBehavior::Takes(2_000),
        EndpointBehavior::Takes(2_000),
        EndpointBehavior::Takes(10_000),
        EndpointBehavior::Hangs,
        EndpointBehavior::Fails,
    ];
    for algorithm in
        [BalancingAlgorithm::RoundRobin, BalancingAlgorithm::LeastRequests, BalancingAlgorithm::Adaptive]
    {
        let run = LatencySimulation::of(&algorithm, &kinds, 1_400.0);
        assert_eq!(run.failures_after_window, 0, "{algorithm:?}");
        assert_eq!(run.set.out(Duration::from_secs(20)), 2, "{algorithm:?}");
    }
}

//! Metrics about this master's own work: durations and commands.
//!
//! Invariant: recording is cheap enough to do on every call, and a reader never sees a partially updated value.
//! Quantiles cover only the last minute, so that old values do not mask current ones.

use std::{
    collections::BTreeMap,
    mem,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use skein_common::metric::load::LatencyHistogram;
use skein_master_metrics::catalogue::DurationSummary;
use skein_master_state::command::Actor;

/// Quantiles cover the current and the previous window.
const WINDOW: Duration = Duration::from_secs(30);

/// Measures how long an operation takes.
#[derive(Debug, Default)]
pub struct Meter(Mutex<DurationStats>);

#[derive(Debug, Default)]
struct DurationStats {
    count: u64,
    seconds: f64,
    lately: LatencyHistogram,
    before: LatencyHistogram,
    window_began: Option<Instant>,
}

impl DurationStats {
    fn turn(&mut self) {
        let now = Instant::now();
        let passed = now.duration_since(*self.window_began.get_or_insert(now));
        if passed >= WINDOW {
            let lately = mem::take(&mut self.lately);
            self.before = if passed >= 2 * WINDOW { LatencyHistogram::default() } else { lately };
            self.window_began = Some(now);
        }
    }
}

impl Meter {
    pub fn record(&self, duration: Duration) {
        let mut durations = self.0.lock();
        durations.turn();
        durations.count += 1;
        durations.seconds += duration.as_secs_f64();
        durations.lately.record(duration);
    }

    #[must_use]
    pub fn read(&self) -> DurationSummary {
        let mut durations = self.0.lock();
        durations.turn();
        let mut lately = durations.before.clone();
        lately.merge(&durations.lately);
        DurationSummary { count: durations.count, seconds: durations.seconds, lately }
    }
}

/// Counts applied commands by actor, and by whether they were accepted.
#[derive(Debug, Default)]
pub struct CommandMeter(Mutex<Vec<(String, [u64; 2])>>);

impl CommandMeter {
    /// There are few actors: users, agents, and the leader's controllers by name.
    pub fn count(&self, actor: &Actor, accepted: bool) {
        let name = match actor {
            Actor::User | Actor::Person(_) | Actor::Deployer { .. } | Actor::TokenHolder { .. } => "user",
            Actor::Agent(_) => "agent",
            Actor::Controller(name) => name,
        };
        let mut counts = self.0.lock();
        let at = counts.iter().position(|(known, _)| known == name).unwrap_or_else(|| {
            counts.push((name.to_owned(), [0; 2]));
            counts.len() - 1
        });
        if let Some((_, [rejected, taken])) = counts.get_mut(at) {
            *if accepted { taken } else { rejected } += 1;
        }
    }

    #[must_use]
    pub fn read(&self) -> BTreeMap<(String, bool), u64> {
        let counts = self.0.lock();
        let each = counts.iter().flat_map(|(name, [rejected, accepted])| {
            [((name.clone(), false), *rejected), ((name.clone(), true), *accepted)]
        });
        each.filter(|(_, count)| *count > 0).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn meters_report_recorded_durations_and_commands() {
        let meter = Meter::default();
        assert_eq!(meter.read().count, 0);
        for millis in [1, 1, 100] {
            meter.record(Duration::from_millis(millis));
        }
        let read = meter.read();
        assert_eq!((read.count, read.lately.count()), (3, 3));
        assert!((read.seconds - 0.102).abs() < 1e-9);
        let commands = CommandMeter::default();
        commands.count(&Actor::User, true);
        commands.count(&Actor::Controller("planner".to_owned()), false);
        commands.count(&Actor::User, true);
        let read = commands.read();
        assert_eq!(read.get(&("user".to_owned(), true)), Some(&2));
        assert_eq!(read.get(&("planner".to_owned(), false)), Some(&1));
        assert_eq!(read.len(), 2);
    }
}

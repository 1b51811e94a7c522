//! Runs seeds, and reports the promises that they break.

use std::collections::BTreeMap;

use clap::ValueEnum;

use crate::{
    cluster::{SimCluster, SimOutcome, SimSettings},
    coverage::Coverage,
    promise::Promise,
    shrink::shrink,
    story::{StoredStory, Story},
};

/// What happens to the cluster in a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Workload {
    /// All features and occasional outages, judged by every promise except those about alerts.
    Story,
    /// A story that continues with long outages and a quiet hour, judged by every promise.
    Unattended,
    /// A story that ends with the loss of a machine, which must have the predicted consequences.
    Forecast,
    /// A story in which two services share a replicated volume, and its nodes fail.
    Replicated,
    /// Services under a fault every few seconds, judged by the invariants.
    Storm,
    /// A storm with jobs.
    StormWithJobs,
    /// A storm with balancers, dependencies, bad images, controlled rollouts, and usually jobs.
    MixedStorm,
}

/// The results of many seeds.
#[derive(Debug, Default)]
pub struct Survey {
    /// The seeds that broke each promise, with their messages.
    pub violations: BTreeMap<Promise, Vec<(u64, String)>>,
    /// Number of events by reason.
    pub happened: BTreeMap<String, u64>,
    pub coverage: Coverage,
}

impl Workload {
    #[must_use]
    pub fn run(self, seed: u64) -> SimOutcome {
        let (jobs, mixed) = match self {
            Self::Story => return SimCluster::play(&Story::drawn(seed)),
            Self::Unattended => return SimCluster::play(&Story::unattended(seed)),
            Self::Forecast => return SimCluster::play(&Story::with_forecast(seed)),
            Self::Replicated => return SimCluster::play(&Story::replicated(seed)),
            Self::Storm => (false, false),
            Self::StormWithJobs => (true, false),
            Self::MixedStorm => (seed % 4 != 3, true),
        };
        let settings = SimSettings { jobs, mixed, ..SimSettings::drawn(seed) };
        let mut cluster = SimCluster::new(seed, settings);
        cluster.run_fault_phase(settings.trouble);
        cluster.heal_and_converge()
    }

    pub fn survey(self, seeds: impl IntoIterator<Item = u64>) -> Survey {
        self.survey_with(seeds, |_, _| {})
    }

    /// Calls `on_outcome` after each seed.
    pub fn survey_with(
        self,
        seeds: impl IntoIterator<Item = u64>,
        mut on_outcome: impl FnMut(u64, &SimOutcome),
    ) -> Survey {
        let mut survey = Survey::default();
        for seed in seeds {
            let outcome = self.run(seed);
            on_outcome(seed, &outcome);
            survey.coverage.add(outcome.coverage);
            for (promise, violation) in outcome.violations {
                survey.violations.entry(promise).or_default().push((seed, violation.message));
            }
            for (reason, count) in outcome.happened {
                *survey.happened.entry(reason).or_default() += count;
            }
        }
        survey
    }

    /// Describes how the seed breaks the promise: by its shortest story, or by the trace of a storm.
    #[must_use]
    pub fn explain(self, seed: u64, promise: Promise, with_trace: bool) -> String {
        let fails = |story: &Story| SimCluster::play(story).violations.contains_key(&promise);
        let story = match self {
            Self::Story => Some(shrink(Story::drawn(seed), fails)),
            Self::Unattended => Some(shrink(Story::unattended(seed), fails)),
            Self::Forecast => Some(shrink(Story::with_forecast(seed), fails)),
            Self::Replicated => Some(shrink(Story::replicated(seed), fails)),
            _ => None,
        };
        let mut outcome = story.as_ref().map_or_else(|| self.run(seed), SimCluster::play);
        let Some(violation) = outcome.violations.remove(&promise) else { return String::new() };
        let trace = violation.trace.into_iter().filter(|_| with_trace || story.is_none());
        let lines: Vec<_> = trace.chain(violation.story).collect();
        let stored = story.map(|story| StoredStory { story, reaches: vec![format!("{promise:?}")] });
        format!(
            "{}\nrepeat: cargo run -p skein-sim -- {seed} --workload {} --promise {}{}",
            lines.join("\n"),
            flag_value(&self),
            flag_value(&promise),
            stored.map(|stored| format!("\nstore in tests/sim/stories:\n{stored}")).unwrap_or_default()
        )
    }
}

fn flag_value(value: &impl ValueEnum) -> String {
    value.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
}

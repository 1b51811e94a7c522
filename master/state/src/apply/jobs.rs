//! Applies the runs of jobs, schedules, `pre_start` steps and one-off commands.

pub(super) mod command_runs;
pub(super) mod job;
pub(super) mod scheduled_jobs;

//! Job schedules: a cron expression in a time zone, and how missed and overlapping runs are handled.
//!
//! The expression has five fields (minute, hour, day of month, month, day of week), or six with a leading seconds
//! field. Names, lists, ranges, steps, `L`, `W`, `#`, and macros such as `@daily` are supported. If both day fields are
//! restricted, either one may match, as in Vixie cron.
//!
//! Across a daylight saving time change, an expression with fixed times runs once. A skipped time runs immediately
//! after the gap, and a repeated time runs at its first occurrence. An expression with `*` or a step in its minute or
//! hour field follows the local clock.
//!
//! Invariant: pure. The time zone database is compiled in, so an expression yields the same times on every machine that
//! runs the same version. Only the leader evaluates it, and the result is part of the command.
//!
//! See `master/planner` for the decision to start a run.

mod cron;

use std::time::Duration;

use serde::{Deserialize, Serialize};

pub use self::cron::{CalendarError, CronCalendar};
use crate::{Timestamp, Violations};

/// Number of completed runs that are kept when the schedule sets none (Kubernetes' default).
pub const DEFAULT_KEEP_COMPLETED: u32 = 3;
/// Number of failed runs that are kept when the schedule sets none (Kubernetes' default).
pub const DEFAULT_KEEP_FAILED: u32 = 1;
/// Maximum delay of a run when missed runs are skipped. It is longer than the election of a leader.
pub const DEFAULT_TOLERANCE: Duration = Duration::from_secs(60);
/// Maximum length of a scheduled service's name, because its runs are called `<name>-<time>`.
pub const MAX_SCHEDULED_NAME: usize = 46;
const MAX_KEPT: u32 = 1_000;
/// Maximum length of a cron expression.
const MAX_LINE: usize = 256;

/// When a job runs, and how its runs are handled.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Schedule {
    /// `30 2 * * mon-fri`, `*/10 * * * * *`, `@daily`.
    pub cron: String,
    /// IANA name; empty = UTC.
    #[serde(default)]
    pub time_zone: String,
    #[serde(default)]
    pub concurrency: ConcurrencyPolicy,
    #[serde(default)]
    pub missed: MissedRuns,
    /// A run that cannot begin within this time is dropped. `None` = no limit, or [`DEFAULT_TOLERANCE`] when missed
    /// runs are skipped.
    #[serde(default)]
    pub starting_deadline: Option<Duration>,
    /// No new runs are started. Runs that are missed while suspended are not made up later.
    #[serde(default)]
    pub suspend: bool,
    /// Number of completed runs that are kept, with their logs.
    pub keep_completed: u32,
    pub keep_failed: u32,
}

/// What happens when a run is due while an earlier one is still running.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum ConcurrencyPolicy {
    /// Both run.
    #[default]
    Allow,
    /// The new run is skipped.
    Forbid,
    /// The earlier run is deleted.
    Replace,
}

/// What happens to due times that passed while there was no leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum MissedRuns {
    /// Only the latest of them is run.
    #[default]
    RunOnce,
    /// None of them is run.
    Skip,
}

impl Schedule {
    /// A schedule in UTC with all defaults.
    #[must_use]
    pub fn new(cron: impl Into<String>) -> Self {
        Self {
            cron: cron.into(),
            time_zone: String::new(),
            concurrency: ConcurrencyPolicy::default(),
            missed: MissedRuns::default(),
            starting_deadline: None,
            suspend: false,
            keep_completed: DEFAULT_KEEP_COMPLETED,
            keep_failed: DEFAULT_KEEP_FAILED,
        }
    }

    /// Maximum delay of a run; `None` = no limit.
    #[must_use]
    pub fn tolerance(&self) -> Option<Duration> {
        match self.missed {
            MissedRuns::RunOnce => self.starting_deadline,
            MissedRuns::Skip => Some(self.starting_deadline.unwrap_or(DEFAULT_TOLERANCE)),
        }
    }

    /// Whether both schedules have the same due times.
    #[must_use]
    pub fn has_same_due_times(&self, other: &Self) -> bool {
        (&self.cron, &self.time_zone, self.suspend) == (&other.cron, &other.time_zone, other.suspend)
    }

    /// Validates everything except the meaning of the cron expression. The result is the same in every version, so this
    /// check may run while a command is applied.
    pub(super) fn check_form(&self, found: &mut Violations) {
        found.check_max("spec.schedule.keep_completed", self.keep_completed, MAX_KEPT);
        found.check_max("spec.schedule.keep_failed", self.keep_failed, MAX_KEPT);
        if self.cron.len() > MAX_LINE || self.cron.trim().is_empty() {
            found.add("spec.schedule.cron", "a cron expression such as \"30 2 * * *\" is required");
        }
        if self.starting_deadline == Some(Duration::ZERO) {
            found.add("spec.schedule.starting_deadline", "must be greater than 0, or no run could start");
        }
    }

    /// Validates the cron expression and the time zone. This runs only when a spec is submitted to the cluster. The
    /// accepted syntax and the known zones differ between versions, so the result of a command must not depend on them.
    pub fn check_times(&self, found: &mut Violations) {
        if let Err(error) = CronCalendar::of(self) {
            found.add(format!("spec.schedule.{}", error.field()), error.to_string());
        }
    }

    /// The name of the run for this time. Seconds are omitted if they are zero.
    #[must_use]
    pub fn run_name(service: &str, at: Timestamp) -> String {
        // 2026-11-23T21:15:00.000Z
        let text = at.to_string();
        let digits: String = text.chars().filter(char::is_ascii_digit).take(14).collect();
        let (day, time) = digits.split_at(digits.len().min(8));
        let time = time.strip_suffix("00").unwrap_or(time);
        format!("{service}-{day}t{time}")
    }
}

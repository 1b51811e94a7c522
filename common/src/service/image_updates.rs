//! The policy by which a service follows the tag of its image.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{CalendarError, CronCalendar, Schedule, ServiceSpec};
use crate::{Timestamp, image::with_tag};

/// Stacks are updated one at a time, so most cannot start exactly at a scheduled time.
const WINDOW: Duration = Duration::from_hours(1);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImageUpdatePolicy {
    /// Otherwise a new digest is only reported.
    pub is_automatic: bool,
    /// A cron expression; empty = at any time.
    pub schedule: String,
    /// IANA name; empty = UTC.
    pub time_zone: String,
    /// Counts from when the cluster first saw the digest, because a publisher chooses the dates in an image.
    pub min_age: Duration,
}

impl ImageUpdatePolicy {
    /// Publishers withdraw most faulty or compromised releases within days.
    pub const DEFAULT_MIN_AGE: Duration = Duration::from_hours(72);

    #[must_use]
    pub const fn new(is_automatic: bool) -> Self {
        Self {
            is_automatic,
            schedule: String::new(),
            time_zone: String::new(),
            min_age: Self::DEFAULT_MIN_AGE,
        }
    }

    /// `None` = there is no schedule.
    #[must_use]
    pub fn calendar(&self) -> Option<Result<CronCalendar, CalendarError>> {
        let schedule = Schedule { time_zone: self.time_zone.clone(), ..Schedule::new(self.schedule.clone()) };
        (!self.schedule.is_empty()).then(|| CronCalendar::of(&schedule))
    }

    /// Whether the schedule lets an update start.
    #[must_use]
    pub fn is_open(&self, now: Timestamp) -> bool {
        self.calendar()
            .is_none_or(|found| found.is_ok_and(|one| one.after(now - WINDOW).is_some_and(|at| at <= now)))
    }
}

impl ServiceSpec {
    /// The tag that it follows. A digest that the user has written is never replaced.
    #[must_use]
    pub fn followed_tag(&self) -> Option<&str> {
        self.image_updates.as_ref().filter(|_| !self.stack().is_empty())?;
        let (tag, _) = self.container.image.split_once('@')?;
        (tag == with_tag(self.known_labels().image()?)).then_some(tag)
    }
}

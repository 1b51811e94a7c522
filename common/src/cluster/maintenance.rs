//! Settings for reboots, and for nodes that leave traffic.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::{
    Timestamp, Violations,
    service::{CalendarError, CronCalendar},
};

/// The leave delay and the settle time must fit into the time that a machine has to return.
const MAX_DELAY: Duration = Duration::from_mins(5);

/// `None` = the default.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct MaintenanceConfig {
    /// A cron expression for the start of each window.
    pub schedule: Option<String>,
    pub time_zone: Option<String>,
    pub window: Option<Duration>,
    pub allow_interruption: Option<bool>,
    pub settle_time: Option<Duration>,
    /// `traffic.leave_delay` in the API.
    pub leave_delay: Option<Duration>,
}

impl MaintenanceConfig {
    #[must_use]
    pub fn settle_time(&self) -> Duration {
        self.settle_time.unwrap_or(Duration::from_mins(1))
    }

    /// The default suits a load balancer that checks every 5 seconds and reacts to the second failure.
    #[must_use]
    pub fn leave_delay(&self) -> Duration {
        self.leave_delay.unwrap_or(Duration::from_secs(15))
    }

    fn window(&self) -> Duration {
        self.window.unwrap_or(Duration::from_hours(2))
    }

    /// The start of the window that is open at `now`.
    #[must_use]
    pub fn open_window(&self, now: Timestamp) -> Option<Timestamp> {
        self.calendar(self.schedule.as_ref()?).ok()?.latest(now).filter(|start| now < *start + self.window())
    }

    fn calendar(&self, cron: &str) -> Result<CronCalendar, CalendarError> {
        CronCalendar::new(cron, self.time_zone.as_deref().unwrap_or_default())
    }

    pub(super) fn effective(&self) -> Self {
        Self {
            schedule: self.schedule.clone(),
            time_zone: Some(self.time_zone.clone().unwrap_or_else(|| "UTC".to_owned())),
            window: Some(self.window()),
            allow_interruption: Some(self.allow_interruption.unwrap_or_default()),
            settle_time: Some(self.settle_time()),
            leave_delay: Some(self.leave_delay()),
        }
    }

    pub(super) fn check(&self, found: &mut Violations) {
        // The time zone is checked even without a schedule.
        if let Err(error) = self.calendar(self.schedule.as_deref().unwrap_or("@daily")) {
            let field = if matches!(error, CalendarError::Zone { .. }) { "time_zone" } else { "schedule" };
            found.add(format!("config.maintenance.{field}"), error.to_string());
        }
        if !(Duration::from_mins(1)..=Duration::from_hours(7 * 24)).contains(&self.window()) {
            found.add("config.maintenance.window", "must be between 1 minute and 7 days");
        }
        for (field, delay) in [
            ("config.maintenance.settle_time", self.settle_time()),
            ("config.traffic.leave_delay", self.leave_delay()),
        ] {
            if delay > MAX_DELAY {
                found.add(field, format!("{delay:?} exceeds the maximum of {MAX_DELAY:?}"));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_window_follows_its_time_zone_and_closes() {
        let (schedule, time_zone) = (Some("0 3 * * *".to_owned()), Some("Europe/Berlin".to_owned()));
        let config = MaintenanceConfig { schedule, time_zone, ..MaintenanceConfig::default() };
        let at = |time| Timestamp::parse_rfc3339(&format!("2026-01-04T{time}:00Z")).unwrap();
        let open = ["01:59", "02:00", "03:59", "04:00"].map(|time| config.open_window(at(time)));
        assert_eq!(open, [None, Some(at("02:00")), Some(at("02:00")), None]);
    }
}

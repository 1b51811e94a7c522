//! What masters and clients both read from the progress of a deployment.

use std::time::Duration;

use crate::v1;

impl v1::Readiness {
    /// How much longer to watch for a crash at startup; `None` = the service is not ready.
    #[must_use]
    pub fn remaining_startup(&self) -> Option<Duration> {
        match self.state() {
            v1::ReadinessState::Healthy => Some(Duration::ZERO),
            v1::ReadinessState::Converging => self.startup_period?.try_into().ok(),
            _ => None,
        }
    }
}

impl v1::Deployment {
    /// The longest startup period, if all services are ready and the outcome only waits for their monitoring.
    #[must_use]
    pub fn startup_period(&self) -> Option<Duration> {
        let all = || self.services.iter().filter_map(|service| service.readiness.as_ref());
        let is_monitoring = self.outcome() == v1::DeploymentOutcome::InProgress
            && all().any(|readiness| readiness.startup_period.is_some());
        let longest =
            all().try_fold(Duration::ZERO, |longest, one| Some(one.remaining_startup()?.max(longest)));
        longest.filter(|_| is_monitoring)
    }
}

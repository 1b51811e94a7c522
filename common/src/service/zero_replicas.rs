//! Distinguishes a service that a user has scaled to zero from one that sleeps until it is needed.

use super::{AutoscaleMode, ServiceSpec};

/// Who has removed the last replica of a service with an autoscaling policy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ZeroCause {
    Autoscaler,
    User,
    /// It was not recorded, or the caller has only the spec. A service that may sleep is then assumed to sleep.
    Unknown,
}

impl ServiceSpec {
    /// Whether a policy determines the number of replicas.
    #[must_use]
    pub fn has_active_policy(&self) -> bool {
        self.replicas().is_some()
            && self.autoscale.as_ref().is_some_and(|policy| policy.mode != AutoscaleMode::Off)
    }

    /// Whether the service stays without replicas until a user scales it.
    #[must_use]
    pub fn is_scaled_to_zero(&self, cause: ZeroCause) -> bool {
        self.replicas() == Some(0) && (!self.has_active_policy() || self.is_autoscaling_suspended(cause))
    }

    /// Whether a user has overridden the policy by scaling the service to zero.
    #[must_use]
    pub fn is_autoscaling_suspended(&self, cause: ZeroCause) -> bool {
        let is_by_user = match cause {
            ZeroCause::Autoscaler => false,
            ZeroCause::User => true,
            ZeroCause::Unknown => self.autoscale.as_ref().is_some_and(|policy| policy.min > 0),
        };
        self.replicas() == Some(0) && is_by_user
    }
}

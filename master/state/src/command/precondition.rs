//! Failed preconditions: the reasons why the state machine rejects an otherwise valid command.

use serde::{Deserialize, Serialize};

/// The unmet precondition of a command, in machine-readable form. It is stored by name, so that a master of another
/// version can read it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub enum Precondition {
    #[default]
    Other,
    /// The service must not be in the process of being deleted.
    BeingDeleted,
    /// The field, or the whole object, can never change.
    Immutable,
    /// The service must have replicas, be a job, or have a schedule; the pool must have a provider.
    WrongMode,
    /// A rollout must be in progress.
    NoRollout,
    /// The generation must be kept.
    NoEarlierGeneration,
    /// No other service may have the port or the route.
    PortTaken,
    /// The number must be within bounds that a user has set.
    OutOfBounds,
    /// There must be fewer objects, or smaller ones.
    LimitReached,
    /// The object must not be in use.
    InUse,
    /// An earlier operation must have finished.
    Busy,
    /// The service must have an autoscaling policy that has been evaluated.
    NotAutoscaled,
    /// The services must be as they were when the plan was made.
    StalePlan,
    /// The service and the owners of its names must be as they were when the command was authorized.
    StaleAuthorization,
    /// No other node may have the same name or data directory.
    NodeConflict,
    /// The token must be known, of the right kind, and neither expired nor exhausted.
    InvalidToken,
    /// The content must have been encrypted with the current cluster key.
    StaleKey,
    /// A service must start with its data, unless the user has confirmed the change.
    StorageChanged,
    /// A volume must exist if it is external, on only one node, and without a writer outside the cluster.
    StorageConflict,
}

impl Precondition {
    const ALL: [Self; 19] = [
        Self::Other,
        Self::BeingDeleted,
        Self::Immutable,
        Self::WrongMode,
        Self::NoRollout,
        Self::NoEarlierGeneration,
        Self::PortTaken,
        Self::OutOfBounds,
        Self::LimitReached,
        Self::InUse,
        Self::Busy,
        Self::NotAutoscaled,
        Self::StalePlan,
        Self::StaleAuthorization,
        Self::NodeConflict,
        Self::InvalidToken,
        Self::StaleKey,
        Self::StorageChanged,
        Self::StorageConflict,
    ];

    /// The stable name used in the API.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Other => "OTHER",
            Self::BeingDeleted => "BEING_DELETED",
            Self::Immutable => "IMMUTABLE",
            Self::WrongMode => "WRONG_MODE",
            Self::NoRollout => "NO_ROLLOUT",
            Self::NoEarlierGeneration => "NO_EARLIER_GENERATION",
            Self::PortTaken => "PORT_TAKEN",
            Self::OutOfBounds => "OUT_OF_BOUNDS",
            Self::LimitReached => "LIMIT_REACHED",
            Self::InUse => "IN_USE",
            Self::Busy => "BUSY",
            Self::NotAutoscaled => "NOT_AUTOSCALED",
            Self::StalePlan => "STALE_PLAN",
            Self::StaleAuthorization => "STALE_AUTHORIZATION",
            Self::NodeConflict => "NODE_CONFLICT",
            Self::InvalidToken => "INVALID_TOKEN",
            Self::StaleKey => "STALE_KEY",
            Self::StorageChanged => "STORAGE_CHANGED",
            Self::StorageConflict => "STORAGE_CONFLICT",
        }
    }

    #[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
    pub(super) const fn is_other(&self) -> bool {
        matches!(self, Self::Other)
    }
}

impl From<String> for Precondition {
    fn from(name: String) -> Self {
        Self::ALL.into_iter().find(|one| one.name() == name).unwrap_or_default()
    }
}

impl From<Precondition> for String {
    fn from(precondition: Precondition) -> Self {
        precondition.name().to_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_round_trip_and_unknown_names_map_to_other() {
        for precondition in Precondition::ALL {
            assert_eq!(Precondition::from(precondition.name().to_owned()), precondition);
        }
        assert_eq!(Precondition::from("OF_A_LATER_VERSION".to_owned()), Precondition::Other);
    }
}

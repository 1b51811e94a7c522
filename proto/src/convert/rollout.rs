//! Conversions of the state of a rollout. Only masters send it, so there is no incoming conversion.

use skein_common::service::rollout::{Rollout, RolloutPhase};

use super::timestamp_to_wire;
use crate::v1;

mirror_enum!(RolloutPhase <=> v1::RolloutPhase { Running, AwaitingPromotion, Paused, Completed });

impl From<&Rollout> for v1::Rollout {
    fn from(rollout: &Rollout) -> Self {
        Self {
            generation: rollout.generation.0,
            from_generation: rollout.from.0,
            phase: v1::RolloutPhase::from(rollout.phase).into(),
            is_rollback: rollout.is_rollback,
            promoted: rollout.promoted,
            reason: rollout.reason.clone(),
            pull: rollout.pull.clone(),
            started_at: Some(timestamp_to_wire(rollout.started_at)),
            changed_at: Some(timestamp_to_wire(rollout.changed_at)),
        }
    }
}

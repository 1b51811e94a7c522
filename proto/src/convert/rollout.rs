//! Conversions of the state of a rollout. Only masters send it, so there is no incoming conversion.

use skein_common::service::{
    rollout::{Rollout, RolloutPhase},
    traffic::{TrafficJudgment, TrafficVerdict},
};

use crate::v1;

mirror_enum!(RolloutPhase <=> v1::RolloutPhase { Running, AwaitingPromotion, Paused, Completed });

outgoing! {
    Rollout => v1::Rollout {
        generation, from as from_generation, phase, is_rollback, promoted, reason, pull, started_at,
        changed_at,
    }
    to_wire(rollout) { traffic: Some(traffic(rollout.traffic.as_deref())) }
}

fn traffic(judgment: Option<&TrafficJudgment>) -> v1::TrafficJudgment {
    let Some(judgment) = judgment else {
        let (verdict, message) = (v1::TrafficVerdict::NotJudged.into(), "not judged".to_owned());
        return v1::TrafficJudgment { verdict, message, ..Default::default() };
    };
    let (verdict, word) = match judgment.verdict {
        TrafficVerdict::Passed => (v1::TrafficVerdict::Passed, "passed"),
        TrafficVerdict::Degraded => (v1::TrafficVerdict::Degraded, "degraded"),
        TrafficVerdict::Failed => (v1::TrafficVerdict::Failed, "rejected"),
        TrafficVerdict::Suspected => (v1::TrafficVerdict::NotJudged, "not judged"),
    };
    v1::TrafficJudgment {
        verdict: verdict.into(),
        message: format!("{word}: {judgment}"),
        requests: judgment.new.requests,
        failed: judgment.new.failed,
        previous_requests: judgment.previous.requests,
        previous_failed: judgment.previous.failed,
    }
}

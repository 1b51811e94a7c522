//! A decision and its explanation.
//!
//! Invariant: the explanation is generated from the record of the decision, so it always matches the computation.

use std::{fmt, time::Duration};

use skein_common::{
    Timestamp,
    service::{AutoscaleMetric, AutoscalePolicy},
};
use skein_master_state::scaling::scaling_decision::{
    Burst, LimitKind, ProposalSource, ReplicaChange, ScalingLimitRecord, ScalingObstacle, ScalingReason,
};

use super::{
    memory::{KEPT, MAX_STEPS, MAX_WISHES, RawRecommendation, ScalingHistory},
    proposal::ReplicaProposal,
};

/// The desired replica count, and how it was determined.
#[derive(Debug, Clone, PartialEq)]
pub struct Decision {
    pub at: Timestamp,
    pub from: u32,
    pub replicas: u32,
    /// The replica count that the metrics proposed, kept for the windows of later decisions; `None` = no metric was
    /// available.
    pub wish: Option<u32>,
    pub reason: ScalingReason,
    pub proposals: Vec<ReplicaProposal>,
    /// In the order in which they were applied.
    pub limits: Vec<ScalingLimitRecord>,
    pub burst: Option<Burst>,
    pub obstacle: Option<ScalingObstacle>,
}

/// Formats a value given in thousandths, without trailing zeros.
struct Milli(u64);

impl fmt::Display for Milli {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (whole, rest) = (self.0 / 1000, self.0 % 1000);
        if rest == 0 {
            return write!(f, "{whole}");
        }
        let rest = format!("{rest:03}");
        write!(f, "{whole}.{}", rest.trim_end_matches('0'))
    }
}

impl fmt::Display for ReplicaProposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let metric = &self.metric;
        let wish = match (&self.replicas, self.source) {
            _ if self.awaits_start() => return write!(f, "{metric}: the instances are still warming up"),
            (Err(broken), _) => return write!(f, "{metric}: {broken}"),
            (Ok(wish), ProposalSource::Forecast) => {
                let unused = if self.moves { "" } else { " (not used)" };
                return write!(f, "forecast of {metric} → {wish}{unused}");
            }
            (Ok(wish), ProposalSource::Measured) => wish,
        };
        write!(f, "{metric} {} of {} → {wish}", Milli(self.value_milli), Milli(self.target_milli))?;
        if self.unready > 0 {
            write!(f, ", {} not ready or warming up", self.unready)?;
        }
        if self.missing > 0 {
            write!(f, ", {} without a reading", self.missing)?;
        }
        Ok(())
    }
}

impl fmt::Display for Decision {
    /// One line, for example `2 → 5: cpu 168 of 70 → 5`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.replicas == self.from {
            write!(f, "stays at {}", self.from)?;
        } else {
            write!(f, "{} → {}", self.from, self.replicas)?;
        }
        match self.reason {
            ScalingReason::Stopped => return f.write_str(": stopped by a user"),
            ScalingReason::Off => return f.write_str(": autoscaling is off"),
            ScalingReason::Woken => f.write_str(": requests are waiting for an instance")?,
            ScalingReason::MetricsBroken => {
                f.write_str(": scale-down is suspended while a metric is unavailable")?;
            }
            ScalingReason::Within | ScalingReason::Limited(_) => {}
        }
        for proposal in &self.proposals {
            write!(f, "; {proposal}")?;
        }
        for limit in &self.limits {
            if limit.kind == LimitKind::Unserved {
                write!(f, "; unserved requests need {} instances", limit.to)?;
            } else {
                write!(f, "; {limit}")?;
            }
        }
        self.obstacle.map_or(Ok(()), |obstacle| write!(f, "; {obstacle}"))
    }
}

impl Decision {
    /// Explains what would have led to a different replica count, one sentence per cause.
    ///
    /// Only the last limit is included: without an earlier limit, the later ones would still have applied.
    #[must_use]
    pub fn alternatives(&self, policy: &AutoscalePolicy) -> Vec<String> {
        let measured = self.proposals.iter().filter(|proposal| proposal.source == ProposalSource::Measured);
        // Without a target, requests in flight have no fixed thresholds.
        let has_edges = |proposal: &&ReplicaProposal| {
            proposal.replicas.is_ok()
                && (proposal.metric != AutoscaleMetric::InFlight
                    || policy.targets.iter().any(|target| target.metric == proposal.metric))
        };
        let edges = measured.filter(has_edges).map(|proposal| {
            let (above, below) = proposal.edges_milli;
            let metric = &proposal.metric;
            format!(
                "The {metric} metric would recommend more instances above {} and fewer below {}; its current value is {}.",
                Milli(above),
                Milli(below),
                Milli(proposal.value_milli)
            )
        });
        let limit = self.limits.last().and_then(|limit| {
            let is_bound = matches!(limit.kind, LimitKind::Min | LimitKind::Max);
            let count = if is_bound { limit.from } else { limit.from.min(policy.max).max(policy.min) };
            (count != self.replicas)
                .then(|| format!("Without {}, the replica count would be {count}.", limit.kind))
        });
        edges.chain(limit).collect()
    }
}

impl ScalingHistory {
    /// Records a decision that is being applied.
    pub fn record(&mut self, decision: &Decision) {
        let now = decision.at;
        if let Some(replicas) = decision.wish {
            self.wishes.push_back(RawRecommendation { at: now, replicas });
        }
        let by = i64::from(decision.replicas) - i64::from(decision.from);
        if by != 0 {
            self.steps.push_back(ReplicaChange { at: now, by });
        }
        self.burst = decision.burst;
        while self.wishes.front().is_some_and(|wish| {
            self.wishes.len() > MAX_WISHES || now.since(wish.at) > Duration::from_secs(3_600)
        }) {
            self.wishes.pop_front();
        }
        while self.steps.front().is_some_and(|step| self.steps.len() > MAX_STEPS || now.since(step.at) > KEPT)
        {
            self.steps.pop_front();
        }
    }
}

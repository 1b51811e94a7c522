//! Conversions of job policies and of the progress of runs.

use skein_common::service::{DEFAULT_BACKOFF_LIMIT, JobPhase, JobPolicy, JobRun};

use super::FieldReader;
use crate::{
    convert::{duration_to_wire, timestamp_to_wire},
    v1,
};

mirror_enum!(JobPhase <=> v1::JobPhase { Running, Completed, Failed });

pub(super) fn job_policy(reader: &mut FieldReader<'_>, wire: v1::JobPolicy) -> JobPolicy {
    JobPolicy {
        backoff_limit: wire.backoff_limit.unwrap_or(DEFAULT_BACKOFF_LIMIT),
        active_deadline: reader.duration("spec.job_policy.active_deadline", wire.active_deadline),
        ttl_after_finished: reader.duration("spec.job_policy.ttl_after_finished", wire.ttl_after_finished),
        gang: wire.gang,
    }
}

impl From<&JobPolicy> for v1::JobPolicy {
    fn from(policy: &JobPolicy) -> Self {
        Self {
            backoff_limit: Some(policy.backoff_limit),
            active_deadline: policy.active_deadline.map(duration_to_wire),
            ttl_after_finished: policy.ttl_after_finished.map(duration_to_wire),
            gang: policy.gang,
        }
    }
}

impl From<&JobRun> for v1::JobRun {
    fn from(run: &JobRun) -> Self {
        Self {
            generation: run.generation.0,
            phase: v1::JobPhase::from(run.phase).into(),
            reason: run.reason.clone(),
            started_at: Some(timestamp_to_wire(run.started_at)),
            finished_at: run.finished_at.map(timestamp_to_wire),
        }
    }
}

//! Conversions of job policies and of the progress of runs.

use skein_common::service::{DEFAULT_BACKOFF_LIMIT, JobPhase, JobPolicy, JobRun};

use super::FieldReader;
use crate::v1;

mirror_enum!(JobPhase <=> v1::JobPhase { Running, Completed, Failed });

pub(super) fn job_policy(reader: &mut FieldReader<'_>, wire: v1::JobPolicy) -> JobPolicy {
    JobPolicy {
        backoff_limit: wire.backoff_limit.unwrap_or(DEFAULT_BACKOFF_LIMIT),
        active_deadline: reader.duration("spec.job_policy.active_deadline", wire.active_deadline),
        ttl_after_finished: reader.duration("spec.job_policy.ttl_after_finished", wire.ttl_after_finished),
        gang: wire.gang,
    }
}

outgoing!(JobPolicy => v1::JobPolicy { backoff_limit, active_deadline, ttl_after_finished, gang });

outgoing!(JobRun => v1::JobRun { generation, phase, reason, started_at, finished_at });

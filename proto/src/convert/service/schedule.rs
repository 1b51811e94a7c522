//! Conversions of job schedules and service dependencies. Users write them, so every violation is reported.

use skein_common::service::{
    ConcurrencyPolicy, DEFAULT_KEEP_COMPLETED, DEFAULT_KEEP_FAILED, Dependency, DependencyCondition,
    MissedRuns, Schedule,
};

use super::FieldReader;
use crate::v1;

mirror_enum!(ConcurrencyPolicy <=> v1::Concurrency { Allow, Forbid, Replace });
mirror_enum!(MissedRuns <=> v1::MissedRuns { RunOnce, Skip });
mirror_enum!(DependencyCondition <=> v1::DependencyCondition { Started, Healthy, CompletedSuccessfully });

pub(super) fn schedule(reader: &mut FieldReader<'_>, wire: v1::Schedule) -> Schedule {
    Schedule {
        cron: wire.cron,
        time_zone: wire.time_zone,
        concurrency: reader.variant("spec.schedule.concurrency", wire.concurrency).unwrap_or_default(),
        missed: reader.variant("spec.schedule.missed", wire.missed).unwrap_or(MissedRuns::RunOnce),
        starting_deadline: reader.duration("spec.schedule.starting_deadline", wire.starting_deadline),
        suspend: wire.suspend,
        keep_completed: wire.keep_completed.unwrap_or(DEFAULT_KEEP_COMPLETED),
        keep_failed: wire.keep_failed.unwrap_or(DEFAULT_KEEP_FAILED),
    }
}

outgoing!(Schedule => v1::Schedule {
    cron, time_zone, concurrency, missed, starting_deadline, suspend, keep_completed, keep_failed,
});

pub(super) fn dependencies(reader: &mut FieldReader<'_>, wire: Vec<v1::Dependency>) -> Vec<Dependency> {
    let dependency = |(position, wire): (usize, v1::Dependency)| {
        let field = format!("spec.depends_on[{position}].condition");
        let condition = reader.variant(&field, wire.condition).unwrap_or(DependencyCondition::Started);
        Dependency { service: wire.service, condition }
    };
    wire.into_iter().enumerate().map(dependency).collect()
}

outgoing!(Dependency => v1::Dependency { service, condition });

//! Conversions of job schedules and service dependencies. Users write them, so every violation is reported.

use skein_common::service::{
    ConcurrencyPolicy, DEFAULT_KEEP_COMPLETED, DEFAULT_KEEP_FAILED, Dependency, DependencyCondition,
    MissedRuns, Schedule,
};

use super::FieldReader;
use crate::{convert::duration_to_wire, v1};

mirror_enum!(ConcurrencyPolicy <=> v1::Concurrency { Allow, Forbid, Replace });
mirror_enum!(MissedRuns <=> v1::MissedRuns { RunOnce, Skip });
mirror_enum!(DependencyCondition <=> v1::DependencyCondition { Started, Healthy, CompletedSuccessfully });

pub(super) fn schedule(reader: &mut FieldReader<'_>, wire: v1::Schedule) -> Schedule {
    Schedule {
        cron: wire.cron,
        time_zone: wire.time_zone,
        concurrency: reader
            .variant("spec.schedule.concurrency", wire.concurrency)
            .unwrap_or(ConcurrencyPolicy::Allow),
        missed: reader.variant("spec.schedule.missed", wire.missed).unwrap_or(MissedRuns::RunOnce),
        starting_deadline: reader.duration("spec.schedule.starting_deadline", wire.starting_deadline),
        suspend: wire.suspend,
        keep_completed: wire.keep_completed.unwrap_or(DEFAULT_KEEP_COMPLETED),
        keep_failed: wire.keep_failed.unwrap_or(DEFAULT_KEEP_FAILED),
    }
}

impl From<&Schedule> for v1::Schedule {
    fn from(schedule: &Schedule) -> Self {
        Self {
            cron: schedule.cron.clone(),
            time_zone: schedule.time_zone.clone(),
            concurrency: v1::Concurrency::from(schedule.concurrency).into(),
            missed: v1::MissedRuns::from(schedule.missed).into(),
            starting_deadline: schedule.starting_deadline.map(duration_to_wire),
            suspend: schedule.suspend,
            keep_completed: Some(schedule.keep_completed),
            keep_failed: Some(schedule.keep_failed),
        }
    }
}

pub(super) fn dependencies(reader: &mut FieldReader<'_>, wire: Vec<v1::Dependency>) -> Vec<Dependency> {
    let dependency = |(position, wire): (usize, v1::Dependency)| {
        let field = format!("spec.depends_on[{position}].condition");
        let condition = reader.variant(&field, wire.condition).unwrap_or(DependencyCondition::Started);
        Dependency { service: wire.service, condition }
    };
    wire.into_iter().enumerate().map(dependency).collect()
}

impl From<&Dependency> for v1::Dependency {
    fn from(dependency: &Dependency) -> Self {
        let condition = v1::DependencyCondition::from(dependency.condition);
        Self { service: dependency.service.clone(), condition: condition.into() }
    }
}

//! Finds volumes that are split, whose replication needs help, or that backups do not protect.

use std::collections::BTreeMap;

use skein_common::Timestamp;
use skein_proto::v1::{ListVolumesResponse, Volume};
use skein_text as text;

use crate::check::{CheckResult, CheckStatus};

/// Describes each volume that is split, and how to repair it.
#[must_use]
pub fn split_warnings(volumes: &[Volume]) -> Vec<CheckResult> {
    let mut copies: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for volume in volumes.iter().filter(|volume| volume.split) {
        copies.entry(&volume.name).or_default().push(format!(
            "{} on {}",
            volume.replicas.join(", "),
            volume.node
        ));
    }
    let warnings = copies.into_iter().map(|(name, copies)| {
        let problem = format!("{name} is split, so its services see different files: {}", copies.join("; "));
        CheckStatus::Warning.of("volumes", problem, "merge the copies; see docs/deploy/data.md")
    });
    warnings.collect()
}

/// Describes the replicated volumes that need a user's help.
#[must_use]
pub fn replication_warnings(volumes: &[Volume]) -> Vec<CheckResult> {
    let mut groups: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for volume in volumes {
        if let Some(status) = volume.replication.as_ref().filter(|status| !status.problem.is_empty()) {
            groups.entry((&status.summary, &status.problem)).or_default().push(volume.name.as_str());
        }
    }
    let warning = |((summary, problem), names): ((&String, &String), Vec<&str>)| {
        CheckStatus::Warning.of(
            "volumes",
            format!("{}: {summary}", names.join(", ")),
            text::printable(problem),
        )
    };
    groups.into_iter().map(warning).collect()
}

/// Names the data that backups do not protect, grouped by cause. It omits what the user has excluded.
#[must_use]
pub fn backup_warnings(listed: &ListVolumesResponse, now: Timestamp) -> Vec<CheckResult> {
    let mut groups: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for volume in listed.volumes.iter().chain(&listed.host_paths) {
        if let Some(gap) = volume.unprotected.as_ref().filter(|gap| !gap.remedy.is_empty()) {
            groups.entry((&gap.cause, &gap.remedy)).or_default().push(volume);
        }
    }
    let warnings = groups.into_iter().map(|((cause, remedy), volumes)| {
        CheckStatus::Warning.of(
            "backups",
            format!("unprotected: {}; {cause}", copies(&volumes, now)),
            remedy.as_str(),
        )
    });
    warnings.collect()
}

/// Names the data that backups protect, starting with the oldest backup.
#[must_use]
pub fn backup_summary(listed: &ListVolumesResponse, now: Timestamp) -> Option<CheckResult> {
    let all = listed.volumes.iter().chain(&listed.host_paths);
    let mut protected: Vec<_> = all
        .filter(|one| {
            one.copies > 1 && one.last_backup_at.is_some() && one.unprotected.is_none() && !one.unused
        })
        .collect();
    protected.sort_by_key(|one| text::instant(one.last_backup_at.as_ref()));
    (!protected.is_empty()).then(|| CheckStatus::Ok.of("backups", copies(&protected, now), ""))
}

/// `data on n1 (3 copies, 5m ago), logs on n2 (1 copy)`.
fn copies(volumes: &[&Volume], now: Timestamp) -> String {
    const MAX_LISTED: usize = 5;
    let describe = |one: &&Volume| match (one.copies, text::age(one.last_backup_at.as_ref(), now)) {
        (1, _) => format!("{} on {} (1 copy)", one.name, one.node),
        (count, _) if one.last_backup_at.is_none() => {
            format!("{} on {} ({count} copies)", one.name, one.node)
        }
        (count, age) => format!("{} on {} ({count} copies, {age} ago)", one.name, one.node),
    };
    let rest = (volumes.len() > MAX_LISTED).then(|| format!("{} more", volumes.len() - MAX_LISTED));
    text::printable(&Vec::from_iter(volumes.iter().take(MAX_LISTED).map(describe).chain(rest)).join(", "))
}

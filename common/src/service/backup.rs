//! The backup policy for a service's volumes: the schedule, which volumes are included, how they are kept consistent
//! during a backup, and retention.
//!
//! Invariant: pure. A spec's policy only overrides fields of the cluster's; `ClusterState::backup_policy` merges them.
//!
//! See `master/planner` for which replicas are due, and `ClusterConfig` for where backups are stored.

use std::{path::Path, time::Duration};

use serde::{Deserialize, Serialize};

use super::{
    Mount, ServiceSpec,
    schedule::{CalendarError, CronCalendar},
};
use crate::{Timestamp, Violations};

/// Prevents a mistyped number from retaining every backup.
const MAX_KEPT: u32 = 1_000;
const MAX_LINE: usize = 256;
const MAX_EXCLUDES: usize = 100;

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct BackupPolicy {
    /// When each replica is backed up; empty = the cluster's schedule, and `off` = only on demand.
    pub cron: String,
    /// IANA name; empty = UTC.
    pub time_zone: String,
    /// Sources of mounts of the container; empty = all its data.
    pub volumes: Vec<String>,
    /// Files that are not backed up, in gitignore syntax and relative to each volume.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub exclude: Vec<String>,
    /// How long saving a backup may take; `None` = [`Self::MAX_TIMEOUT`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub timeout: Option<Duration>,
    pub keep: BackupKeep,
    pub method: BackupMethod,
    /// Lets a replica resume from its last backup when its node is lost; `None` = it waits for its node.
    pub on_node_loss: Option<NodeLossRestore>,
    /// Opts out of [`ServiceSpec::is_replaceable`].
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub unfenced: bool,
    /// Runs in the container of a sealed copy, and fails if the restored data is wrong; empty = none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub check: Vec<String>,
}

/// The conditions under which a replica resumes from its last backup on another node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeLossRestore {
    /// How long the node must have been down. A machine that restarts keeps its replicas.
    pub after: Duration,
    /// Maximum age of the backup when the node was lost; `None` = at most one scheduled backup may be missing.
    pub max_age: Option<Duration>,
}

/// Retention: how many recent backups are kept, and for how many days, weeks and months the latest backup of each is
/// kept.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupKeep {
    pub last: u32,
    pub daily: u32,
    pub weekly: u32,
    pub monthly: u32,
}

/// How the content stays consistent during a backup.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum BackupMethod {
    /// The writers are frozen briefly, while a local copy is refreshed.
    #[default]
    Copy,
    /// The output of the `dump` command in the container is the backup, and the `load` command restores it.
    Dump { dump: Vec<String>, load: Vec<String> },
    /// This command runs in the container during the copy.
    Hold(Vec<String>),
    /// The processes of the container are frozen during the copy.
    Pause,
    /// The masters stop the instance during the copy.
    Stop,
    /// The user has given up consistency: files are copied while they change.
    Unpaused,
}

impl Default for BackupKeep {
    /// As for backups of the cluster's state.
    fn default() -> Self {
        Self { last: 7, daily: 7, weekly: 4, monthly: 0 }
    }
}

impl Default for NodeLossRestore {
    fn default() -> Self {
        Self { after: Duration::from_mins(10), max_age: None }
    }
}

impl BackupPolicy {
    /// The schedule for backups only on demand.
    pub const OFF: &str = "off";
    /// A prune keeps unused data for 23 hours, because a backup in progress may refer to it.
    pub const MAX_TIMEOUT: Duration = Duration::from_hours(22);

    /// Whether backups are taken without a request. Only meaningful for a policy that is merged with the cluster's.
    #[must_use]
    pub fn is_scheduled(&self) -> bool {
        !self.cron.is_empty() && self.cron != Self::OFF
    }

    /// The limit that a backup has exceeded, if that is the reason for its failure.
    #[must_use]
    pub fn exceeded_pause(reason: &str) -> Option<Duration> {
        let (seconds, _) = reason.split_once("needs a pause of over ")?.1.split_once('s')?;
        seconds.parse().ok().map(Duration::from_secs)
    }

    fn calendar(&self) -> Option<Result<CronCalendar, CalendarError>> {
        self.is_scheduled().then(|| CronCalendar::new(&self.cron, &self.time_zone))
    }

    /// Returns when the next backup is due: immediately if there is no backup yet, and `None` if there is no schedule.
    #[must_use]
    pub fn due(&self, last: Option<Timestamp>, now: Timestamp) -> Option<Timestamp> {
        let calendar = self.calendar()?.ok()?;
        // A backup dated in the future was taken with an incorrect clock.
        last.map_or(Some(now), |last| calendar.after(last.min(now)))
    }

    /// When the last backup is too old: at the second scheduled time after it.
    #[must_use]
    pub fn overdue(&self, last: Timestamp) -> Option<Timestamp> {
        let calendar = self.calendar()?.ok()?;
        calendar.after(calendar.after(last)?)
    }

    /// Whether a replica whose node was lost at `lost` may resume from a backup taken at `backup`.
    #[must_use]
    pub fn allows_restore_from(&self, lost: Timestamp, backup: Timestamp) -> bool {
        self.on_node_loss.is_some_and(|rule| match rule.max_age {
            Some(max_age) => lost.since(backup) <= max_age,
            None => self.overdue(backup).is_some_and(|overdue| lost < overdue),
        })
    }

    /// Validates the cron expression and the time zone. As with job schedules, this runs only when a spec is submitted
    /// to the cluster.
    pub fn check_times(&self, found: &mut Violations) {
        if let Some(Err(error)) = self.calendar() {
            found.add(format!("spec.backup.{}", error.field()), error.to_string());
        }
    }
}

impl ServiceSpec {
    /// Whether it has not opted out of backups.
    #[must_use]
    pub fn accepts_backups(&self) -> bool {
        self.backup.is_some() || self.known_labels().allows_backups()
    }

    #[must_use]
    pub fn backup_method(&self) -> &BackupMethod {
        self.backup.as_ref().map_or(&BackupMethod::Copy, |policy| &policy.method)
    }

    /// Whether its backups are the output of a command instead of files.
    #[must_use]
    pub fn is_dumped(&self) -> bool {
        matches!(self.backup_method(), BackupMethod::Dump { .. })
    }

    /// Whether its backups have the files of all its data, rather than a dump or listed volumes.
    #[must_use]
    pub fn saves_all_files(&self) -> bool {
        !self.is_dumped() && self.backup.as_ref().is_none_or(|policy| policy.volumes.is_empty())
    }

    /// The local volumes that its backups contain.
    pub fn saved_volumes(&self) -> impl Iterator<Item = &Mount> {
        self.local_volumes().filter(|mount| {
            let is_listed = self.backup.as_ref().is_some_and(|policy| policy.volumes.contains(&mount.source));
            self.saves_all_files() || is_listed
        })
    }

    /// Whether the user has excluded the host path at this target from backups.
    #[must_use]
    pub fn omits_from_backups(&self, target: &str) -> bool {
        self.known_labels().omitted_from_backups().any(|path| path == Path::new(target))
    }

    /// The mounts of the host paths that a backup could contain, whatever its policy is.
    pub fn savable_host_paths(&self) -> impl Iterator<Item = &Mount> {
        self.mounts_where(|storage| storage.is_saved() && storage.is_host_path())
    }
}

pub(super) fn check(spec: &ServiceSpec, found: &mut Violations) {
    let Some(policy) = &spec.backup else { return };
    if spec.mode.is_job() {
        found.add("spec.backup", "a job cannot be backed up: back up the service that stores the data");
    }
    if policy.cron.len() > MAX_LINE {
        found.add("spec.backup.cron", format!("must be at most {MAX_LINE} characters long"));
    }
    let BackupKeep { last, daily, weekly, monthly } = policy.keep;
    if [last, daily, weekly, monthly].iter().all(|count| *count == 0) {
        found.add("spec.backup.keep", "no backup would be kept: set at least one retention count");
    }
    if [last, daily, weekly, monthly].iter().any(|count| *count > MAX_KEPT) {
        found.add("spec.backup.keep", format!("each count must be at most {MAX_KEPT}"));
    }
    if policy.on_node_loss.is_some() && spec.mode.is_per_node() {
        let text = "instances of a global service are bound to their nodes and cannot fail over";
        found.add("spec.backup.on_node_loss", text);
    } else if policy.on_node_loss.is_some() && policy.cron == BackupPolicy::OFF {
        found.add(
            "spec.backup.on_node_loss",
            "requires a schedule: without one, the last backup may be stale",
        );
    }
    if policy.timeout.is_some_and(|timeout| timeout.as_secs() == 0 || timeout > BackupPolicy::MAX_TIMEOUT) {
        found.add("spec.backup.timeout", "must be between 1s and 22h");
    }
    let is_pattern = |text: &String| (1..=MAX_LINE).contains(&text.len()) && !text.contains(char::is_control);
    if policy.exclude.len() > MAX_EXCLUDES || !policy.exclude.iter().all(is_pattern) {
        let text =
            format!("must be at most {MAX_EXCLUDES} patterns, each one line of 1 to {MAX_LINE} characters");
        found.add("spec.backup.exclude", text);
    } else if !policy.exclude.is_empty() && matches!(policy.method, BackupMethod::Dump { .. }) {
        found.add("spec.backup.exclude", "cannot be combined with dump, which does not read volumes");
    }
    if policy.check.first().is_some_and(String::is_empty) {
        found.add("spec.backup.check", "a command is required");
    }
    check_volumes(spec, policy, found);
    check_programs(&policy.method, found);
}

fn check_volumes(spec: &ServiceSpec, policy: &BackupPolicy, found: &mut Violations) {
    for (position, name) in policy.volumes.iter().enumerate() {
        if !spec.local_volumes().any(|mount| mount.source == *name) {
            let text = format!("{name} is not a local volume of the service");
            found.add(format!("spec.backup.volumes[{position}]"), text);
        }
    }
    if spec.is_dumped() && !policy.volumes.is_empty() {
        found.add(
            "spec.backup.volumes",
            "cannot be combined with dump, which backs up the command's output instead of volumes",
        );
    }
}

fn check_programs(method: &BackupMethod, found: &mut Violations) {
    let is_missing = |command: &[String]| command.first().is_none_or(String::is_empty);
    let programs = match method {
        BackupMethod::Dump { dump, load } => vec![("dump", dump), ("load", load)],
        BackupMethod::Hold(command) => vec![("hold", command)],
        BackupMethod::Copy | BackupMethod::Pause | BackupMethod::Stop | BackupMethod::Unpaused => Vec::new(),
    };
    for (name, command) in programs {
        if is_missing(command) {
            found.add(format!("spec.backup.{name}"), "a command is required");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::{ContainerSpec, MountKind, MountOptions, ServiceMode};

    fn spec(policy: BackupPolicy) -> ServiceSpec {
        let mut spec = ServiceSpec::new("db", ContainerSpec::new("postgres:16"));
        spec.container.mounts.push(Mount {
            kind: MountKind::Volume,
            source: "data".to_owned(),
            target: "/data".to_owned(),
            read_only: false,
            options: MountOptions::default(),
        });
        spec.backup = Some(Box::new(policy));
        spec
    }

    fn words(text: &str) -> Vec<String> {
        text.split_whitespace().map(str::to_owned).collect()
    }

    #[test]
    fn each_error_is_found_at_its_field() {
        let none = BackupPolicy::default;
        let method = |method| BackupPolicy { method, ..none() };
        let dump = |load| BackupMethod::Dump { dump: words("pg_dumpall"), load: words(load) };
        let keep =
            |last| BackupPolicy { keep: BackupKeep { last, daily: 0, weekly: 0, monthly: 0 }, ..none() };
        let volumes = |name: &str| BackupPolicy { volumes: words(name), ..none() };
        for (policy, fields) in [
            (none(), vec![]),
            (method(dump("psql")), vec![]),
            (volumes("data"), vec![]),
            (volumes("logs"), vec!["spec.backup.volumes[0]"]),
            (BackupPolicy { volumes: words("data"), ..method(dump("psql")) }, vec!["spec.backup.volumes"]),
            (method(dump("")), vec!["spec.backup.load"]),
            (method(BackupMethod::Hold(Vec::new())), vec!["spec.backup.hold"]),
            (BackupPolicy { exclude: words("*.tmp /cache"), ..none() }, vec![]),
            (BackupPolicy { exclude: vec!["a\nb".to_owned()], ..none() }, vec!["spec.backup.exclude"]),
            (BackupPolicy { exclude: words("a"), ..method(dump("psql")) }, vec!["spec.backup.exclude"]),
            (BackupPolicy { timeout: Some(Duration::ZERO), ..none() }, vec!["spec.backup.timeout"]),
            (BackupPolicy { check: vec![String::new()], ..none() }, vec!["spec.backup.check"]),
            (keep(0), vec!["spec.backup.keep"]),
            (keep(1_001), vec!["spec.backup.keep"]),
        ] {
            let found = spec(policy.clone()).violations().0;
            assert_eq!(found.into_iter().map(|one| one.field).collect::<Vec<_>>(), fields, "{policy:?}");
        }
        let mut empty = spec(none());
        empty.container.mounts.clear();
        assert_eq!(empty.violations().0, [], "its image may declare a volume");
        let job = ServiceSpec { mode: ServiceMode::GlobalJob, ..spec(none()) };
        assert!(
            job.violations().0.iter().any(|one| one.description.starts_with("a job cannot be backed up"))
        );
    }

    #[test]
    fn restore_on_node_loss_requires_a_recent_backup() {
        let on_node_loss = Some(NodeLossRestore::default());
        let daily = BackupPolicy { cron: "0 3 * * *".to_owned(), on_node_loss, ..BackupPolicy::default() };
        let within = |max_age| {
            let on_node_loss = Some(NodeLossRestore { max_age: Some(max_age), ..NodeLossRestore::default() });
            BackupPolicy { on_node_loss, ..daily.clone() }
        };
        // 2026-11-06 at 03:00.
        let (backup, hour) = (Timestamp::from_unix_ms(1_793_934_000_000), Duration::from_hours(1));
        for (policy, hours, is_recent) in [
            (daily.clone(), 47, true),
            (daily.clone(), 48, false),
            (within(hour * 72), 72, true),
            (within(hour), 2, false),
            (BackupPolicy { on_node_loss: None, ..daily.clone() }, 1, false),
        ] {
            assert_eq!(policy.allows_restore_from(backup + hour * hours, backup), is_recent, "{policy:?}");
        }
        let by_hand = BackupPolicy { cron: "off".to_owned(), ..daily.clone() };
        let global = ServiceSpec { mode: ServiceMode::Global, ..spec(daily.clone()) };
        for (spec, wrong) in [(spec(daily), 0), (spec(by_hand), 1), (global, 1)] {
            let found = spec.violations().0;
            assert_eq!(found.iter().filter(|one| one.field == "spec.backup.on_node_loss").count(), wrong);
        }
    }

    #[test]
    fn a_backup_is_due_by_schedule_and_overdue_when_two_are_missing() {
        let policy = BackupPolicy { cron: "0 3 * * *".to_owned(), ..BackupPolicy::default() };
        // 2026-11-06 at 03:00.
        let friday = Timestamp::from_unix_ms(1_793_934_000_000);
        let day = Duration::from_hours(24);
        assert_eq!(policy.due(None, friday), Some(friday), "the first one is made at once");
        assert_eq!(policy.due(Some(friday), friday + day * 5), Some(friday + day));
        assert_eq!(policy.due(Some(friday + day * 400), friday), Some(friday + day), "the clock was wrong");
        assert_eq!(policy.overdue(friday), Some(friday + day * 2));
        assert_eq!(BackupPolicy::default().due(None, friday), None, "only by hand");
        let wrong = |cron: &str, time_zone: &str| {
            let mut found = Violations::default();
            let (cron, time_zone) = (cron.to_owned(), time_zone.to_owned());
            BackupPolicy { cron, time_zone, ..BackupPolicy::default() }.check_times(&mut found);
            found.0.into_iter().map(|one| one.field).collect::<Vec<_>>()
        };
        assert_eq!(wrong("often", ""), ["spec.backup.cron"]);
        assert_eq!(wrong("@daily", "Mars"), ["spec.backup.time_zone"]);
        assert_eq!(wrong("@daily", "Europe/Berlin"), Vec::<String>::new());
    }
}

//! The storage location of volume backups.
//!
//! Invariant: settings never contain passwords. They refer to the secrets that hold them.

use serde::{Deserialize, Serialize};

use crate::{
    Violations,
    service::{BackupPolicy, CronCalendar},
};

/// `None` = the default.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct VolumeBackupConfig {
    /// [`Self::IN_CLUSTER`], the absolute path of a directory that all nodes share, or `s3://BUCKET/PREFIX`. `None` =
    /// there is no repository yet.
    pub location: Option<String>,
    /// The share of a node's file system that the repository in the cluster may use.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub disk_percent: Option<u32>,
    /// Name of the secret with the password that encrypts the backups.
    pub password_secret: Option<String>,
    /// The URL of the S3 server; `None` = AWS.
    pub s3_endpoint: Option<String>,
    /// `None` = us-east-1.
    pub s3_region: Option<String>,
    /// Name of the secret with `ACCESS_KEY_ID:SECRET_ACCESS_KEY`.
    pub s3_secret: Option<String>,
    /// When services without a policy of their own are backed up: a cron expression in UTC, or [`Self::OFF`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub schedule: Option<String>,
    /// The longest time for which such a backup freezes the writers.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_pause_seconds: Option<u32>,
    /// When each stack with backups gets a restore drill: a cron expression in UTC, or [`Self::OFF`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub drill: Option<String>,
    /// Backups are saved in the cluster, and then copied to an outside location.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub keep_in_cluster: Option<bool>,
    /// The earlier outside locations with their settings, latest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub former_locations: Vec<String>,
}

impl VolumeBackupConfig {
    pub const DEFAULT_PASSWORD_SECRET: &str = "volume-backup-password";
    pub const DEFAULT_S3_SECRET: &str = "volume-backup-s3";
    pub const DEFAULT_SCHEDULE: &str = "@hourly";
    pub const DEFAULT_PAUSE_SECONDS: u32 = 5;
    /// An update without a schedule keeps the current one, because a client may not know the field.
    pub const OFF: &str = BackupPolicy::OFF;
    /// The location of the repository that the cluster's own nodes store.
    pub const IN_CLUSTER: &str = "cluster";
    /// In that location, each cluster key after the first has a repository in a directory with this prefix.
    pub const KEY_DIRECTORY: &str = "key-";

    /// Splits a path in that location into the directory of a key, which is empty for the first key, and the path
    /// within its repository.
    #[must_use]
    pub fn split_path(path: &str) -> (&str, &str) {
        let is_id = |id: &str| id.bytes().all(|byte| byte.is_ascii_hexdigit());
        path.split_once('/')
            .filter(|(directory, _)| directory.strip_prefix(Self::KEY_DIRECTORY).is_some_and(is_id))
            .unwrap_or(("", path))
    }

    /// Whether the owner has turned the cluster's schedule off.
    #[must_use]
    pub fn is_off(&self) -> bool {
        self.schedule.as_deref() == Some(Self::OFF)
    }

    /// Turns the schedule on, with the defaults for a missing location or schedule.
    #[must_use]
    pub fn enabled(self) -> Self {
        let schedule = self.schedule.filter(|cron| cron != Self::OFF);
        Self {
            schedule: schedule.or_else(|| Some(Self::DEFAULT_SCHEDULE.to_owned())),
            location: self.location.or_else(|| Some(Self::IN_CLUSTER.to_owned())),
            ..self
        }
    }

    #[must_use]
    pub fn is_in_cluster(&self) -> bool {
        self.location.as_deref() == Some(Self::IN_CLUSTER)
    }

    #[must_use]
    pub fn disk_percent(&self) -> u32 {
        self.disk_percent.unwrap_or(25)
    }

    #[must_use]
    pub fn max_pause_seconds(&self) -> u32 {
        self.max_pause_seconds.unwrap_or(Self::DEFAULT_PAUSE_SECONDS)
    }

    /// How much of a node's limit backups may fill. A prune needs the rest to repack data.
    #[must_use]
    pub const fn share_of_backups(limit: u64) -> u64 {
        limit - limit / 10
    }

    /// `None` = only services with a policy of their own are backed up.
    #[must_use]
    pub fn active_schedule(&self) -> Option<&str> {
        self.schedule.as_deref().filter(|cron| *cron != Self::OFF && self.location.is_some())
    }

    #[must_use]
    pub fn password_secret(&self) -> &str {
        self.password_secret.as_deref().unwrap_or(Self::DEFAULT_PASSWORD_SECRET)
    }

    #[must_use]
    pub fn s3_secret(&self) -> &str {
        self.s3_secret.as_deref().unwrap_or(Self::DEFAULT_S3_SECRET)
    }

    /// A copy with all defaults filled in.
    #[must_use]
    pub(super) fn effective(&self) -> Self {
        Self {
            password_secret: Some(self.password_secret().to_owned()),
            s3_secret: Some(self.s3_secret().to_owned()),
            disk_percent: self.saves_in_cluster().then(|| self.disk_percent()).or(self.disk_percent),
            ..self.clone()
        }
    }

    pub(super) fn check(&self, found: &mut Violations) {
        let has_bucket = |rest: &str| !rest.is_empty() && !rest.starts_with('/');
        let is_place =
            |text: &String| text.starts_with('/') || text.strip_prefix("s3://").is_some_and(has_bucket);
        if let Some(location) =
            self.location.as_ref().filter(|location| !is_place(location) && !self.is_in_cluster())
        {
            let text =
                format!("{location:?} must be cluster, an absolute directory path or s3://BUCKET/PREFIX");
            found.add("config.volume_backups.location", text);
        }
        if !(1..=90).contains(&self.disk_percent()) {
            found.add("config.volume_backups.disk_percent", "must be between 1 and 90");
        }
        if !(1..=300).contains(&self.max_pause_seconds()) {
            found.add("config.volume_backups.max_pause_seconds", "must be between 1 and 300");
        }
        for (name, cron) in [("schedule", &self.schedule), ("drill", &self.drill)] {
            if let Some(cron) = cron.as_deref().filter(|cron| *cron != Self::OFF)
                && let Err(error) = CronCalendar::new(cron, "")
            {
                found.add(format!("config.volume_backups.{name}"), error.to_string());
            }
        }
        let is_url = |text: &String| text.starts_with("https://") || text.starts_with("http://");
        if let Some(endpoint) = self.s3_endpoint.as_ref().filter(|endpoint| !is_url(endpoint)) {
            let text = format!("{endpoint:?} is not a valid URL: it must start with https:// or http://");
            found.add("config.volume_backups.s3_endpoint", text);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn location_must_be_the_cluster_a_directory_or_a_bucket() {
        for (location, is_right) in [
            ("cluster", true),
            ("/mnt/backup", true),
            ("s3://bucket", true),
            ("s3://bucket/folder", true),
            ("backup", false),
            ("s3://", false),
            ("s3:///folder", false),
            ("https://server/bucket", false),
        ] {
            let config =
                VolumeBackupConfig { location: Some(location.to_owned()), ..VolumeBackupConfig::default() };
            let mut found = Violations::default();
            config.check(&mut found);
            assert_eq!(found.0.is_empty(), is_right, "{location}");
        }
    }
}

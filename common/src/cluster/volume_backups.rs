//! The storage location of volume backups.
//!
//! Invariant: settings never contain passwords. They refer to the secrets that hold them.

use serde::{Deserialize, Serialize};

use crate::Violations;

/// `None` = the default.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct VolumeBackupConfig {
    /// The absolute path of a directory that all nodes share, or `s3://BUCKET/PREFIX`. `None` = backups are disabled.
    pub location: Option<String>,
    /// Name of the secret with the password that encrypts the backups.
    pub password_secret: Option<String>,
    /// The URL of the S3 server; `None` = AWS.
    pub s3_endpoint: Option<String>,
    /// `None` = us-east-1.
    pub s3_region: Option<String>,
    /// Name of the secret with `ACCESS_KEY_ID:SECRET_ACCESS_KEY`.
    pub s3_secret: Option<String>,
}

impl VolumeBackupConfig {
    pub const DEFAULT_PASSWORD_SECRET: &str = "volume-backup-password";
    pub const DEFAULT_S3_SECRET: &str = "volume-backup-s3";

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
            ..self.clone()
        }
    }

    pub(super) fn check(&self, found: &mut Violations) {
        let has_bucket = |rest: &str| !rest.is_empty() && !rest.starts_with('/');
        let is_place =
            |text: &String| text.starts_with('/') || text.strip_prefix("s3://").is_some_and(has_bucket);
        if let Some(location) = self.location.as_ref().filter(|location| !is_place(location)) {
            let text = format!("{location:?} must be an absolute directory path or s3://BUCKET/PREFIX");
            found.add("config.volume_backups.location", text);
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
    fn location_must_be_a_directory_or_a_bucket() {
        for (location, is_right) in [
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

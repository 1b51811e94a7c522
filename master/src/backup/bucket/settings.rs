//! Validates the backup bucket's settings: its URL, endpoint and credentials.
//!
//! Invariant: credentials come from the environment or a file, never from the command line, which other users on the
//! machine can read. A bucket cannot be used without credentials.

use std::{
    fs,
    path::{Path, PathBuf},
};

use skein_s3::{Credentials, DEFAULT_REGION, S3Client, S3Config, S3Location, SCHEME};

use crate::http_client;

const KEY: &str = "AWS_ACCESS_KEY_ID";
const SECRET: &str = "AWS_SECRET_ACCESS_KEY";
/// Set only for temporary credentials.
const TOKEN: &str = "AWS_SESSION_TOKEN";

/// Connection settings for the backup bucket.
#[derive(Debug, Clone, Default, PartialEq, Eq, clap::Args)]
pub struct BucketSettings {
    /// S3 endpoint URL for s3://BUCKET/PREFIX [default: the AWS endpoint for the region]
    #[arg(long = "backup-endpoint", env = "SKEIN_MASTER_BACKUP_ENDPOINT", value_name = "URL")]
    pub endpoint: Option<String>,
    /// Region of the backup bucket [default: us-east-1]
    #[arg(long = "backup-region", env = "SKEIN_MASTER_BACKUP_REGION", value_name = "REGION")]
    pub region: Option<String>,
    /// File that sets AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY for the backup bucket, one per line [default: read
    /// from the environment]
    #[arg(
        long = "backup-credentials-file",
        env = "SKEIN_MASTER_BACKUP_CREDENTIALS_FILE",
        value_name = "FILE"
    )]
    pub credentials_file: Option<PathBuf>,
}

impl BucketSettings {
    /// Returns the names of the settings that are set.
    pub fn names(&self) -> impl Iterator<Item = &'static str> {
        let all = [
            ("backup-endpoint", self.endpoint.is_some()),
            ("backup-region", self.region.is_some()),
            ("backup-credentials-file", self.credentials_file.is_some()),
        ];
        all.into_iter().filter(|(_, is_set)| *is_set).map(|(name, _)| name)
    }
}

/// Returns the path as a URL if it refers to a location in a bucket.
#[must_use]
pub fn bucket_url(path: &Path) -> Option<&str> {
    path.to_str().filter(|path| path.starts_with(SCHEME))
}

/// `environment` returns the value of a variable.
pub(super) fn check(
    url: &str,
    settings: &BucketSettings,
    environment: impl Fn(&str) -> Option<String>,
) -> Result<S3Client, Vec<String>> {
    let mut wrong = Vec::new();
    let mut note = |reason| wrong.push(reason);
    let place = location(url).map_err(&mut note).ok();
    let server = server(settings).map_err(&mut note).ok();
    let credentials = credentials(settings.credentials_file.as_deref(), &environment).map_err(&mut note).ok();
    let (Some(location), Some((endpoint, region)), Some(credentials)) = (place, server, credentials) else {
        return Err(wrong);
    };
    S3Client::new(S3Config { location, endpoint, region, credentials }, environment)
        .map_err(|reason| vec![format!("backup-endpoint: {reason}")])
}

fn location(url: &str) -> Result<S3Location, String> {
    let is_valid = |S3Location { bucket, .. }: &S3Location| {
        (3..=63).contains(&bucket.len())
            && bucket.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c))
            && !bucket.starts_with('.')
    };
    S3Location::parse(url)
        .filter(is_valid)
        .ok_or_else(|| format!("backup-dir: {url:?} is not s3://BUCKET/PREFIX"))
}

/// Returns the URL of the server, and the region.
fn server(settings: &BucketSettings) -> Result<(Option<String>, String), String> {
    let region = settings.region.as_deref().unwrap_or(DEFAULT_REGION);
    if region.is_empty() || !region.chars().all(|c| c.is_ascii_alphanumeric() || "_-".contains(c)) {
        return Err(format!(
            "backup-region: {region:?} is not a valid region; expected a name such as {DEFAULT_REGION}"
        ));
    }
    match settings.endpoint.as_deref().and_then(http_client::url_problem) {
        Some(reason) => Err(format!("backup-endpoint: {reason}")),
        None => Ok((settings.endpoint.clone(), region.to_owned())),
    }
}

fn credentials(
    file: Option<&Path>,
    environment: impl Fn(&str) -> Option<String>,
) -> Result<Credentials, String> {
    let unreadable = |file: &Path, error| format!("backup-credentials-file: {}: {error}", file.display());
    let text =
        file.map(|file| fs::read_to_string(file).map_err(|error| unreadable(file, error))).transpose()?;
    let find = |name: &str| {
        let found = text.as_ref().map_or_else(|| environment(name), |text| value(text, name));
        found.filter(|value| !value.is_empty())
    };
    match (find(KEY), find(SECRET), find(TOKEN)) {
        (Some(key), Some(secret), Some(token)) => Ok(Credentials::new_with_token(key, secret, token)),
        (Some(key), Some(secret), None) => Ok(Credentials::new(key, secret)),
        _ => Err(match file {
            Some(file) => {
                format!(
                    "backup-credentials-file: {} must contain the lines {KEY}=... and {SECRET}=...",
                    file.display()
                )
            }
            None => format!(
                "backup-dir: a bucket requires credentials: set backup-credentials-file, or {KEY} and \
                 {SECRET} in the environment"
            ),
        }),
    }
}

/// Returns the value of the first line `NAME = VALUE`, as in environment files and in Amazon's credentials files.
fn value(text: &str, name: &str) -> Option<String> {
    let mut lines = text.lines().filter_map(|line| line.split_once('='));
    let (_, value) = lines.find(|(known, _)| known.trim().eq_ignore_ascii_case(name))?;
    Some(value.trim().trim_matches('"').to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_keys(name: &str) -> Option<String> {
        [(KEY, "id"), (SECRET, "secret")]
            .iter()
            .find(|(known, _)| *known == name)
            .map(|(_, value)| (*value).to_owned())
    }

    fn wrong(url: &str, settings: &BucketSettings) -> String {
        check(url, settings, with_keys).err().unwrap_or_default().join("\n")
    }

    #[test]
    fn an_s3_url_resolves_to_an_endpoint_and_a_prefix() {
        let settings = BucketSettings { region: Some("eu-west-1".to_owned()), ..BucketSettings::default() };
        let checked = check("s3://shop/masters/a/", &settings, with_keys).unwrap();
        assert_eq!(checked.bucket_url(), "https://s3.eu-west-1.amazonaws.com/shop/");
        assert_eq!(checked.location().prefix, "masters/a/");
        let found = credentials(None, with_keys).unwrap();
        assert_eq!((found.key(), found.secret()), ("id", "secret"));
        let endpoint = Some("http://127.0.0.1:9000/s3".to_owned());
        let checked = check("s3://shop", &BucketSettings { endpoint, ..settings }, with_keys).unwrap();
        assert_eq!(checked.bucket_url(), "http://127.0.0.1:9000/s3/shop/");
        assert_eq!(checked.location().prefix, "");
    }

    #[test]
    fn every_invalid_bucket_setting_is_reported() {
        let fine = BucketSettings::default();
        for url in
            ["s3://", "s3://a", "s3:///b", "s3://shop//b", "s3://shop/../b", "s3://..a/b", "s3://sh:p/b"]
        {
            assert_eq!(wrong(url, &fine), format!("backup-dir: {url:?} is not s3://BUCKET/PREFIX"));
        }
        let settings = BucketSettings {
            endpoint: Some("127.0.0.1:9000".to_owned()),
            credentials_file: Some("/nowhere/at/all".into()),
            ..fine.clone()
        };
        let said = wrong("s3://shop/b", &settings);
        let lines: Vec<&str> = said.lines().collect();
        assert_eq!(lines[0], "backup-endpoint: http:// or https:// is missing");
        assert!(lines[1].starts_with("backup-credentials-file: /nowhere/at/all: No such file"), "{said}");
        let region = Some("eu west".to_owned());
        assert!(wrong("s3://shop/b", &BucketSettings { region, ..fine }).starts_with("backup-region: "));
    }

    #[test]
    fn a_bucket_without_credentials_is_rejected() {
        let refused = check("s3://shop/b", &BucketSettings::default(), |_| None).err().unwrap();
        assert_eq!(
            refused,
            ["backup-dir: a bucket requires credentials: set backup-credentials-file, or AWS_ACCESS_KEY_ID \
              and AWS_SECRET_ACCESS_KEY in the environment"]
        );
        let only_id = |name: &str| with_keys(name).filter(|_| name == KEY);
        assert!(check("s3://shop/b", &BucketSettings::default(), only_id).is_err());
    }

    #[test]
    fn credentials_files_parse_in_env_and_aws_formats() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("keys");
        for text in [
            "AWS_ACCESS_KEY_ID=a\nAWS_SECRET_ACCESS_KEY=\"b=\"\n",
            "[default]\naws_access_key_id = a\naws_secret_access_key = b=\n[other]\naws_access_key_id = c\n",
        ] {
            fs::write(&file, text).unwrap();
            let found = credentials(Some(&file), with_keys).unwrap();
            assert_eq!((found.key(), found.secret()), ("a", "b="), "{text}");
        }
        fs::write(&file, "AWS_ACCESS_KEY_ID=a\n").unwrap();
        let refused = credentials(Some(&file), with_keys).unwrap_err();
        assert!(
            refused.ends_with("must contain the lines AWS_ACCESS_KEY_ID=... and AWS_SECRET_ACCESS_KEY=..."),
            "{refused}"
        );
    }
}

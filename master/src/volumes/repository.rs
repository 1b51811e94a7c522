//! The volume backup repository settings that agents need: the cluster's settings, plus the values of the secrets that
//! they reference.
//!
//! Invariant: the masters send passwords only to agents and never log them.

use skein_common::cluster::VolumeBackupConfig;
use skein_master_state::{ClusterState, FeatureLevel};
use skein_proto::v1;
use skein_security::ClusterKey;

use super::VolumeError;
use crate::security::Security;

/// The repository in the location that `config` names.
///
/// # Errors
/// Describes the missing setting or secret, and the command that sets it.
pub fn repository(
    state: &ClusterState,
    security: &Security,
    config: &VolumeBackupConfig,
) -> Result<v1::VolumeRepository, VolumeError> {
    let location = config.location.clone().ok_or(VolumeError::NoRepository)?;
    let key = security.key_of(state.access()).ok_or(VolumeError::NoClusterKey)?;
    if config.is_in_cluster() {
        return Ok(in_cluster(location, &key, state.level()));
    }
    let password = secret(state, security, config.password_secret(), "the backup password")?;
    let s3 = location.starts_with("s3://").then(|| s3(state, security, config)).transpose()?;
    Ok(v1::VolumeRepository { location, password, s3, ..Default::default() })
}

fn in_cluster(location: String, key: &ClusterKey, level: FeatureLevel) -> v1::VolumeRepository {
    let all = key.volume_repositories().into_iter();
    let mut rotated: Vec<_> =
        all.map(|(directory, password)| v1::RotatedRepository { directory, password }).collect();
    let password = rotated.pop().unwrap_or_default().password;
    // A leader of version 0.7 would not copy that directory to a new holder.
    let current = rotated.first().filter(|_| level >= FeatureLevel::EIGHTH);
    let current_directory = current.map(|one| one.directory.clone()).unwrap_or_default();
    v1::VolumeRepository { location, password, s3: None, rotated, current_directory }
}

fn s3(
    state: &ClusterState,
    security: &Security,
    config: &VolumeBackupConfig,
) -> Result<v1::S3Access, VolumeError> {
    const WHAT: &str = "the bucket's ACCESS_KEY_ID:SECRET_ACCESS_KEY";
    let name = config.s3_secret();
    let pair = secret(state, security, name, WHAT)?;
    let (id, secret) =
        pair.split_once(':').ok_or_else(|| VolumeError::NoSecret { name: name.to_owned(), what: WHAT })?;
    let (secret, session_token) = secret.split_once(':').unwrap_or((secret, ""));
    Ok(v1::S3Access {
        endpoint: config.s3_endpoint.clone().unwrap_or_default(),
        region: config.s3_region.clone().unwrap_or_default(),
        access_key_id: id.to_owned(),
        secret_access_key: secret.to_owned(),
        session_token: session_token.to_owned(),
    })
}

/// The latest version of a secret, without the trailing newline that most editors and tools write. restic reads
/// password files in the same way.
fn secret(
    state: &ClusterState,
    security: &Security,
    name: &str,
    what: &'static str,
) -> Result<String, VolumeError> {
    let newest = state.access().secrets.get(name).and_then(|secret| secret.newest());
    let content = newest.and_then(|version| security.open(name, &version.sealed));
    let text = content.and_then(|content| String::from_utf8(content).ok());
    let text = text.map(|text| text.trim_end_matches(['\n', '\r']).to_owned());
    let missing = || VolumeError::NoSecret { name: name.to_owned(), what };
    text.filter(|text| !text.is_empty()).ok_or_else(missing)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_backups_use_the_repository_of_the_latest_key() {
        let first = ClusterKey::generate();
        let third = first.successor().successor();
        let [before, after] =
            [&first, &third].map(|key| in_cluster(String::new(), key, FeatureLevel::EIGHTH));
        assert!(before.rotated.is_empty() && before.current_directory.is_empty());
        assert_eq!((after.password, after.rotated.len()), (before.password, 2));
        assert!(after.current_directory.ends_with(&third.pin().short()));
    }
}

//! Converts repository errors into messages that state the cause and the remedy.
//!
//! Invariant: pure.

use std::{
    error::Error,
    io::{self, ErrorKind},
    iter,
};

use rustic_core::RusticError;

pub(crate) fn explain(location: &str, error: &RusticError) -> String {
    if error.is_incorrect_password() {
        return format!(
            "wrong password for repository {location}: use the password that it was created with"
        );
    }
    if is_corrupt(error) {
        return format!(
            "repository {location} contains corrupt data: run `skein volume verify` to find it, \
            or choose another backup from `skein volume backups`"
        );
    }
    match io_cause(error) {
        Some(cause) => format!("repository {location}: {}", advice(cause)),
        None => {
            let said = error.display_log();
            format!("repository {location}: {}", said.strip_prefix("Error: ").unwrap_or(&said))
        }
    }
}

/// Returns the storage error behind an error, if there is one.
pub(crate) fn io_cause(error: &RusticError) -> Option<&io::Error> {
    let mut causes = iter::successors(Some(error as &(dyn Error + 'static)), |error| (*error).source());
    causes.find_map(|cause| cause.downcast_ref())
}

/// Whether a blob failed authentication. rustic wraps that error, which has the code C001, in one that locates the blob.
pub(crate) fn is_corrupt(error: &RusticError) -> bool {
    iter::successors(error.source(), |error| (*error).source())
        .any(|cause| cause.downcast_ref::<Box<RusticError>>().is_some_and(|cause| cause.is_code("C001")))
}

pub(crate) fn is_not_found(error: &RusticError) -> bool {
    io_cause(error).is_some_and(|cause| cause.kind() == ErrorKind::NotFound)
}

/// Whether the storage failed, so that the error says nothing about the repository's content.
pub(crate) fn is_unavailable(error: &RusticError) -> bool {
    io_cause(error).is_some() && !is_not_found(error)
}

fn advice(cause: &io::Error) -> String {
    let next = match cause.kind() {
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded => {
            "free some space, keep fewer backups, or raise the size of a replicated volume"
        }
        ErrorKind::ReadOnlyFilesystem => "mount the repository read-write on this node",
        ErrorKind::PermissionDenied => {
            "grant write access to root (with NFS, the server must export it with no_root_squash)"
        }
        ErrorKind::NotFound => "a file is missing; run `restic check` to find corrupt data",
        _ => return cause.to_string(),
    };
    format!("{cause}: {next}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn io_cause_is_extracted_from_a_rustic_error() {
        let full = io::Error::new(ErrorKind::StorageFull, "no space left on device");
        let error = RusticError::with_source(rustic_core::ErrorKind::Backend, "writing failed", full);
        let expected =
            "repository /b: no space left on device: free some space, keep fewer backups, or raise the size of a replicated volume".to_owned();
        assert_eq!(explain("/b", &error), expected);
        let other = RusticError::new(rustic_core::ErrorKind::Internal, "a pack is damaged");
        let said = explain("/b", &other);
        assert!(said.starts_with("repository /b: a pack is damaged"), "{said}");
    }
}

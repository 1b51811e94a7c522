//! API calls for secrets.
//!
//! Invariant: setting a secret to the same content is idempotent, so these calls do not need a `request_id`.

use std::collections::BTreeMap;

use bytes::Bytes;
use skein_proto::v1::{self, Secret};

use super::{ApiClient, PAGE, missing, secrets};
use crate::{failure::Failure, masters::RetrySafety};

impl ApiClient {
    /// Creates a secret or adds a version. Returns the secret and whether its content changed. If `labels` is empty,
    /// the current labels are kept.
    pub async fn set_secret(
        &self,
        name: &str,
        labels: BTreeMap<String, String>,
        content: impl Into<Bytes>,
        defer_rollout: bool,
    ) -> Result<(Secret, bool), Failure> {
        let labels = labels.into_iter().collect();
        let request = v1::SetSecretRequest {
            name: name.to_owned(),
            labels,
            content: content.into(),
            create_only: false,
            defer_rollout,
        };
        let set = call!(self, RetrySafety::Write, secrets.set_secret(request))?;
        Ok((set.secret.ok_or_else(|| missing("secret"))?, set.changed))
    }

    /// Returns all secrets, without their content.
    pub async fn secrets(&self) -> Result<Vec<Secret>, Failure> {
        let request = v1::ListSecretsRequest { page_size: PAGE, ..Default::default() };
        pages!(self, secrets.list_secrets(request), secrets)
    }

    pub async fn delete_secret(&self, name: &str) -> Result<(), Failure> {
        let request = v1::DeleteSecretRequest { name: name.to_owned() };
        call!(self, RetrySafety::WhenNotDone, secrets.delete_secret(request)).map(drop)
    }
}

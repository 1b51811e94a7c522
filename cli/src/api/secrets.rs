//! API calls for secrets.
//!
//! Invariant: setting a secret to the same content is idempotent, so these calls do not need a `request_id`.

use std::collections::BTreeMap;

use bytes::Bytes;
use skein_proto::v1::{self, Secret};

use super::{ApiClient, missing, secrets};
use crate::{failure::Result, masters::RetrySafety};

wrappers! {
    /// Returns all secrets, without their content.
    fn secrets() -> Vec<Secret> =
        Pages secrets.list_secrets(ListSecretsRequest { page_size }).secrets;

    fn delete_secret(name: &str) =
        WhenNotDone secrets.delete_secret(DeleteSecretRequest);
}

impl ApiClient {
    /// Creates a secret or adds a version. Returns the secret and whether its content changed. If `labels` is empty,
    /// the current labels are kept.
    pub async fn set_secret(
        &self,
        name: &str,
        labels: BTreeMap<String, String>,
        content: impl Into<Bytes>,
        defer_rollout: bool,
    ) -> Result<(Secret, bool)> {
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
}

//! Sends alert notifications to receivers: webhook, chat, Alertmanager, email, or an executable.
//!
//! Invariant: each call is a single attempt with a timeout, and its content depends only on its arguments.
//!
//! See `skein-master-metrics` for which receiver is notified when, and `skein-master-leader` for retries.

mod chat;
mod email;
pub mod leaderless;
mod payload;
mod program;

use std::{collections::BTreeMap, path::PathBuf, time::Duration};

use futures_util::future::{BoxFuture, join_all};
use skein_common::{
    Timestamp,
    access::credential::redact_url,
    alert::{AlertReceiverSpec, ReceiverKind},
};
use skein_master_metrics::alerting::DueNotification;
use skein_os::settings::with_causes;
use tokio::time::timeout;

use crate::{
    http_client::{self, HttpCall, HttpError, HttpLimits},
    security::credentials::{CredentialError, CredentialReader},
};

/// Maximum size of a receiver's response body, which is ignored.
const MAX_ANSWER: usize = 64 * 1024;
const JSON: &str = "application/json";

/// Why a notification failed.
#[derive(Debug, thiserror::Error)]
pub enum NotifyError {
    #[error("{url}")]
    Http { url: String, source: HttpError },
    #[error("failed to build the message")]
    Encode(#[from] serde_json::Error),
    #[error("timed out after {within:?}")]
    Late { within: Duration },
    #[error(transparent)]
    Program(#[from] program::ProgramError),
    #[error(transparent)]
    Email(#[from] email::EmailError),
    #[error(transparent)]
    Credential(#[from] CredentialError),
    /// Another error, whose message contained a secret.
    #[error("{message}")]
    Scrubbed { message: String, retry_after: Option<Duration> },
}

impl NotifyError {
    /// How long the receiver has asked for no further request. A wrong value must not silence it for days.
    #[must_use]
    pub fn retry_after(&self) -> Duration {
        match self {
            Self::Http { source: HttpError::Status { retry_after, .. }, .. }
            | Self::Scrubbed { retry_after, .. } => {
                retry_after.unwrap_or_default().min(Duration::from_hours(1))
            }
            _ => Duration::ZERO,
        }
    }
}

/// Sends notifications, subject to this master's restrictions.
#[derive(Debug, Clone, Default)]
pub struct Notifier {
    /// Directory of the executables that receivers may run; `None` allows none.
    pub programs: Option<PathBuf>,
    pub credentials: CredentialReader,
}

impl Notifier {
    /// Makes one attempt. A notice without alerts sends nothing.
    ///
    /// # Errors
    /// When the receiver did not accept it.
    pub fn send_notification<'a>(
        &'a self,
        notice: &'a DueNotification,
        now: Timestamp,
    ) -> BoxFuture<'a, Result<(), NotifyError>> {
        Box::pin(async move {
            if notice.alerts.is_empty() {
                return Ok(());
            }
            let within = notice.receiver.timeout.unwrap_or(AlertReceiverSpec::TIMEOUT);
            let (kind, secrets) = self.credentials.resolve(&notice.receiver.kind)?;
            let told = self.dispatch(&kind, notice, now);
            timeout(within, told).await.unwrap_or(Err(NotifyError::Late { within })).map_err(|error| {
                let message = secrets.scrub(&with_causes(&error));
                if message == with_causes(&error) {
                    return error;
                }
                NotifyError::Scrubbed { message, retry_after: Some(error.retry_after()) }
            })
        })
    }

    async fn dispatch(
        &self,
        kind: &ReceiverKind,
        notice: &DueNotification,
        now: Timestamp,
    ) -> Result<(), NotifyError> {
        let within = notice.receiver.timeout.unwrap_or(AlertReceiverSpec::TIMEOUT);
        let post = |url: &str, headers: &BTreeMap<String, String>, content_type: &str, body: Vec<u8>| {
            let call = HttpCall::post(url, content_type, body)
                .with_bounds(HttpLimits { within, body_bytes: MAX_ANSWER });
            headers.iter().fold(call, |call, (name, value)| call.with_header(name, value))
        };
        match kind {
            ReceiverKind::Webhook { url, headers, format: Some(format) } => {
                let (content_type, body) =
                    chat::message(*format, &payload::subject(notice), &payload::text(notice));
                send(url, post(&chat::endpoint(*format, url), headers, content_type, body.into())).await
            }
            ReceiverKind::Webhook { url, headers, format: None } => {
                send(url, post(url, headers, JSON, payload::webhook(notice)?)).await
            }
            ReceiverKind::Alertmanager { urls, headers } => {
                let body = payload::alertmanager(notice, now)?;
                let calls = urls.iter().map(|base| {
                    let url = format!("{}/api/v2/alerts", base.trim_end_matches('/'));
                    let call = post(&url, headers, JSON, body.clone());
                    async move { send(&url, call).await }
                });
                // One is enough, because the members of an Alertmanager cluster inform each other.
                let told = join_all(calls).await;
                if told.iter().any(Result::is_ok) { Ok(()) } else { told.into_iter().collect() }
            }
            ReceiverKind::Email(target) => Ok(email::send(target, &self.credentials, notice, now).await?),
            ReceiverKind::Exec { command } => {
                let input = payload::webhook(notice)?;
                Ok(program::run(self.programs.as_deref(), command, input, within).await?)
            }
        }
    }
}

async fn send(url: &str, call: HttpCall) -> Result<(), NotifyError> {
    match http_client::send(call).await {
        // These errors concern the body of a successful response, so a retry would be a duplicate.
        Ok(_) | Err(HttpError::TooLong { .. } | HttpError::BrokenOff { .. }) => Ok(()),
        Err(source) => Err(NotifyError::Http { url: redact_url(url), source }),
    }
}

#[cfg(test)]
mod tests;

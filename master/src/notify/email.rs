//! Sends email over SMTP (lettre), using STARTTLS by default and the system's trusted CA certificates.
//!
//! Invariant: the password is read from its file or secret on each attempt, and is never sent without TLS. A
//! message has all the headers that RFC 5322 and large providers require. A retry uses the same `Message-ID` as the
//! first attempt.

use std::{
    path::Path,
    time::{Duration, UNIX_EPOCH},
};

use lettre::{
    AsyncSmtpTransport, AsyncTransport as _, Message, Tokio1Executor,
    message::{
        Mailbox,
        header::{ContentType, HeaderName, HeaderValue, MIME_VERSION_1_0},
    },
    transport::smtp::{
        authentication::Credentials,
        client::{Tls, TlsParameters},
        extension::ClientId,
    },
};
use skein_common::{
    Timestamp,
    alert::{EmailSecurity, EmailTarget},
};
use skein_master_metrics::alerting::DueNotification;

use super::payload;
use crate::security::credentials::{CredentialError, CredentialReader};

#[derive(Debug, thiserror::Error)]
pub enum EmailError {
    #[error("{address:?} is not a valid email address")]
    Address { address: String, source: lettre::address::AddressError },
    #[error("failed to build the message")]
    Message(#[from] lettre::error::Error),
    #[error(transparent)]
    Password(#[from] CredentialError),
    #[error("the mail server {host} did not accept the message")]
    Send { host: String, source: lettre::transport::smtp::Error },
}

pub(super) async fn send(
    target: &EmailTarget,
    credentials: &CredentialReader,
    notice: &DueNotification,
    now: Timestamp,
) -> Result<(), EmailError> {
    let message = message(target, notice, now)?;
    let failed = |source| EmailError::Send { host: target.host.clone(), source };
    let transport = transport(target, credentials).await?;
    transport.send(message).await.map(drop).map_err(failed)
}

fn message(target: &EmailTarget, notice: &DueNotification, now: Timestamp) -> Result<Message, EmailError> {
    let from = mailbox(&target.from)?;
    let id = format!("<{}@{}>", payload::id(notice, now), from.email.domain());
    let mut message = Message::builder()
        .from(from)
        .subject(payload::subject(notice))
        .date(UNIX_EPOCH + Duration::from_millis(now.unix_ms()))
        .message_id(Some(id))
        .header(MIME_VERSION_1_0)
        .header(ContentType::TEXT_PLAIN);
    for to in &target.to {
        message = message.to(mailbox(to)?);
    }
    let mut message = message.body(payload::text(notice))?;
    // Prevents automatic out-of-office replies (RFC 3834).
    let automatic = HeaderName::new_from_ascii_str("Auto-Submitted");
    message.headers_mut().insert_raw(HeaderValue::new(automatic, "auto-generated".to_owned()));
    Ok(message)
}

/// The name that this machine sends in EHLO. Many servers reject an unqualified name, so a machine without a fully
/// qualified one uses its address, as RFC 5321 requires.
fn own_name() -> ClientId {
    let name = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    if name.trim().contains('.') { ClientId::Domain(name.trim().to_owned()) } else { ClientId::default() }
}

fn mailbox(address: &str) -> Result<Mailbox, EmailError> {
    address.parse().map_err(|source| EmailError::Address { address: address.to_owned(), source })
}

async fn transport(
    target: &EmailTarget,
    credentials: &CredentialReader,
) -> Result<AsyncSmtpTransport<Tokio1Executor>, EmailError> {
    let failed = |source| EmailError::Send { host: target.host.clone(), source };
    let (tls, usual) = match target.security {
        EmailSecurity::None => (Tls::None, 25),
        EmailSecurity::StartTls => {
            (Tls::Required(TlsParameters::new_rustls(target.host.clone()).map_err(failed)?), 587)
        }
        EmailSecurity::Tls => {
            (Tls::Wrapper(TlsParameters::new_rustls(target.host.clone()).map_err(failed)?), 465)
        }
    };
    let port = if target.port == 0 { usual } else { target.port };
    let mut builder = AsyncSmtpTransport::<Tokio1Executor>::builder_dangerous(&target.host)
        .port(port)
        .tls(tls)
        .hello_name(own_name());
    if !target.username.is_empty() {
        let password = match target.password_secret.as_str() {
            "" => credentials.file(Path::new(&target.password_file)).await?,
            name => credentials.secret(name)?,
        };
        builder = builder.credentials(Credentials::new(target.username.clone(), password));
    }
    Ok(builder.build())
}

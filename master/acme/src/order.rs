//! Takes an open order from whatever state it is in to its certificate.

use std::time::Duration;

use instant_acme::{ChallengeStatus, ChallengeType, Order, OrderStatus};
use skein_common::time::backoff::Backoff;
use skein_master_state::certificates::FailureKind;
use tokio::time::sleep;

use crate::{
    environment::{DnsAction, Environment},
    error::AttemptError,
};

const POLL: Backoff = Backoff { initial: Duration::from_millis(250), max: Duration::from_secs(5) };
/// About two minutes. The next attempt continues a slower order.
const MAX_POLLS: u32 = 28;

pub(crate) async fn validate_by_http(
    environment: &dyn Environment,
    order: &mut Order,
    host: &str,
) -> Result<(), AttemptError> {
    if order.state().status == OrderStatus::Pending {
        environment.wait_for_nodes(host).await;
    }
    validate(order, ChallengeType::Http01).await
}

pub(crate) async fn validate_by_dns(
    environment: &dyn Environment,
    order: &mut Order,
    host: &str,
) -> Result<(), AttemptError> {
    let name = format!("_acme-challenge.{}.", host.trim_start_matches("*."));
    let Some(value) = dns_value(order).await? else { return validate(order, ChallengeType::Dns01).await };
    if order.state().status == OrderStatus::Pending {
        environment.change_dns(DnsAction::Present, &name, &value).await.map_err(AttemptError::unavailable)?;
    }
    let result = validate(order, ChallengeType::Dns01).await;
    // The server may still read the record while the order stays open. Otherwise, this also removes the record of a
    // previous leader. A leftover record is harmless.
    if !result.as_ref().is_err_and(|error| error.kind == FailureKind::Unavailable || error.is_not_found) {
        let _ = environment.change_dns(DnsAction::Cleanup, &name, &value).await;
    }
    result
}

/// Returns the certificate chain of a validated order.
pub(crate) async fn finish(order: &mut Order, signing_request: &[u8]) -> Result<String, AttemptError> {
    if order.state().status == OrderStatus::Ready {
        order.finalize_csr(signing_request).await?;
    }
    wait_while(order, OrderStatus::Processing).await?;
    order.certificate().await?.ok_or_else(|| AttemptError::unavailable("the order has no certificate yet"))
}

/// An order has one host, and therefore one authorization.
async fn dns_value(order: &mut Order) -> Result<Option<String>, AttemptError> {
    let mut authorizations = order.authorizations();
    let Some(mut authorization) = authorizations.next().await.transpose()? else { return Ok(None) };
    Ok(authorization
        .challenge(ChallengeType::Dns01)
        .map(|challenge| challenge.key_authorization().dns_value()))
}

async fn validate(order: &mut Order, kind: ChallengeType) -> Result<(), AttemptError> {
    if order.state().status == OrderStatus::Pending
        && let Err(error) = start_challenge(order, kind).await
        // A validation that the previous leader started may have just finished.
        && (error.kind != FailureKind::Rejected || order.refresh().await?.status == OrderStatus::Pending)
    {
        return Err(error);
    }
    wait_while(order, OrderStatus::Pending).await?;
    if order.state().status != OrderStatus::Invalid {
        return Ok(());
    }
    let mut problem = order.state().error.clone();
    if let Some(Ok(mut authorization)) = order.authorizations().next().await
        && let Ok(state) = authorization.refresh().await
    {
        problem = state.challenges.iter().find_map(|challenge| challenge.error.clone()).or(problem);
    }
    Err(match problem {
        Some(problem) => AttemptError { kind: FailureKind::Validation, ..(&problem).into() },
        None => AttemptError::rejected("the order has expired or was canceled"),
    })
}

async fn start_challenge(order: &mut Order, kind: ChallengeType) -> Result<(), AttemptError> {
    let not_offered =
        AttemptError::rejected(format!("the ACME server does not offer the challenge {kind:?}"));
    let mut authorizations = order.authorizations();
    let Some(mut authorization) = authorizations.next().await.transpose()? else { return Err(not_offered) };
    let mut challenge = authorization.challenge(kind).ok_or(not_offered)?;
    if challenge.status == ChallengeStatus::Pending {
        challenge.set_ready().await?;
    }
    Ok(())
}

async fn wait_while(order: &mut Order, status: OrderStatus) -> Result<(), AttemptError> {
    for poll in 1..=MAX_POLLS {
        if order.state().status != status {
            return Ok(());
        }
        sleep(POLL.after(poll)).await;
        order.refresh().await?;
    }
    Err(AttemptError::unavailable("timed out waiting for the ACME server to process the order"))
}

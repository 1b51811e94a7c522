//! Sends a request to instances until one responds: over endpoints, then over connections to one endpoint.
//!
//! Invariant: a request is retried only if no instance has processed it, or if it is idempotent and has no body. It is
//! sent to the same instance at most twice, and further attempts are limited by the service's retry budget.

use std::{io, pin::pin, task::Context, time::Duration};

use hyper::{Request, Response, Version, header};
use skein_agent_core::balance::ResolvedEndpoint;
use skein_common::{InstanceId, service::BalanceTimeouts};
use tokio::time::{self, Instant};

use super::{
    ForwardAttempts, HttpExchange,
    coarse_timer::{QUIET, Wakeups, answered_within},
    error_response,
};
use crate::{
    connection_pool::{InstanceBody, RequestSender, SendFailure},
    forward_error::ForwardError,
    headers,
    request_body::{ClientBody, RequestBody, RequestUpload},
    service_port::{EndpointHint, LeasedEndpoint},
    transport::instance_stream::Destination,
};

/// Stands for no timeout, and is within the range of timers.
const UNLIMITED: Duration = Duration::from_secs(365 * 24 * 3_600);

/// A failed attempt, with the body to send if the request can be retried.
struct FailedAttempt {
    error: ForwardError,
    body: Option<RequestBody>,
}

impl HttpExchange {
    /// Tries endpoints one at a time until one responds.
    pub(super) async fn try_endpoints(
        &self,
        head: &Request<ClientBody>,
        mut body: RequestBody,
        hint: EndpointHint,
    ) -> Result<(LeasedEndpoint, Response<InstanceBody>), ForwardError> {
        let mut tried: Vec<InstanceId> = Vec::new();
        let mut last = None;
        loop {
            let mut held = match self.port.lease(hint, &tried).await {
                Ok(held) => held,
                Err(why) => return Err(last.unwrap_or(ForwardError::NoEndpoint(why))),
            };
            let ResolvedEndpoint { instance, address, .. } = *held.endpoint();
            self.attempts.set(ForwardAttempts { retries: tried.len(), last: Some((instance, address)) });
            match self.try_connections(&held, head, body).await {
                Ok(response) => {
                    held.record_result(error_response::attempt_result(&response));
                    return Ok((held, response));
                }
                Err(FailedAttempt { error, body: again }) => {
                    held.record_result(error.ending());
                    tried.push(held.endpoint().instance);
                    body = match again {
                        Some(again) if self.port.may_retry(tried.len(), error.was_sent()) => again,
                        _ => return Err(error),
                    };
                    last = Some(error);
                }
            }
        }
    }

    /// Sends the request to this endpoint. An idle connection can close just as a request is sent on it, and an HTTP/2
    /// connection can stop accepting requests. Neither is a failure of the instance, so the request is retried once.
    async fn try_connections(
        &self,
        held: &LeasedEndpoint,
        head: &Request<ClientBody>,
        mut body: RequestBody,
    ) -> Result<Response<InstanceBody>, FailedAttempt> {
        let (address, timeouts) = (held.endpoint().address, held.policy().timeouts);
        let mut to = Destination::new(address, held.policy().upstream, || headers::host(head).ok()?);
        // The policy may have changed since the head was rewritten.
        to.is_h2 = head.version() == Version::HTTP_2;
        let (limit, is_h2) = (response_timeout(self.limit, timeouts.request, self.is_call), to.is_h2);
        let pool = &self.connection.pool;
        let is_harmless = is_safe_to_retry(head, &body);
        let mut is_second = false;
        loop {
            body.count_for(held.load());
            let waited = if is_second { None } else { pool.take(&to, is_harmless) };
            let has_waited = waited.is_some();
            let sender = match waited {
                Some(sender) => sender,
                None => match Box::pin(pool.connect(&to, is_harmless, timeouts.connect)).await {
                    Ok(sender) => sender,
                    Err(error) => return Err(FailedAttempt { error: error.into(), body: Some(body) }),
                },
            };
            let FailedAttempt { error, body: again } =
                match self.send_once(held, sender, head, body, limit, is_harmless).await {
                    Ok(response) => return Ok(response),
                    Err(failed) => failed,
                };
            // Another connection to an address that has vanished would only wait for the connect timeout.
            let has_vanished = matches!(&error, ForwardError::Broken(cause) if is_unreachable(cause));
            let is_nobodys =
                matches!(error, ForwardError::Refused(_)) || (has_waited && !is_h2 && !has_vanished);
            body = match again {
                Some(again) if is_nobodys && !is_second => again,
                again => return Err(FailedAttempt { error, body: again }),
            };
            is_second = true;
        }
    }

    /// Sends the request on this connection and waits for the response.
    async fn send_once(
        &self,
        held: &LeasedEndpoint,
        sender: RequestSender,
        head: &Request<ClientBody>,
        body: RequestBody,
        limit: Duration,
        is_harmless: bool,
    ) -> Result<Response<InstanceBody>, FailedAttempt> {
        let shared = body.upload().cloned();
        let upload = shared.as_deref();
        let mut wakeups = Wakeups::new(self.connection.is_watched);
        // A removed endpoint is either draining or dead, and only its kernel can tell which.
        let is_doubted = |context: &mut Context<'_>| {
            if is_harmless {
                wakeups.ensure(context);
            }
            is_harmless && held.is_replaced()
        };
        let sent = pin!(sender.send(head, body, is_doubted));
        let answered = match upload {
            Some(upload) => with_upload_timeout(limit, upload, sent).await,
            None if self.connection.is_watched && limit > QUIET * 2 => answered_within(limit, sent).await,
            None => time::timeout(limit, sent).await.ok(),
        };
        let SendFailure { error, is_unseen, unwritten } = match answered {
            None => {
                let fault = upload.and_then(RequestUpload::fault);
                let error = fault.map_or(ForwardError::Late(limit), ForwardError::from);
                return Err(FailedAttempt { error, body: None });
            }
            Some(Ok(response)) => {
                if let Some(upload) = upload {
                    upload.mark_responded();
                }
                return Ok(response);
            }
            Some(Err(lost)) => lost,
        };
        if let Some(fault) = upload.and_then(RequestUpload::fault) {
            return Err(FailedAttempt { error: fault.into(), body: None });
        }
        let body = unwritten.or_else(|| match &shared {
            _ if !is_harmless && !is_unseen => None,
            Some(upload) => upload.replay_body(),
            None => Some(RequestBody::Empty),
        });
        let error = match error.kind() {
            _ if is_unseen => ForwardError::Refused(error),
            io::ErrorKind::InvalidData => ForwardError::Invalid(error),
            _ => ForwardError::Broken(error),
        };
        Err(FailedAttempt { error, body })
    }
}

/// A gRPC server may send its headers only with its first message, and the client cancels a call at its deadline. The
/// default timeout therefore does not apply to calls.
fn response_timeout(of_route: Option<Duration>, of_service: Duration, is_call: bool) -> Duration {
    let is_unlimited = is_call && of_service == BalanceTimeouts::default().request;
    of_route.unwrap_or(if is_unlimited { UNLIMITED } else { of_service })
}

/// Waits for the response. The client's timeout applies while it still has to send part of the body; otherwise the
/// instance's applies. Returns `None` on timeout.
async fn with_upload_timeout<T>(
    limit: Duration,
    upload: &RequestUpload,
    work: impl Future<Output = T>,
) -> Option<T> {
    let (mut work, mut until, mut taken) = (pin!(work), Instant::now() + limit, upload.bytes());
    loop {
        if let Ok(done) = time::timeout_at(until, &mut work).await {
            return Some(done);
        }
        let (now, before) = (Instant::now(), std::mem::replace(&mut taken, upload.bytes()));
        until = match (upload.passed(), upload.remaining_stall_time()) {
            (Some(passed), _) => passed + limit,
            (None, Some(remaining)) => now + remaining,
            (None, None) if taken > before => now + limit,
            // The instance does not accept the rest of the body.
            (None, None) => now,
        };
        if until <= now {
            return None;
        }
    }
}

fn is_unreachable(error: &io::Error) -> bool {
    use io::ErrorKind::{HostUnreachable, NetworkUnreachable, TimedOut};
    matches!(error.kind(), TimedOut | HostUnreachable | NetworkUnreachable)
}

/// Whether a request may be retried even if an instance has processed it: it is idempotent and has no body (RFC 9110,
/// 9.2.2).
fn is_safe_to_retry(head: &Request<ClientBody>, body: &RequestBody) -> bool {
    head.method().is_idempotent() && body.upload().is_none() && !head.headers().contains_key(header::UPGRADE)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_timeout_that_a_user_has_chosen_ends_a_grpc_call() {
        let (default, chosen) = (BalanceTimeouts::default().request, Duration::from_secs(5));
        for (of_route, of_service, is_call, expected) in [
            (None, default, true, UNLIMITED),
            (None, default, false, default),
            (None, chosen, true, chosen),
            (Some(default), default, true, default),
        ] {
            assert_eq!(response_timeout(of_route, of_service, is_call), expected);
        }
    }
}

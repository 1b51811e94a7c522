//! Connects `instant-acme` to the master's HTTP client, and reads `Retry-After`, which the library's errors omit.

use std::{
    pin::Pin,
    sync::Arc,
    time::{Duration, SystemTime},
};

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use hyper::{Request, Response, StatusCode, header::RETRY_AFTER};
use instant_acme::{BodyWrapper, BytesResponse, Error, HttpClient, Problem};
use skein_common::Timestamp;
use skein_master_state::certificates::FailureKind;

use crate::{environment::Environment, error::AttemptError};

/// The longest window among the rate limits of Let's Encrypt.
const MAX_RETRY_AFTER: Duration = Duration::from_hours(7 * 24);

pub(crate) struct Transport(pub(crate) Arc<dyn Environment>);

impl HttpClient for Transport {
    fn request(
        &self,
        request: Request<BodyWrapper<Bytes>>,
    ) -> Pin<Box<dyn Future<Output = Result<BytesResponse, Error>> + Send>> {
        let environment = self.0.clone();
        Box::pin(async move {
            let (head, body) = request.into_parts();
            let Ok(body) = body.collect().await;
            let sent = environment.send(Request::from_parts(head, body.to_bytes())).await;
            let checked = sent
                .map_err(AttemptError::unavailable)
                .and_then(|response| check(response, environment.now()));
            Ok(checked.map_err(|error| Error::Other(error.into()))?.map(Full::new).into())
        })
    }
}

fn check(mut response: Response<Bytes>, now: Timestamp) -> Result<Response<Bytes>, AttemptError> {
    let header = response.headers_mut().remove(RETRY_AFTER);
    let retry_after = header.and_then(|value| parse_retry_after(value.to_str().ok()?, now));
    let status = response.status();
    if status == StatusCode::NOT_FOUND
        && let Ok(problem @ Problem { r#type: Some(_), .. }) = serde_json::from_slice(response.body())
    {
        return Err(AttemptError { is_not_found: true, ..(&problem).into() });
    }
    let kind = match status {
        StatusCode::TOO_MANY_REQUESTS => FailureKind::RateLimited,
        _ if status.is_server_error() => FailureKind::Unavailable,
        _ => {
            // The library panics if an unbounded value overflows the clock.
            response.headers_mut().extend(retry_after.map(|delay| (RETRY_AFTER, delay.as_secs().into())));
            return Ok(response);
        }
    };
    let message = match serde_json::from_slice::<Problem>(response.body()) {
        Ok(problem) => AttemptError::from(&problem).message,
        Err(_) => format!("the ACME server responded with {status}"),
    };
    Err(AttemptError { kind, message, retry_after, is_not_found: false })
}

/// Reads the value of `Retry-After`: a number of seconds, or an HTTP date.
#[must_use]
pub fn parse_retry_after(text: &str, now: Timestamp) -> Option<Duration> {
    let until_date = || {
        let date = httpdate::parse_http_date(text).ok()?.duration_since(SystemTime::UNIX_EPOCH).ok()?;
        Some((Timestamp::default() + date).since(now))
    };
    Some(text.parse().ok().map(Duration::from_secs).or_else(until_date)?.min(MAX_RETRY_AFTER))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retry_after_is_a_bounded_delay_or_date() {
        let now = Timestamp::parse_rfc3339("2027-01-01T00:00:00Z").unwrap();
        for (text, seconds) in [
            ("120", Some(120)),
            ("Fri, 01 Jan 2027 01:00:00 GMT", Some(3600)),
            ("Thu, 31 Dec 2026 00:00:00 GMT", Some(0)),
            ("18446744073709551615", Some(604_800)),
            ("-1", None),
        ] {
            assert_eq!(parse_retry_after(text, now), seconds.map(Duration::from_secs), "{text}");
        }
    }
}

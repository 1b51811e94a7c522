//! Cancels calls at their deadline, and corrects the status that tonic returns for oversized requests.
//!
//! Invariant: clients receive the codes that gRPC specifies for these cases, DEADLINE_EXCEEDED and RESOURCE_EXHAUSTED.
//! tonic returns OUT_OF_RANGE, which retry policies treat differently.

use std::time::Duration;

use tokio::time::{Instant, timeout_at};
use tonic::{
    Status,
    body::Body,
    codegen::http::{HeaderMap, Response},
};

use super::routes::Handler;
use crate::status::too_large;

const TIMEOUT: &str = "grpc-timeout";
const STATUS: &str = "grpc-status";
/// OUT_OF_RANGE and RESOURCE_EXHAUSTED.
const CODES_OF_SIZE: [&str; 2] = ["11", "8"];

/// Corrects the status codes in the responses of `services`.
pub(super) fn corrected(services: Handler) -> Handler {
    Handler::new(move |request| {
        let deadline = timeout(request.headers()).map(|timeout| Instant::now() + timeout);
        let answer = services.handle_request(request);
        Box::pin(async move {
            let answer = match deadline {
                Some(deadline) => timeout_at(deadline, answer).await.ok(),
                None => Some(answer.await),
            };
            match answer {
                Some(answer) => answer.map(with_right_code),
                None => Ok(Status::deadline_exceeded("the call's deadline was exceeded").into_http()),
            }
        })
    })
}

/// Parses the caller's timeout: up to eight digits and a unit.
fn timeout(headers: &HeaderMap) -> Option<Duration> {
    let text = headers.get(TIMEOUT)?.to_str().ok()?;
    let (number, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    let number = u64::from(number.parse::<u32>().ok().filter(|_| number.len() <= 8)?);
    match unit {
        "H" => Some(Duration::from_secs(number * 3_600)),
        "M" => Some(Duration::from_secs(number * 60)),
        "S" => Some(Duration::from_secs(number)),
        "m" => Some(Duration::from_millis(number)),
        "u" => Some(Duration::from_micros(number)),
        "n" => Some(Duration::from_nanos(number)),
        _ => None,
    }
}

fn with_right_code(answer: Response<Body>) -> Response<Body> {
    let code = answer.headers().get(STATUS).and_then(|code| code.to_str().ok());
    if !code.is_some_and(|code| CODES_OF_SIZE.contains(&code)) {
        return answer;
    }
    let error = Status::from_header_map(answer.headers()).as_ref().and_then(too_large);
    error.map_or(answer, |error| Status::from(error).into_http())
}

#[cfg(test)]
mod tests {
    use tonic::codegen::http::HeaderValue;

    use super::*;

    #[test]
    fn the_grpc_timeout_header_is_parsed() {
        for (text, expected) in [
            ("50m", Some(Duration::from_millis(50))),
            ("1S", Some(Duration::from_secs(1))),
            ("2H", Some(Duration::from_hours(2))),
            ("99999999n", Some(Duration::from_nanos(99_999_999))),
            ("100000000n", None),
            ("5", None),
            ("", None),
            ("-1S", None),
        ] {
            let headers =
                HeaderMap::from_iter([(TIMEOUT.parse().unwrap(), HeaderValue::from_str(text).unwrap())]);
            assert_eq!(timeout(&headers), expected, "{text:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_call_is_canceled_at_its_deadline() {
        let silent = corrected(Handler::new(|_| Box::pin(std::future::pending())));
        let request = hyper::Request::builder().header(TIMEOUT, "3S").body(Body::empty()).unwrap();
        let began = Instant::now();
        let Ok(answer) = silent.handle_request(request).await;
        assert_eq!(began.elapsed(), Duration::from_secs(3));
        assert_eq!(Status::from_header_map(answer.headers()).unwrap().code(), tonic::Code::DeadlineExceeded);
    }
}

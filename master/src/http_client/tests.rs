//! Tests the client against servers that send exactly the bytes that a test specifies, including malformed responses.

use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpListener,
    task::JoinHandle,
};

use super::*;

/// Responds to one request with these bytes and closes the connection. Returns its URL and the request it received.
async fn server(answer: &'static str) -> (String, JoinHandle<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let served = tokio::spawn(async move {
        let (mut stream, _) = listener.accept().await.unwrap();
        let mut asked = Vec::new();
        while !is_whole(&asked) {
            assert!(stream.read_buf(&mut asked).await.unwrap() > 0);
        }
        stream.write_all(answer.as_bytes()).await.unwrap();
        String::from_utf8(asked).unwrap()
    });
    (url, served)
}

fn is_whole(asked: &[u8]) -> bool {
    let text = String::from_utf8_lossy(asked);
    let Some((head, body)) = text.split_once("\r\n\r\n") else { return false };
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: "));
    body.len() >= length.map_or(0, |length| length.parse().unwrap())
}

async fn fetched(answer: &'static str) -> Result<HttpReply, HttpError> {
    let (url, served) = server(answer).await;
    let bounds = HttpLimits { body_bytes: 64, ..HttpLimits::default() };
    let fetched = send(HttpCall::get(url).with_bounds(bounds)).await;
    served.await.unwrap();
    fetched
}

#[tokio::test]
async fn a_post_carries_its_body_and_headers() {
    let (url, served) = server("HTTP/1.1 200 OK\r\nContent-Type: a/b\r\nContent-Length: 2\r\n\r\nok").await;
    let call = HttpCall::post(format!("{url}/a?b=c"), "application/json", "{}");
    let answer = send(call.with_header("Authorization", "Bearer t")).await.unwrap();
    assert_eq!(answer, HttpReply { status: 200, content_type: "a/b".to_owned(), body: "ok".into() });
    let asked = served.await.unwrap();
    assert!(asked.starts_with("POST /a?b=c HTTP/1.1\r\n"), "{asked}");
    let host = format!("host: {}", url.trim_start_matches("http://"));
    for line in
        [host.as_str(), "content-type: application/json", "authorization: Bearer t", "content-length: 2"]
    {
        assert!(asked.lines().any(|asked| asked == line), "{line:?} in {asked}");
    }
    assert!(asked.ends_with("\r\n\r\n{}"));
}

#[tokio::test]
async fn any_server_output_yields_a_response_or_a_clear_error() {
    for (answer, expected) in [
        ("HTTP/1.1 204 No Content\r\n\r\n", Ok("")),
        ("HTTP/1.0 200 OK\r\n\r\nuntil it ends", Ok("until it ends")),
        ("HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nhi\r\n0\r\n\r\n", Ok("hi")),
        ("HTTP/1.1 503 No\r\nContent-Length: 9\r\n\r\n\n busy \nx", Err("HTTP status 503: busy")),
        ("HTTP/1.1 404 No\r\nContent-Length: 0\r\n\r\n", Err("HTTP status 404")),
        (
            "HTTP/1.1 302 Found\r\nLocation: http://10.0.0.1/\r\nContent-Length: 0\r\n\r\n",
            Err("HTTP status 302: redirects are not followed (it points to http://10.0.0.1/)"),
        ),
        ("HTTP/1.1 200 OK\r\nContent-Length: 10\r\n\r\nshort", Err("the response was interrupted")),
        ("HTTP/1.1 200 OK\r\nContent-Length: 1000000\r\n\r\n", Err("the response exceeds 64 bytes")),
        ("SSH-2.0-OpenSSH_9.9\r\n", Err("does not speak HTTP")),
        ("", Err("does not speak HTTP")),
    ] {
        let said = fetched(answer).await.map(|answer| String::from_utf8_lossy(&answer.body).into_owned());
        match (said, expected) {
            (Ok(body), Ok(expected)) => assert_eq!(body, expected, "{answer:?}"),
            (Err(error), Err(expected)) => {
                assert!(error.to_string().ends_with(expected), "{answer:?}: {error}");
            }
            (said, expected) => panic!("{answer:?}: {said:?} instead of {expected:?}"),
        }
    }
}

#[tokio::test]
async fn a_request_to_an_unresponsive_server_times_out() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let within = Duration::from_millis(50);
    let call = HttpCall::get(format!("http://{}", listener.local_addr().unwrap()));
    let error = send(call.with_bounds(HttpLimits { within, ..HttpLimits::default() })).await.unwrap_err();
    assert!(matches!(error, HttpError::Late { within: waited } if waited == within));
    assert!(error.is_retryable());
}

#[tokio::test]
async fn connection_and_tls_failures_are_reported() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    drop(listener);
    let error = send(HttpCall::get(format!("http://{address}"))).await.unwrap_err();
    assert_eq!(error.to_string(), format!("cannot connect to {address}"));
    let plain = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("https://{}", plain.local_addr().unwrap());
    let _said = tokio::spawn(async move {
        let (mut stream, _) = plain.accept().await.unwrap();
        stream.write_all(b"220 mail.example ESMTP\r\n").await.unwrap();
    });
    let error = send(HttpCall::get(url)).await.unwrap_err();
    assert!(matches!(error, HttpError::Tls { .. } | HttpError::NoRoots), "{error}");
}

#[test]
fn urls_are_validated_without_connecting() {
    for (url, wrong) in [
        ("http://a", None),
        ("https://a.b:8443/c?d=e", None),
        ("http://[::1]:9093/api", None),
        ("http://10.0.0.1", None),
        ("a.b/c", Some("http:// or https:// is missing")),
        ("ftp://a", Some("the scheme must be http or https, not ftp")),
        ("http://u:p@a", Some("credentials belong in a header, not in the URL")),
        ("http://a:0/", Some("the port must be from 1 to 65535")),
        ("http://a:99999/", Some("the port must be from 1 to 65535")),
        ("http:///a", Some("invalid format")),
        ("", Some("is missing")),
    ] {
        let found = url_problem(url);
        match wrong {
            None => assert_eq!(found, None, "{url}"),
            Some(wrong) => {
                assert!(found.as_deref().is_some_and(|found| found.contains(wrong)), "{url}: {found:?}");
            }
        }
    }
    assert_eq!(target("http://[::1]:9093/api").unwrap().host, "::1");
}

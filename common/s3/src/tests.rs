//! Tests of the client against a server with scripted responses.

use std::{
    io::{self, BufRead, BufReader, Write},
    net::TcpListener,
    sync::mpsc::{Receiver, channel},
};

use super::*;

/// Sends one response per connection, and leaves it open. Returns the server's URL and the heads of the requests.
fn serve(responses: Vec<String>) -> (String, Receiver<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let (heads, received) = channel();
    thread::spawn(move || {
        for response in responses {
            let mut stream = BufReader::new(listener.accept().unwrap().0);
            loop {
                let lines = (&mut stream).lines().map_while(Result::ok).take_while(|line| !line.is_empty());
                let head = lines.collect::<Vec<_>>().join("\n");
                let _ = heads.send(head.clone());
                if !head.starts_with("CONNECT") {
                    break;
                }
                stream.get_mut().write_all(b"HTTP/1.1 200 OK\r\n\r\n").unwrap();
            }
            let _ = stream.get_mut().write_all(response.as_bytes());
            let _ = io::copy(&mut stream, &mut io::sink());
        }
    });
    (url, received)
}

fn response(status: u16, body: &str) -> String {
    format!("HTTP/1.1 {status} X\r\nConnection: close\r\nContent-Length: {}\r\n\r\n{body}", body.len())
}

fn config(endpoint: &str) -> S3Config {
    S3Config {
        location: S3Location::parse("s3://shop/a").unwrap(),
        endpoint: Some(endpoint.to_owned()),
        region: DEFAULT_REGION.to_owned(),
        credentials: Credentials::new_with_token("id", "secret", "session"),
    }
}

fn client(responses: Vec<String>) -> (S3Client, Receiver<String>) {
    let (url, heads) = serve(responses);
    (S3Client::new(config(&url), |_| None).unwrap().with_retry_delays(&[Duration::ZERO; 9]), heads)
}

#[test]
fn uploads_have_a_checksum_and_the_session_token_but_no_condition() {
    let (client, heads) = client(vec![response(200, "")]);
    client.put("config", b"abc").unwrap();
    let head = heads.recv().unwrap();
    for part in
        ["PUT /shop/a/config?", "X-Amz-Security-Token=session", "content-md5: kAFQmDzST7DWlj99KOF/cg=="]
    {
        assert!(head.contains(part), "{head}");
    }
    assert!(!head.contains("if-none-match"), "{head}");
}

#[test]
fn only_transient_errors_are_retried() {
    let transient =
        [(408, ""), (429, ""), (500, "InternalError"), (503, "SlowDown"), (400, "RequestTimeout")];
    for (status, code) in
        transient.into_iter().chain([(501, "NotImplemented"), (403, "AccessDenied"), (301, "")])
    {
        let error = response(status, &format!("<Error><Code>{code}</Code></Error>"));
        let (client, _) = client(vec![error, response(200, "")]);
        assert_eq!(client.put("key", b"").is_ok(), transient.contains(&(status, code)), "{status}");
    }
}

#[test]
fn a_stalled_response_is_retried_however_large_the_object_may_be() {
    let mut responses = vec![String::new(), response(200, "content").replace("\ncontent", "\ncon")];
    responses.resize(10, response(200, "content"));
    let client = S3Client { idle_timeout: Duration::from_millis(500), ..client(responses).0 };
    assert_eq!(client.get("key", u32::MAX.into()).unwrap(), b"content");
}

#[test]
fn the_timeout_grows_with_the_transfer_size() {
    let (client, _) = client(Vec::new());
    assert_eq!(client.timeout(0), IDLE_TIMEOUT);
    assert_eq!(client.timeout(600 * SLOWEST), IDLE_TIMEOUT + Duration::from_mins(10));
}

#[test]
fn a_range_has_exactly_the_requested_length() {
    let (client, _) = client(vec![response(206, &"x".repeat(100_000)), response(206, "short")]);
    assert_eq!(client.get_range("key", 5..100_005).unwrap().len(), 100_000);
    assert!(matches!(client.get_range("key", 0..6), Err(S3Error::WrongLength { .. })));
}

#[test]
fn a_listing_is_complete_or_fails() {
    let page = |key: &str, rest: &str| {
        let object = format!("<Contents><Key>a/{key}</Key><Size>1</Size></Contents>");
        response(200, &format!("<ListBucketResult>{object}{rest}</ListBucketResult>"))
    };
    let more = "<NextContinuationToken>t</NextContinuationToken>";
    let (paged, heads) = client(vec![page("x", more), page("y", "")]);
    let keys: Vec<_> = paged.list("", None).unwrap().into_iter().map(|object| object.key).collect();
    assert_eq!(keys, ["x", "y"]);
    assert!(heads.iter().nth(1).unwrap().contains("continuation-token=t"));
    for pages in [vec![page("x", more); 2], vec![page("x", "<IsTruncated>true</IsTruncated>")]] {
        assert!(matches!(client(pages).0.list("", None), Err(S3Error::InvalidListing)));
    }
}

#[test]
fn requests_are_tunneled_through_the_proxy() {
    let (proxy, heads) = serve(vec![response(200, "content")]);
    let environment = |name: &str| (name == "HTTP_PROXY").then(|| proxy.clone());
    let client = S3Client::new(config("http://s3.invalid"), environment).unwrap().with_retry_delays(&[]);
    assert_eq!(client.get("key", 7).unwrap(), b"content");
    assert!(heads.recv().unwrap().starts_with("CONNECT s3.invalid:80 "));
}

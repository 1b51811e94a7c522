//! Tests the client against servers that send exactly the bytes that a test specifies, including malformed responses.

use rustls::{ServerConfig, pki_types::PrivatePkcs8KeyDer};
use skein_os::settings::with_causes;
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, duplex},
    net::TcpListener,
    process::Command,
    task::JoinHandle,
};
use tokio_rustls::TlsAcceptor;

use super::*;

const OK: &str = "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok";
/// Linux connects this address to the loopback interface, but it is not exempt from proxies. So a request that takes
/// the wrong route still stays on this machine.
const REMOTE: &str = "0.0.0.0";
/// The header for the user `user` with the password `hunter2`.
const PROXY_LOGIN: &str = "proxy-authorization: basic dxnlcjpodw50zxiy\r\n";

/// Reads one request, sends these bytes, and returns the request.
async fn respond(stream: &mut (impl AsyncRead + AsyncWrite + Unpin), answer: &str) -> String {
    let mut asked = Vec::new();
    while !is_whole(&asked) {
        assert!(stream.read_buf(&mut asked).await.unwrap() > 0);
    }
    stream.write_all(answer.as_bytes()).await.unwrap();
    stream.flush().await.unwrap();
    String::from_utf8(asked).unwrap()
}

/// Responds to one request with these bytes and closes the connection. Returns its URL and the request it received.
async fn server(answer: &'static str) -> (String, JoinHandle<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    (url, tokio::spawn(async move { respond(&mut listener.accept().await.unwrap().0, answer).await }))
}

/// A TLS server with a self-signed certificate, and that certificate in PEM.
fn tls_server(name: &str) -> (TlsAcceptor, String) {
    let pair = rcgen::generate_simple_self_signed([name.to_owned()]).unwrap();
    let key = PrivatePkcs8KeyDer::from(pair.signing_key.serialize_der());
    let config = ServerConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()));
    let config = config.with_safe_default_protocol_versions().unwrap().with_no_client_auth();
    let config = config.with_single_cert(vec![pair.cert.der().clone()], key.into()).unwrap();
    (Arc::new(config).into(), pair.cert.pem())
}

/// Runs a test again in a child process whose proxy variables point to a free port, because a process cannot safely
/// change its own. Returns the proxy's socket in the child, and `None` in the parent once the child has passed.
async fn proxy_of_child(test: &str, variables: &[(&str, &str)]) -> Option<TcpListener> {
    if let Ok(address) = env::var("SKEIN_TEST_PROXY") {
        return Some(TcpListener::bind(address).await.unwrap());
    }
    // Only these tests bind this address, so the port stays free.
    let address = TcpListener::bind("127.0.80.80:0").await.unwrap().local_addr().unwrap().to_string();
    let mut child = Command::new(env::current_exe().unwrap());
    child
        .args(["--exact", &format!("http_client::tests::{test}")])
        .env_clear()
        .env("SKEIN_TEST_PROXY", &address);
    child.envs(variables.iter().map(|(name, value)| (name, value.replace("ADDRESS", &address))));
    let output = String::from_utf8(child.output().await.unwrap().stdout).unwrap();
    assert!(output.contains("ok. 1 passed"), "{output}");
    None
}

fn is_whole(asked: &[u8]) -> bool {
    let text = String::from_utf8_lossy(asked);
    let Some((head, body)) = text.split_once("\r\n\r\n") else { return false };
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: "));
    body.len() >= length.map_or(0, |length| length.parse().unwrap())
}

/// The results of the same response over the network and over a tunnel.
async fn fetched(answer: &'static str) -> [Result<Bytes, HttpError>; 2] {
    let (url, _served) = server(answer).await;
    let call = HttpCall::get(url).with_bounds(HttpLimits { body_bytes: 16, ..HttpLimits::default() });
    let (tunnel, mut instance) = duplex(1024);
    tokio::spawn(async move { respond(&mut instance, answer).await });
    [send(call.clone()).await, send_over(Some(tunnel), call).await]
}

#[tokio::test]
async fn a_post_carries_its_body_and_headers() {
    let (url, served) = server(OK).await;
    let call = HttpCall::post(format!("{url}/a?b=c"), "application/json", "{}");
    let answer = send(call.with_header("Authorization", "Bearer t")).await.unwrap();
    assert_eq!(answer, "ok");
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
            "HTTP/1.1 302 Found\r\nLocation: /elsewhere\r\nContent-Length: 0\r\n\r\n",
            Err("HTTP status 302: redirects are not followed (it points to /elsewhere)"),
        ),
        ("HTTP/1.1 200 OK\r\nContent-Length: 10\r\n\r\nshort", Err("the response was interrupted")),
        ("HTTP/1.1 200 OK\r\nContent-Length: 1000000\r\n\r\n", Err("the response exceeds 16 bytes")),
        ("HTTP/1.0 200 OK\r\n\r\nlong, and without a length", Err("the response exceeds 16 bytes")),
        ("SSH-2.0-OpenSSH_9.9\r\n", Err("does not speak HTTP")),
        ("", Err("does not speak HTTP")),
    ] {
        for said in fetched(answer).await {
            match (said, expected) {
                (Ok(body), Ok(expected)) => assert_eq!(body, expected, "{answer:?}"),
                (Err(error), Err(expected)) => {
                    assert!(error.to_string().ends_with(expected), "{answer:?}: {error}");
                }
                (said, expected) => panic!("{answer:?}: {said:?} instead of {expected:?}"),
            }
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
    let error = send(HttpCall::get(format!("http://{address}/token"))).await.unwrap_err();
    assert_eq!(
        with_causes(&error),
        format!("cannot connect to {address}: Connection refused (os error 111)")
    );
    let plain = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("https://{}", plain.local_addr().unwrap());
    let _said = tokio::spawn(async move {
        let (mut stream, _) = plain.accept().await.unwrap();
        stream.write_all(b"220 mail.example ESMTP\r\n").await.unwrap();
        let _closed = stream.read_to_end(&mut Vec::new()).await;
    });
    let error = send(HttpCall::get(url)).await.unwrap_err();
    assert!(matches!(error, HttpError::Tls { .. } | HttpError::NoRoots), "{error}");
}

#[tokio::test]
async fn tls_is_verified_with_the_given_authority() {
    let ((acceptor, authority), (_, other)) = (tls_server("127.0.0.1"), tls_server("127.0.0.1"));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let call = HttpCall::get(format!("https://{}", listener.local_addr().unwrap()));
    tokio::spawn(async move {
        loop {
            if let Ok(mut stream) = acceptor.accept(listener.accept().await.unwrap().0).await {
                respond(&mut stream, OK).await;
            }
        }
    });
    assert_eq!(send(call.clone().trusting(authority.as_bytes()).unwrap()).await.unwrap(), "ok");
    let error = send(call.clone().trusting(other.as_bytes()).unwrap()).await.unwrap_err();
    assert!(matches!(error, HttpError::Tls { .. }), "{error}");
    assert_eq!(send(call.unverified()).await.unwrap(), "ok");
}

#[tokio::test]
async fn a_tunnel_carries_tls_and_the_path_of_the_url() {
    for (rest, path) in [("", "/"), ("?a=b", "/?a=b"), ("/a/b?c=d", "/a/b?c=d")] {
        let ((acceptor, authority), (tunnel, instance)) = (tls_server("localhost"), duplex(16 << 10));
        let served =
            tokio::spawn(async move { respond(&mut acceptor.accept(instance).await.unwrap(), OK).await });
        let call =
            HttpCall::get(format!("https://localhost:1{rest}")).trusting(authority.as_bytes()).unwrap();
        assert_eq!(send_over(Some(tunnel), call).await.unwrap(), "ok");
        let asked = served.await.unwrap();
        assert!(asked.starts_with(&format!("GET {path} HTTP/1.1\r\nhost: localhost:1\r\n")), "{asked}");
    }
}

#[tokio::test]
async fn http_uses_the_proxy_unless_the_call_is_exempt() {
    let variables = [
        ("HTTP_PROXY", "user:hunter2@ADDRESS"),
        ("ALL_PROXY", "ADDRESS"),
        // Plain HTTP needs no CA certificates.
        ("SSL_CERT_FILE", "/dev/null"),
    ];
    let Some(proxy) = proxy_of_child("http_uses_the_proxy_unless_the_call_is_exempt", &variables).await
    else {
        return;
    };
    let url = format!("http://{REMOTE}:{}/hook", proxy.local_addr().unwrap().port());
    let proxied = tokio::spawn(async move { respond(&mut proxy.accept().await.unwrap().0, OK).await });
    assert_eq!(send(HttpCall::post(&url, "text/plain", "alert")).await.unwrap(), "ok");
    let asked = proxied.await.unwrap();
    assert!(asked.starts_with(&format!("POST {url} HTTP/1.1\r\n")) && asked.ends_with("alert"), "{asked}");
    assert!(asked.to_lowercase().contains(PROXY_LOGIN), "{asked}");

    // The proxy is closed from here on.
    let error = with_causes(&send(HttpCall::get(&url)).await.unwrap_err());
    assert!(error.ends_with("through the proxy: Connection refused (os error 111)"), "{error}");
    assert!(!error.contains("hunter2") && !error.contains("hook"), "{error}");
    assert_eq!(send(HttpCall::get(server(OK).await.0)).await.unwrap(), "ok", "loopback");
    let remote = async || HttpCall::get(server(OK).await.0.replace("127.0.0.1", REMOTE));
    assert_eq!(send(remote().await.direct()).await.unwrap(), "ok");
    assert_eq!(send(remote().await.unverified()).await.unwrap(), "ok");
    let (tunnel, mut instance) = duplex(1024);
    tokio::spawn(async move { respond(&mut instance, OK).await });
    assert_eq!(send_over(Some(tunnel), HttpCall::get(url)).await.unwrap(), "ok");
}

#[tokio::test]
async fn https_is_tunneled_through_the_proxy() {
    let variables = [("https_proxy", "http://user:hunter2@ADDRESS")];
    let Some(proxy) = proxy_of_child("https_is_tunneled_through_the_proxy", &variables).await else { return };
    let server = format!("{REMOTE}:{}", proxy.local_addr().unwrap().port());
    let (acceptor, authority) = tls_server(REMOTE);
    let proxied = tokio::spawn(async move {
        respond(&mut proxy.accept().await.unwrap().0, "HTTP/1.1 407 Log in\r\n\r\n").await;
        let mut stream = proxy.accept().await.unwrap().0;
        let connect = respond(&mut stream, "HTTP/1.1 200 OK\r\n\r\n").await;
        (connect, respond(&mut acceptor.accept(stream).await.unwrap(), OK).await)
    });
    let call = HttpCall::get(format!("https://{server}/token")).with_header("authorization", "Bearer token");
    let call = call.trusting(authority.as_bytes()).unwrap();
    assert_eq!(
        with_causes(&send(call.clone()).await.unwrap_err()),
        format!("cannot connect to {server} through the proxy: tunnel error: proxy authorization required")
    );
    assert_eq!(send(call).await.unwrap(), "ok");
    let (connect, asked) = proxied.await.unwrap();
    assert!(connect.starts_with(&format!("CONNECT {server} ")) && !connect.contains("token"), "{connect}");
    assert!(connect.to_lowercase().contains(PROXY_LOGIN), "{connect}");
    assert!(asked.contains("Bearer token") && !asked.contains("proxy-authorization"), "{asked}");
}

#[tokio::test]
async fn an_invalid_proxy_fails_only_the_calls_that_need_it() {
    let (url, _served) = server(OK).await;
    let variables = [("HTTP_PROXY", "socks5://user:hunter2@ADDRESS"), ("NO_PROXY", "0.0.0.0/8")];
    let Some(proxy) = proxy_of_child("an_invalid_proxy_fails_only_the_calls_that_need_it", &variables).await
    else {
        return;
    };
    assert_eq!(send(HttpCall::get(url.replace("127.0.0.1", REMOTE))).await.unwrap(), "ok");
    let error =
        send(HttpCall::get(format!("http://[::]:{}", proxy.local_addr().unwrap().port()))).await.unwrap_err();
    assert_eq!(
        with_causes(&error),
        "HTTP_PROXY is not the URL of an HTTP proxy; correct it in the master's environment"
    );
    assert!(!error.is_retryable());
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

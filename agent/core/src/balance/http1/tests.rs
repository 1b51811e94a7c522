//! Tests with realistic client and server traffic, both whole and fragmented.

use proptest::prelude::*;

use super::Http1Tracker;

/// Which side sends what.
#[derive(Debug, Clone, Copy)]
enum SentBytes {
    Client(&'static str),
    Instance(&'static str),
}
use SentBytes::{Client, Instance};

/// Returns the number of requests started, the response statuses, and the connection's state after each piece: idle
/// (`i`), busy (`b`) or opaque (`o`).
fn follow(story: &[SentBytes], piece: usize) -> (u32, Vec<u16>, String) {
    let (mut requests, mut begun, mut statuses, mut states) =
        (Http1Tracker::default(), 0, Vec::new(), String::new());
    for sent in story {
        let (Client(text) | Instance(text)) = sent;
        for bytes in text.as_bytes().chunks(piece) {
            match sent {
                Client(_) => begun += requests.client_sent(bytes),
                Instance(_) => requests.instance_sent(bytes, |status| statuses.push(status)),
            }
        }
        states.push(match (requests.is_opaque(), requests.is_idle()) {
            (true, _) => 'o',
            (false, true) => 'i',
            (false, false) => 'b',
        });
    }
    (begun, statuses, states)
}

const GET: SentBytes = Client("GET / HTTP/1.1\r\nHost: web\r\n\r\n");
const OK: SentBytes = Instance("HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok");

/// Name, what is sent, requests that begin, statuses, states.
type Case = (&'static str, &'static [SentBytes], u32, &'static [u16], &'static str);

const CASES: &[Case] = &[
    ("nothing was sent yet", &[], 0, &[], ""),
    ("one request after the other", &[GET, OK, GET, OK], 2, &[200, 200], "bibi"),
    ("two requests at once", &[GET, GET, OK, OK], 2, &[200, 200], "bbbi"),
    (
        "a body of a known length",
        &[Client("POST / HTTP/1.1\r\ncontent-length: 4\r\n\r\nab"), Client("cd"), OK],
        1,
        &[200],
        "bbi",
    ),
    (
        "an answer before the whole request",
        &[Client("POST / HTTP/1.1\r\ncontent-length: 4\r\n\r\nab"), OK, Client("cd"), GET, OK],
        2,
        &[200, 200],
        "bbibi",
    ),
    (
        "chunks with extensions and trailers",
        &[
            Client("POST / HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n5;a=b\r\nGET /\r\n0\r\n"),
            Client("x: y\r\n\r\n"),
            Instance("HTTP/1.1 200 OK\r\ntransfer-encoding: Chunked\r\n\r\nA\r\n0123456789\r\n"),
            Instance("0\r\n\r\n"),
        ],
        1,
        &[200],
        "bbbi",
    ),
    (
        "answers without a body",
        &[
            Client("HEAD / HTTP/1.1\r\n\r\n"),
            Instance("HTTP/1.1 200 OK\r\nContent-Length: 900\r\n\r\n"),
            GET,
            Instance("HTTP/1.1 204 No Content\r\n\r\n"),
            GET,
            Instance("HTTP/1.1 304 Not Modified\r\nContent-Length: 900\r\n\r\n"),
        ],
        3,
        &[200, 204, 304],
        "bibibi",
    ),
    (
        "interim answers",
        &[
            Client("POST / HTTP/1.1\r\nExpect: 100-continue\r\nContent-Length: 2\r\n\r\n"),
            Instance("HTTP/1.1 100 Continue\r\n\r\n"),
            Client("ab"),
            Instance("HTTP/1.1 103 Early Hints\r\nlink: x\r\n\r\n"),
            OK,
        ],
        1,
        &[200],
        "bbbbi",
    ),
    (
        "an answer that ends with the connection",
        &[GET, Instance("HTTP/1.1 200 OK\r\n\r\nabc"), Instance("def")],
        1,
        &[200],
        "bbb",
    ),
    (
        "the server closes afterwards",
        &[GET, Instance("HTTP/1.1 503 No\r\nConnection: Close\r\nContent-Length: 0\r\n\r\n")],
        1,
        &[503],
        "bb",
    ),
    (
        "the client wants it closed",
        &[Client("GET / HTTP/1.1\r\nconnection: close\r\n\r\n"), OK],
        1,
        &[200],
        "bb",
    ),
    ("HTTP/1.0 closes", &[Client("GET / HTTP/1.0\r\n\r\n"), OK], 1, &[200], "bb"),
    (
        "HTTP/1.0 may stay open",
        &[
            Client("GET / HTTP/1.0\r\nConnection: keep-alive\r\n\r\n"),
            Instance("HTTP/1.0 200 OK\r\nConnection: Keep-Alive\r\nContent-Length: 0\r\n\r\n"),
        ],
        1,
        &[200],
        "bi",
    ),
    (
        "a WebSocket",
        &[
            Client("GET / HTTP/1.1\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n"),
            Instance("HTTP/1.1 101 Switching Protocols\r\n\r\n"),
            Client("\u{81}"),
        ],
        1,
        &[101],
        "boo",
    ),
    (
        "line feeds alone, and an empty line first",
        &[GET, OK, Client("\r\nGET / HTTP/1.1\n\n"), OK],
        2,
        &[200; 2],
        "bibi",
    ),
    ("HTTP/2", &[Client("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n")], 0, &[], "o"),
    ("TLS", &[Client("\u{16}\u{3}\u{1}")], 0, &[], "o"),
    ("Redis", &[Client("PING\r\n")], 0, &[], "o"),
    ("Redis with an argument", &[Client("GET key\r\n")], 0, &[], "o"),
    ("a proxy", &[Client("CONNECT a:1 HTTP/1.1\r\n\r\n")], 0, &[], "o"),
    ("the server speaks first", &[Instance("220 mail\r\n"), Client("EHLO a\r\n")], 0, &[], "oo"),
    ("an answer to nothing", &[GET, OK, Instance("HTTP/1.1 408 Request Timeout\r\n\r\n")], 1, &[200], "bio"),
    (
        "two lengths",
        &[Client("POST / HTTP/1.1\r\nContent-Length: 1\r\nContent-Length: 2\r\n\r\na")],
        1,
        &[],
        "o",
    ),
    (
        "a length beside chunks",
        &[Client("POST / HTTP/1.1\r\nContent-Length: 1\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n")],
        1,
        &[],
        "o",
    ),
    (
        "a bare line feed in trailers",
        &[Client("POST / HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n0\r\nx: y\n\r\n"), OK],
        1,
        &[],
        "oo",
    ),
    (
        "a length that is none",
        &[GET, Instance("HTTP/1.1 200 OK\r\nContent-Length: -1\r\n\r\n")],
        1,
        &[200],
        "bo",
    ),
];

#[test]
fn requests_are_tracked_regardless_of_fragmentation() {
    for (name, story, begun, statuses, states) in CASES {
        for piece in [usize::MAX, 1, 2, 3, 7, 20] {
            let followed = follow(story, piece);
            assert_eq!(followed, (*begun, statuses.to_vec(), (*states).to_owned()), "{name}, by {piece}");
        }
    }
}

#[test]
fn buffered_bytes_are_bounded() {
    let mut requests = Http1Tracker::default();
    assert_eq!(requests.client_sent(b"GET /"), 0);
    for _ in 0..100 {
        requests.client_sent(&[b'a'; 1_000]);
        assert!(requests.from_client.unfinished.len() <= super::MAX_LINE);
    }
    assert!(requests.is_opaque());
    let mut requests = Http1Tracker::default();
    let many = "GET / HTTP/1.1\r\n\r\n".repeat(65);
    assert_eq!(requests.client_sent(many.as_bytes()), 64);
    assert!(requests.is_opaque(), "nobody sends so many ahead");
}

#[test]
fn arbitrary_input_is_tracked_or_marked_opaque() {
    let corpus: Vec<&[u8]> = CASES
        .iter()
        .flat_map(|case| case.1)
        .map(|sent| {
            let (Client(text) | Instance(text)) = sent;
            text.as_bytes()
        })
        .collect();
    let mut requests = Http1Tracker::default();
    let mut is_client = false;
    crate::fuzz::run(&corpus, 100_000, |bytes| {
        is_client = !is_client;
        if is_client {
            requests.client_sent(bytes);
        } else {
            requests.instance_sent(bytes, |status| assert!((100..1_000).contains(&status)));
        }
        if requests.is_opaque() {
            requests = Http1Tracker::default();
        }
    });
}

proptest! {
    /// Bodies of any length and content between requests that stay in order.
    #[test]
    fn bodies_are_not_parsed_as_requests(bodies in prop::collection::vec((prop::collection::vec(any::<u8>(), 0..40), any::<bool>()), 1..8), piece in 1usize..50) {
        let mut requests = Http1Tracker::default();
        for (body, is_chunked) in &bodies {
            let mut message = b"\r\n".to_vec();
            if *is_chunked {
                message.splice(..0, *b"Transfer-Encoding: chunked\r\n");
                if !body.is_empty() {
                    message.extend_from_slice(format!("{:x}\r\n", body.len()).as_bytes());
                    message.extend_from_slice(body);
                    message.extend_from_slice(b"\r\n");
                }
                message.extend_from_slice(b"0\r\n\r\n");
            } else {
                message.splice(..0, format!("Content-Length: {}\r\n", body.len()).into_bytes());
                message.extend_from_slice(body);
            }
            let mut begun = 0;
            for bytes in [b"PUT / HTTP/1.1\r\n", &message[..]].concat().chunks(piece) {
                prop_assert!(begun == 0 || !requests.is_idle());
                begun += requests.client_sent(bytes);
            }
            prop_assert_eq!(begun, 1);
            let mut answered = 0;
            for bytes in [b"HTTP/1.1 200 OK\r\n", &message[..]].concat().chunks(piece) {
                prop_assert!(!requests.is_idle());
                requests.instance_sent(bytes, |_| answered += 1);
            }
            prop_assert_eq!(answered, 1);
            prop_assert!(requests.is_idle());
        }
    }
}

#[test]
fn only_a_login_of_the_connection_is_noted() {
    for (header, expected) in [
        ("WWW-Authenticate: NTLM TlRMTVNT", true),
        ("www-authenticate: Basic realm=x, Negotiate", true),
        ("Proxy-Authenticate: negotiate", true),
        ("WWW-Authenticate: Bearer", false),
        ("X-Scheme: NTLM", false),
    ] {
        let mut tracker = Http1Tracker::default();
        tracker.client_sent(b"GET / HTTP/1.1\r\n\r\n");
        let response = format!("HTTP/1.1 401 No\r\n{header}\r\ncontent-length: 0\r\n\r\n");
        tracker.instance_sent(response.as_bytes(), |_| {});
        assert_eq!((tracker.is_idle(), tracker.has_login()), (true, expected), "{header}");
    }
}

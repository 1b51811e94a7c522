//! In `tcp` mode, a connection never counts as idle within a message that hyper accepts. The input is that of `http1`.

use skein_agent_core::balance::http1::Http1Tracker;

use super::http1::{block_on, response_to};
use crate::agent::http1_tests::{requests_by_hyper, response_by_hyper};

pub(crate) fn check(input: &[u8]) -> Option<()> {
    let (&[kind, size], sent) = input.split_first_chunk()?;
    let (method, shown) = (response_to(kind), sent.escape_ascii());
    // Returns the last offset at which the connection is idle, and the number of messages before it.
    let last_idle = |sent: &[u8], size| {
        let (mut tracker, mut offset, mut count, mut idle) = (Http1Tracker::default(), 0, 0, None);
        if let Some(method) = &method {
            tracker.client_sent(format!("{method} / HTTP/1.1\r\n\r\n").as_bytes());
        }
        for piece in sent.chunks(size) {
            if method.is_some() {
                tracker.instance_sent(piece, |_| count += 1);
            } else {
                for _ in 0..tracker.client_sent(piece) {
                    tracker.instance_sent(b"HTTP/1.1 204 No Content\r\n\r\n", |_| count += 1);
                }
            }
            offset += piece.len();
            idle = tracker.is_idle().then_some((offset, count)).or(idle);
        }
        (idle, tracker.is_opaque())
    };
    let (end, count) = last_idle(sent, usize::from(size) + 1).0.or_else(|| last_idle(sent, 1).0)?;
    let (whole, is_opaque) = last_idle(&sent[..end], usize::MAX);
    assert!(is_opaque || whole == Some((end, count)), "fragments of {shown}");
    if let Some(method) = &method {
        let (_, rest) = block_on(response_by_hyper(sent, method))?;
        assert_eq!((end, count), (sent.len() - rest.len(), 1), "{method}: {shown}");
    } else {
        let requests = block_on(requests_by_hyper(sent));
        assert_eq!(requests.get(..count)?, block_on(requests_by_hyper(&sent[..end])), "{shown}");
    }
    Some(())
}

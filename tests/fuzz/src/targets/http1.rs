//! The balancer and hyper agree on what an HTTP/1.1 message contains and where it ends.
//!
//! Input: the kind of message, a byte that determines its fragmentation, and the stream.

use bytes::Bytes;
use hyper::Method;
use skein_common::random::SplitMix64;
use tokio::runtime::{Builder, Runtime};

use crate::agent::http1_tests::{
    REQUEST_LINES, STATUS_LINES, compare_requests, generate, response_by_balancer, response_by_hyper,
};

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let mut random = SplitMix64::new(0);
    let seed = |kind| {
        let lines = if response_to(kind).is_some() { STATUS_LINES } else { REQUEST_LINES };
        [vec![kind, kind / 8], generate(&mut random, lines).0, generate(&mut random, lines).0].concat()
    };
    (0..=u8::MAX).map(seed).collect()
}

pub(crate) fn check(input: &[u8]) -> Option<()> {
    let (&[kind, size], sent) = input.split_first_chunk()?;
    let (sent, size) = (Bytes::copy_from_slice(sent), usize::from(size));
    let Some(method) = response_to(kind) else {
        return (block_on(compare_requests(&sent, sent.len().saturating_sub(size))) > 0).then_some(());
    };
    let ours = block_on(response_by_balancer(&sent, &method, usize::MAX));
    assert_eq!(ours, block_on(response_by_balancer(&sent, &method, size + 1)), "fragments of {sent:?}");
    // Rejecting a corrupt response that hyper tolerates is safe.
    assert_eq!(Some(ours?), block_on(response_by_hyper(&sent, &method)), "{method}: {sent:?}");
    Some(())
}

/// Returns the method that the stream responds to, or `None` if it consists of requests.
pub(super) fn response_to(kind: u8) -> Option<Method> {
    [Method::GET, Method::HEAD].into_iter().nth(usize::from(kind % 3))
}

pub(super) fn block_on<T>(future: impl Future<Output = T>) -> T {
    thread_local!(static RUNTIME: Runtime = Builder::new_current_thread().build().unwrap());
    RUNTIME.with(|runtime| runtime.block_on(future))
}

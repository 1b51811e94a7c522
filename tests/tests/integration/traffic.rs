//! The clients that judge whether a rollout is lossless distinguish a stalled request from an overloaded host.

use std::{net::TcpListener, time::Duration};

use skein_tests::traffic::{Traffic, TrafficCounts, TrafficShape};
use tokio::time::{self, Instant};

/// Leaves requests without a response for 25 s of paused time, on a host that runs its tasks at this interval.
async fn hold_requests(interval: Duration) -> TrafficCounts {
    let server = TcpListener::bind("127.0.0.1:0").unwrap();
    let shape = TrafficShape { kept: 1, per_second: 1, fresh_per_second: 0 };
    let traffic = Traffic::start(&[server.local_addr().unwrap().to_string()], shape);
    let start = Instant::now();
    while start.elapsed() < Duration::from_secs(25) {
        time::advance(interval).await;
    }
    traffic.counts()
}

#[tokio::test(start_paused = true)]
async fn a_stalled_request_is_a_failure() {
    let counts = hold_requests(Duration::from_millis(1)).await;
    assert!(counts.failed > 0 && counts.reasons[0].contains("stalled"), "{counts:?}");
}

#[tokio::test(start_paused = true)]
async fn the_same_delay_on_an_overloaded_host_is_not_a_failure() {
    let counts = hold_requests(Duration::from_millis(20)).await;
    assert_eq!(counts.failed, 0, "{counts:?}");
}

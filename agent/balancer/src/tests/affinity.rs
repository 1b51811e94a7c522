//! Tests of session affinity: a client returns to the instance that it used before.

use std::{collections::BTreeSet, time::Duration};

use skein_common::service::{BalanceMode, BalancePolicy, BalancingAlgorithm};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::{TestBalancer, endpoint::TestEndpoint, http};

impl TestBalancer {
    /// Sends a GET with this cookie. Returns the whole response and the instance that gave it.
    async fn with_cookie(&self, cookie: &str) -> (String, String) {
        let mut stream = self.connect().await;
        let request =
            format!("GET /who HTTP/1.1\r\nhost: web\r\ncookie: a=b; {cookie}\r\nconnection: close\r\n\r\n");
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.unwrap();
        let who = answer.split_once("\r\n\r\n").unwrap().1.to_owned();
        (answer, who)
    }
}

/// Returns `skein-web=0123` from the response's headers.
fn cookie(answer: &str) -> String {
    let line =
        answer.lines().find(|line| line.starts_with("set-cookie: ")).unwrap_or_else(|| panic!("{answer}"));
    assert!(line.ends_with("; Max-Age=600; Path=/; HttpOnly; SameSite=Lax"), "{line}");
    line["set-cookie: ".len()..].split_once(';').unwrap().0.to_owned()
}

#[tokio::test]
async fn cookie_affinity_lasts_until_the_instance_is_removed() {
    let endpoints =
        [TestEndpoint::start(1).await, TestEndpoint::start(2).await, TestEndpoint::start(3).await];
    let all: Vec<&TestEndpoint> = endpoints.iter().collect();
    let policy = BalancePolicy {
        algorithm: BalancingAlgorithm::RoundRobin,
        affinity: Some(Duration::from_secs(600)),
        ..http()
    };
    let mut rig = TestBalancer::start(policy, &all).await;
    let (answer, first) = rig.with_cookie("skein-web=nonsense").await;
    let held = cookie(&answer);
    assert!(held.starts_with("skein-web="), "{held}");
    for _ in 0..10 {
        let (answer, who) = rig.with_cookie(&held).await;
        assert_eq!((who.as_str(), cookie(&answer)), (first.as_str(), held.clone()));
    }
    let mut others = BTreeSet::new();
    for _ in 0..3 {
        others.insert(rig.get("/who").await.1);
    }
    assert_eq!(others.len(), 3, "without a cookie each is as good");
    let rest: Vec<&TestEndpoint> =
        endpoints.iter().filter(|at| super::instance(first.parse().unwrap()) != at.instance).collect();
    rig.serve(&rest).await;
    let (answer, second) = rig.with_cookie(&held).await;
    assert_ne!((&second, cookie(&answer)), (&first, held));
    rig.stop().await;
}

#[tokio::test]
async fn tcp_affinity_uses_the_client_address() {
    let [one, two] = [TestEndpoint::start(1).await, TestEndpoint::start(2).await];
    let policy = BalancePolicy {
        mode: BalanceMode::Tcp,
        algorithm: BalancingAlgorithm::RoundRobin,
        affinity: Some(Duration::from_secs(600)),
        slow_start: Duration::ZERO,
        ..BalancePolicy::default()
    };
    let mut rig = TestBalancer::start(policy, &[&one, &two]).await;
    let seen = async |rig: &TestBalancer| {
        let mut seen = BTreeSet::new();
        for _ in 0..6 {
            seen.insert(rig.get("/who").await.1);
        }
        seen
    };
    assert_eq!(seen(&rig).await.len(), 1);
    rig.policy.affinity = None;
    rig.serve(&[&one, &two]).await;
    assert_eq!(seen(&rig).await.len(), 2);
    rig.stop().await;
}

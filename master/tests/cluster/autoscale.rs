//! Queries a real master for what the autoscaler would decide.

use prost_types::Timestamp;
use skein_proto::v1::{self, external_target::Target};

use super::harness::*;

fn at(seconds: i64) -> Option<Timestamp> {
    Some(Timestamp { seconds: 1_700_000_000 + seconds, nanos: 0 })
}

fn cpu_policy() -> v1::AutoscalePolicy {
    let targets = v1::AutoscaleTargets { cpu_percent: Some(50.0), ..Default::default() };
    v1::AutoscalePolicy { max: 10, targets: Some(targets), ..Default::default() }
}

fn instance(cpu_millis: Option<f64>) -> v1::InstanceSample {
    let reading = |value| v1::MetricSample { metric: "cpu".into(), value, at: at(-5), ..Default::default() };
    v1::InstanceSample {
        ready: true,
        started: at(-3600),
        readings: cpu_millis.map(reading).into_iter().collect(),
        cpu_reserved_millis: Some(1000.0),
        ..Default::default()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn evaluate_returns_the_decision_and_its_explanation() {
    let cluster = MasterTestCluster::start(1).await;
    let mut client = cluster.autoscale(0);
    let request = v1::EvaluateRequest {
        policy: Some(cpu_policy()),
        current: 3,
        instances: vec![instance(Some(900.0)), instance(Some(800.0)), instance(None)],
        now: at(0),
        ..Default::default()
    };
    // 850 of 1000 is 85 %. With the unmeasured instance counted as idle it is 56 %, outside 50 ± 10 %, so 3 · 1.12 = 4.
    let answer = client.evaluate(request.clone()).await.unwrap().into_inner();
    assert_eq!((answer.replicas, answer.reason.as_str()), (4, "AsMeasured"), "{answer:?}");
    assert_eq!(answer.proposals[0].missing, 1);
    assert!(answer.explanation.starts_with("3 → 4; cpu 85 of 50 → 4, 1 without a reading"), "{answer:?}");
    assert!(!answer.alternatives.is_empty());

    // Without readings, the replica count is unchanged. A proposal from a minute ago delays the scale-down.
    let silent = v1::EvaluateRequest { instances: vec![instance(None); 3], ..request.clone() };
    let answer = client.evaluate(silent).await.unwrap().into_inner();
    assert_eq!((answer.replicas, answer.reason.as_str(), answer.wish), (3, "MetricsBroken", None));
    let idle = v1::EvaluateRequest {
        instances: vec![instance(Some(0.0)); 3],
        wishes: vec![v1::PastWish { at: at(-60), replicas: 2 }],
        ..request
    };
    let answer = client.evaluate(idle).await.unwrap().into_inner();
    assert_eq!((answer.replicas, answer.reason.as_str(), answer.wish), (2, "DownWindow", Some(0)));
}

/// Known decisions of other autoscalers, requested with only the necessary fields.
#[tokio::test(flavor = "multi_thread")]
async fn evaluate_uses_defaults_for_omitted_fields() {
    let cluster = MasterTestCluster::start(1).await;
    let mut client = cluster.autoscale(0);
    let mut decide = async |request| client.evaluate(request).await.unwrap().into_inner();

    // Knative with eight ready instances: 100 requests at 10 per instance, and then 50, are not a burst.
    let targets = v1::AutoscaleTargets { in_flight: Some(10.0), ..Default::default() };
    let policy = v1::AutoscalePolicy { min: Some(0), max: 100, targets: Some(targets), ..Default::default() };
    let asked = |current, value: f64, recent| v1::EvaluateRequest {
        policy: Some(policy.clone()),
        current,
        metrics: vec![v1::MetricSample {
            metric: "in_flight".into(),
            value,
            recent: Some(recent),
            ..Default::default()
        }],
        ..Default::default()
    };
    for (current, value, recent, expected) in
        [(8, 100.0, 100.0, 10), (8, 50.0, 50.0, 5), (0, 1000.0, 888.0, 10), (1, 0.0, 0.0, 0)]
    {
        let answer = decide(asked(current, value, recent)).await;
        assert_eq!(answer.replicas, expected, "{answer:?}");
    }

    // Stopped by a user: no instances, regardless of the metrics.
    let answer = decide(v1::EvaluateRequest {
        policy: Some(v1::AutoscalePolicy { min: None, ..policy.clone() }),
        ..asked(0, 25.0, 25.0)
    })
    .await;
    assert_eq!((answer.replicas, answer.reason.as_str(), answer.wish), (0, "Stopped", Some(3)));

    // Kubernetes: the usage of an instance that has just started does not indicate load.
    let cpu = |millis, started| v1::InstanceSample {
        readings: vec![v1::MetricSample { metric: "cpu".into(), value: millis, ..Default::default() }],
        started,
        ..instance(None)
    };
    let targets = v1::AutoscaleTargets { cpu_percent: Some(30.0), ..Default::default() };
    let request = v1::EvaluateRequest {
        policy: Some(v1::AutoscalePolicy { max: 1000, targets: Some(targets), ..Default::default() }),
        instances: vec![cpu(300.0, at(0)), cpu(500.0, at(-180)), cpu(700.0, at(-180))],
        now: at(0),
        ..Default::default()
    };
    let answer = decide(request).await;
    assert_eq!((answer.replicas, answer.proposals[0].unready), (4, 1), "{answer:?}");

    // The number of replicas is limited to 32 bits.
    let target = Some(Target::AverageValue(0.001));
    let lag = v1::ExternalTarget { name: "lag".into(), target, source: None };
    let targets = v1::AutoscaleTargets { external: vec![lag], ..Default::default() };
    let request = v1::EvaluateRequest {
        policy: Some(v1::AutoscalePolicy {
            max: 2_147_483_647,
            targets: Some(targets),
            ..Default::default()
        }),
        current: 1,
        metrics: vec![v1::MetricSample { metric: "lag".into(), value: 9.3e18, ..Default::default() }],
        ..Default::default()
    };
    assert_eq!(decide(request).await.wish, Some(2_147_483_647));
}

#[tokio::test(flavor = "multi_thread")]
async fn evaluate_reports_a_forecast_that_scales_up() {
    let cluster = MasterTestCluster::start(1).await;
    let target = Some(Target::AverageValue(10.0));
    let external = v1::ExternalTarget { name: "queue".into(), target, source: None };
    let targets = v1::AutoscaleTargets { external: vec![external], ..Default::default() };
    // Demand for 2 instances, and for 6 in the first ten minutes of each hour. The next hour starts in a minute.
    let sample = |minute: i64| v1::DemandSample {
        at: at(minute * 60 - 600 * 60),
        instances: if minute % 60 < 10 { 6.0 } else { 2.0 },
    };
    let request = v1::EvaluateRequest {
        policy: Some(v1::AutoscalePolicy { max: 10, targets: Some(targets), ..Default::default() }),
        current: 2,
        instances: vec![instance(None); 2],
        metrics: vec![v1::MetricSample { metric: "queue".into(), value: 20.0, ..Default::default() }],
        now: at(0),
        demand: (0..600).map(sample).collect(),
        ..Default::default()
    };
    let answer = cluster.autoscale(0).evaluate(request).await.unwrap().into_inner();
    let forecast = answer.proposals.iter().find(|proposal| proposal.forecast).unwrap();
    assert_eq!(
        (forecast.model.as_str(), forecast.moves, forecast.replicas),
        ("hourly season", true, Some(6))
    );
    assert_eq!(answer.replicas, 6, "{answer:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn evaluate_reports_invalid_fields() {
    let cluster = MasterTestCluster::start(1).await;
    let mut client = cluster.autoscale(0);
    let reading =
        |metric: &str, value| v1::MetricSample { metric: metric.into(), value, ..Default::default() };
    let good =
        v1::EvaluateRequest { policy: Some(cpu_policy()), current: 1, now: at(0), ..Default::default() };
    let odd = |metrics| v1::EvaluateRequest { metrics, ..good.clone() };
    let past = |seconds: &[i64]| v1::EvaluateRequest {
        demand: seconds.iter().map(|ago| v1::DemandSample { at: at(-ago), instances: 1.0 }).collect(),
        ..good.clone()
    };
    for (request, field) in [
        (v1::EvaluateRequest::default(), "policy"),
        (v1::EvaluateRequest { now: at(-2_000_000_000), ..good.clone() }, "now"),
        (odd(vec![reading("requests", f64::NAN)]), "metrics[0].value"),
        (odd(vec![reading("requests", -1.0)]), "metrics[0].value"),
        (past(&[60, 120]), "demand[1].at"),
        (past(&[240, 180, 60]), "demand[2].at"),
        (past(&[240, 180, 120, 170]), "demand[3].at"),
        (odd(vec![reading("speed", 1.0)]), "metrics[0].metric"),
        (odd(vec![reading("cpu", 1.0)]), "metrics[0].metric"),
        (odd(vec![reading("load", 1.0), reading("load", 1.0)]), "metrics[1].metric"),
        (v1::EvaluateRequest { wishes: vec![v1::PastWish::default()], ..good.clone() }, "wishes[0].at"),
        (
            v1::EvaluateRequest {
                policy: Some(v1::AutoscalePolicy { min: Some(11), ..cpu_policy() }),
                ..good.clone()
            },
            "policy.min",
        ),
    ] {
        let status = client.evaluate(request).await.unwrap_err();
        assert_eq!(status.code(), tonic::Code::InvalidArgument, "{field}");
        assert!(status.message().contains(field), "{field}: {}", status.message());
    }
}

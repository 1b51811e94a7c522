//! Tests the requests and the output of `skein metrics` and `skein top`.

use skein_proto::v1;

use super::{
    fake::{serve, violations},
    instance, skein, world,
};

fn curve(labels: &[(&str, &str)], values: &[f64]) -> v1::MetricCurve {
    let labels = labels.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
    v1::MetricCurve { labels, values: values.to_vec() }
}

fn answer(curves: Vec<v1::MetricCurve>) -> v1::QueryMetricsResponse {
    v1::QueryMetricsResponse {
        start: Some(prost_types::Timestamp { seconds: 1, nanos: 0 }),
        step: Some(prost_types::Duration { seconds: 15, nanos: 0 }),
        curves,
        ..Default::default()
    }
}

fn words(text: &str) -> Vec<Vec<&str>> {
    text.lines().map(|line| line.split_whitespace().collect()).collect()
}

#[tokio::test]
async fn query_shows_a_table_or_a_chart_for_a_single_series() {
    let world = world();
    let load = |node: &str, values: &[f64]| curve(&[("__name__", "load"), ("node", node)], values);
    let two = answer(vec![load("n1", &[0.0, 1.5, 3.0]), load("n2", &[f64::NAN, 2_000.0, f64::NAN])]);
    world.lock().unwrap().figures =
        [("load".to_owned(), two), ("sum(load)".to_owned(), answer(vec![curve(&[], &[1.0, 2.0])]))].into();
    let a = serve("a", &world).await;
    let ended = skein(&[&a], "metrics query load").await;
    assert_eq!((ended.code, ended.err.as_str()), (0, ""));
    let lines = words(&ended.out);
    assert_eq!(lines[1], ["3", "0", "3", "▁▅█", "load{node=\"n1\"}"], "{}", ended.out);
    assert_eq!(lines[2], ["-", "2k", "2k", "█", "load{node=\"n2\"}"], "{}", ended.out);
    assert_eq!(lines.len(), 3);

    let ended = skein(&[&a], "metrics query sum(load) --since 1h").await;
    assert!(ended.out.contains("the last 2 values, 15s apart, until 1970-01-01T00:00:16"), "{}", ended.out);
    let ended = skein(&[&a], "metrics query load -o json").await;
    let json: serde_json::Value = serde_json::from_str(&ended.out).unwrap();
    assert_eq!(json["curves"][1]["values"], serde_json::json!(["NaN", 2000.0, "NaN"]), "{json}");
    assert_eq!(world.lock().unwrap().keys("query_metrics"), ["load 900", "sum(load) 3600", "load 900"]);
}

#[tokio::test]
async fn invalid_queries_and_missing_metrics_are_reported() {
    let world = world();
    let warned = v1::QueryMetricsResponse { warnings: vec!["use another".to_owned()], ..answer(vec![]) };
    world.lock().unwrap().figures = [("known".to_owned(), warned)].into();
    let refusal = violations(&[("expression", "line 1, column 4: a name is expected")]);
    world.lock().unwrap().refusals.insert("query_metrics", [refusal].into());
    let a = serve("a", &world).await;
    let ended = skein(&[&a], "metrics query up+").await;
    assert!(ended.code == 1 && ended.err.contains("expression: line 1, column 4"), "{ended:?}");
    let ended = skein(&[&a], "metrics query known").await;
    assert!(ended.code == 0 && ended.err.contains("skein metrics ls"), "{ended:?}");
    assert!(ended.err.starts_with("warning: use another\n"), "{ended:?}");
    let metric = v1::MetricName { name: "known".to_owned(), ..Default::default() };
    {
        let mut world = world.lock().unwrap();
        world.metrics = vec![metric];
        world.figures.insert("known>1".to_owned(), answer(vec![]));
    }
    let ended = skein(&[&a], "metrics query known>1").await;
    assert!(ended.code == 0 && ended.err.starts_with("no result: the metric exists"), "{ended:?}");
    let ended = skein(&[&a], "metrics query known --since 1d --until 2d").await;
    assert!(ended.code != 0 && ended.err.contains("earlier than"), "{ended:?}");
    let ended = skein(&[&a], "metrics query other").await;
    assert!(ended.code == 0 && ended.err.contains("nothing has been recorded yet"), "{ended:?}");
}

#[tokio::test]
async fn metric_list_searches_help_text() {
    let world = world();
    let name = |name: &str, help: &str| v1::MetricName {
        name: name.to_owned(),
        kind: "gauge".to_owned(),
        unit: "bytes".to_owned(),
        labels: vec!["node".to_owned()],
        help: help.to_owned(),
    };
    world.lock().unwrap().metrics = vec![name("skein_a", "Memory in use."), name("skein_b", "Disks.")];
    let a = serve("a", &world).await;
    let ended = skein(&[&a], "metrics ls MEMORY -o wide").await;
    assert_eq!(words(&ended.out)[1..], [["skein_a", "gauge", "bytes", "node", "Memory", "in", "use."]]);
}

#[tokio::test]
async fn top_shows_services_with_their_traffic() {
    let world = world();
    let usage = |name: &str, cpu_millis: u64| v1::ServiceUsage {
        service_name: name.to_owned(),
        status: Some(v1::ServiceStatus { ready: 2, desired: 3, ..Default::default() }),
        cpu_millis,
        memory_bytes: 64 << 20,
        ..Default::default()
    };
    let traffic = v1::ServiceTraffic {
        request_rate: 1_234.5,
        error_ratio: 0.015,
        p95: Some(prost_types::Duration { seconds: 0, nanos: 12_500_000 }),
        ..Default::default()
    };
    let requests = answer(vec![curve(&[("service", "web")], &[0.0, 5.0])]);
    {
        let mut world = world.lock().unwrap();
        let web = v1::ServiceUsage { traffic: Some(traffic), ..usage("web", 250) };
        let status = v1::ServiceStatus { completed: 2, desired: 2, ..Default::default() };
        let job = v1::ServiceUsage { status: Some(status), ..usage("job", 0) };
        world.service_usage = vec![usage("idle", 0), job, web];
        world.figures = [("skein_service_request_rate".to_owned(), requests)].into();
    }
    let a = serve("a", &world).await;
    let ended = skein(&[&a], "top services").await;
    let lines = words(&ended.out);
    assert_eq!(lines[1], ["web", "2/3", "0.25", "64M", "1.23k", "▁█", "12.5ms", "1.5%"], "{}", ended.out);
    assert_eq!(lines[2], ["idle", "2/3", "0", "64M", "-", "-", "-"], "{}", ended.out);
    assert_eq!(lines[3][..3], ["job", "2/2", "done"], "{}", ended.out);
    assert!(ended.out.lines().all(|line| line.chars().count() <= 80), "{}", ended.out);
}

#[tokio::test]
async fn top_works_without_charts_and_supports_wide_output() {
    let world = world();
    let pressure = v1::Pressure { cpu_permille: Some(4), memory_permille: Some(0), io_permille: Some(120) };
    let usage = v1::InstanceUsage {
        instance_id: "web-1".to_owned(),
        cpu_millis: 1_500,
        throttled_permille: Some(250),
        pids: Some(17),
        oom_kills: Some(2),
        pressure: Some(pressure),
        ..Default::default()
    };
    {
        let mut world = world.lock().unwrap();
        world.instance_usage = vec![usage];
        world.instances = vec![instance("web", 1, v1::Phase::Ready)];
        let refusal = tonic::Status::permission_denied("no history");
        world.refusals.insert("query_metrics", [refusal].into());
    }
    let a = serve("a", &world).await;
    let ended = skein(&[&a], "top instances --service web -o wide").await;
    let line = &words(&ended.out)[1];
    assert_eq!(line[..4], ["web.1", "n1", "1.5", "25%"], "{}", ended.out);
    assert_eq!(line[7..10], ["17", "2", "0.4%/0%/12%"], "{}", ended.out);
    let asked = "skein_instance_cpu_used_cores{service=\"web\"} 465";
    assert_eq!(world.lock().unwrap().keys("query_metrics"), [asked]);
}

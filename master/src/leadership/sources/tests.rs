//! Tests how responses are interpreted, and which sources are queried.

use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpListener,
};

use super::*;

#[test]
fn a_response_must_contain_exactly_one_non_negative_number() {
    let vector = |values: &[&str]| {
        let samples: Vec<String> =
            values.iter().map(|value| format!(r#"{{"metric":{{}},"value":[1.5,"{value}"]}}"#)).collect();
        let result = samples.join(",");
        format!(r#"{{"status":"success","data":{{"resultType":"vector","result":[{result}]}}}}"#)
    };
    let table = [
        (vector(&["42.5"]), Ok(42_500)),
        (r#"{"status":"success","data":{"resultType":"scalar","result":[1,"7"]}}"#.to_owned(), Ok(7_000)),
        (vector(&[]), Err("returned no data")),
        (vector(&["1", "2"]), Err("2 series")),
        (vector(&["NaN"]), Err("NaN")),
        (vector(&["+Inf"]), Err("inf")),
        (vector(&["-1"]), Err("-1")),
        (vector(&["many"]), Err("not a number")),
        (r#"{"status":"success","data":{"resultType":"matrix","result":[]}}"#.to_owned(), Err("matrix")),
        (r#"{"status":"error","error":"parse error"}"#.to_owned(), Err("parse error")),
        (r#"{"status":"success","data":{"resultType":"vector","result":[{}]}}"#.to_owned(), Err("no value")),
        ("<html>".to_owned(), Err("invalid JSON")),
        ("[]".to_owned(), Err("not a Prometheus query result")),
        (String::new(), Err("invalid JSON")),
    ];
    for (body, expected) in table {
        check(prometheus(body.as_bytes()), expected, &body);
    }
    for (body, pointer, expected) in [
        (r#"{"queue":{"length":12}}"#, "/queue/length", Ok(12_000)),
        ("3.25", "", Ok(3_250)),
        (r#"[1,2]"#, "/1", Ok(2_000)),
        (r#"{"queue":"12"}"#, "/queue", Err("not a number")),
        (r#"{"queue":null}"#, "/queue", Err("not a number")),
        (r#"{"queue":[1]}"#, "/queue", Err("not a number")),
        (r#"{"queue":-3}"#, "/queue", Err("-3")),
        (r#"{"queue":1e300}"#, "/queue", Err("not a number from 0")),
        ("{}", "/queue", Err("there is no value at /queue")),
        ("what", "", Err("invalid JSON")),
    ] {
        check(json(body.as_bytes(), pointer), expected, body);
    }
}

fn check(answer: Result<u64, String>, expected: Result<u64, &str>, body: &str) {
    match (answer, expected) {
        (Ok(number), Ok(expected)) => assert_eq!(number, expected, "{body}"),
        (Err(failure), Err(part)) => assert!(failure.contains(part), "{body}: {failure}"),
        (answer, expected) => panic!("{body}: {answer:?}, not {expected:?}"),
    }
}

/// Responds to every connection with `answer`, and reports the first line of each request.
async fn serve(answer: Option<&'static str>) -> (String, tokio::sync::mpsc::UnboundedReceiver<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let (sender, lines) = tokio::sync::mpsc::unbounded_channel();
    tokio::spawn(async move {
        let mut open = Vec::new();
        while let Ok((mut client, _)) = listener.accept().await {
            let mut head = vec![0; 4096];
            let read = client.read(&mut head).await.unwrap_or_default();
            let head = String::from_utf8_lossy(&head[..read]).into_owned();
            let _ = sender.send(head.lines().next().unwrap_or_default().to_owned());
            if let Some(body) = answer {
                let length = body.len();
                let text = format!("HTTP/1.1 200 OK\r\ncontent-length: {length}\r\n\r\n{body}");
                let _ = client.write_all(text.as_bytes()).await;
            }
            open.push(client);
        }
    });
    (address, lines)
}

#[tokio::test]
async fn a_prometheus_query_is_sent_url_encoded() {
    let body = r#"{"status":"success","data":{"resultType":"vector","result":[{"value":[1,"5"]}]}}"#;
    let (address, mut lines) = serve(Some(body)).await;
    let url = format!("http://{address}/");
    let source = MetricSource::Prometheus { url, query: "sum(rate(jobs[1m]))".to_owned() };
    assert_eq!(query_source(None, &source, "web", "jobs").await, Ok(5_000));
    let line = lines.recv().await.unwrap();
    assert_eq!(line, "GET /api/v1/query?query=sum%28rate%28jobs%5B1m%5D%29%29 HTTP/1.1");
}

#[tokio::test]
async fn a_hanging_source_does_not_block_other_sources() {
    let (silent, _lines) = serve(None).await;
    let (well, _more) = serve(Some("7")).await;
    let key = |name: &str| (skein_common::ServiceId::from_random(1), name.to_owned());
    let source =
        |address: &str| MetricSource::Json { url: format!("http://{address}/"), pointer: String::new() };
    let questions = vec![
        (key("silent"), "web".to_owned(), source(&silent)),
        (key("well"), "web".to_owned(), source(&well)),
        (key("nobody"), "web".to_owned(), source("127.0.0.1:1")),
        (key("grpc"), "web".to_owned(), MetricSource::Grpc { address: well, query: String::new() }),
    ];
    let agents = Arc::new(ExecStreams::new(
        "commands",
        Arc::default(),
        crate::term_task_group::TermTaskGroup::default(),
    ));
    let (numbers, failures) = query_sources(&ServiceHosts { state: Arc::default(), agents }, questions).await;
    assert_eq!(numbers, BTreeMap::from([(key("well"), 7_000)]));
    assert_eq!(failures.len(), 3, "{failures:?}");
}

//! External metrics: queries the sources configured in autoscaling policies (Prometheus, JSON over HTTP, gRPC), and
//! passes the values to the autoscaler.
//!
//! Invariant: only a single non-negative number counts as a value; anything else, including a late response, counts as
//! missing. An unresponsive source delays neither other sources nor decisions. A source is logged once when it starts
//! failing and once when it recovers.
//!
//! See `skein_master_autoscaler` for how missing values are handled.

mod service_host;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use serde_json::Value;
use skein_common::service::{AutoscaleMetric, MetricSource};
use skein_master_consensus::store::Store;
use skein_master_state::ClusterState;
use skein_proto::v1::{GetMetricRequest, metric_source_client::MetricSourceClient};
use tokio::{
    io::DuplexStream,
    task::JoinSet,
    time::{MissedTickBehavior, interval, timeout},
};
use tonic::transport::Endpoint;

use self::service_host::{OpenConnection, ServiceHosts};
use crate::{
    agent_streams::exec::ExecStreams,
    controllers::autoscaler::{ExternalMetricKey, LeaderAutoscaling},
    http_client::{HttpCall, HttpLimits, send_over},
};

/// Timeout of one query.
const WITHIN: Duration = Duration::from_secs(3);
const BODY_BYTES: usize = 256 * 1024;
/// Maximum number of concurrent queries.
const AT_ONCE: usize = 64;

pub(super) async fn run(
    store: Store,
    autoscaling: Arc<LeaderAutoscaling>,
    agents: Arc<ExecStreams>,
    period: Duration,
) {
    let mut ticks = interval(period);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut broken = BTreeSet::new();
    loop {
        ticks.tick().await;
        let hosts = ServiceHosts { state: store.snapshot(), agents: agents.clone() };
        let questions = active_sources(&hosts.state);
        if questions.is_empty() && broken.is_empty() {
            autoscaling.set_external_metrics(BTreeMap::new(), BTreeMap::new());
            continue;
        }
        let (numbers, failures) = query_sources(&hosts, questions).await;
        log_source_changes(&mut broken, &failures);
        autoscaling.set_external_metrics(numbers, failures);
    }
}

/// Returns every source of every active policy.
fn active_sources(state: &ClusterState) -> Vec<(ExternalMetricKey, String, MetricSource)> {
    let mut questions = Vec::new();
    for service in state.services().filter(|service| service.is_autoscaled()) {
        let policy = service.spec.autoscale.iter();
        for (policy, target) in policy.flat_map(|policy| policy.targets.iter().map(move |one| (policy, one)))
        {
            let AutoscaleMetric::External { name, .. } = &target.metric else { continue };
            if let Some(source) = policy.sources.get(name) {
                questions.push(((service.id, name.clone()), service.spec.name.clone(), source.clone()));
            }
        }
    }
    questions
}

async fn query_sources(
    hosts: &ServiceHosts,
    questions: Vec<(ExternalMetricKey, String, MetricSource)>,
) -> (BTreeMap<ExternalMetricKey, u64>, BTreeMap<ExternalMetricKey, String>) {
    let (mut numbers, mut failures) = (BTreeMap::new(), BTreeMap::new());
    let mut asking = JoinSet::new();
    let mut waiting = questions.into_iter();
    loop {
        while asking.len() < AT_ONCE {
            let Some((key, service, source)) = waiting.next() else { break };
            let hosts = hosts.clone();
            asking.spawn(async move {
                let query = async {
                    query_source(hosts.connect(key.0, &source).await?, &source, &service, &key.1).await
                };
                let answer = timeout(WITHIN, query).await;
                (key, answer.unwrap_or_else(|_| Err(format!("no response within {WITHIN:?}"))))
            });
        }
        match asking.join_next().await {
            Some(Ok((key, Ok(number)))) => drop(numbers.insert(key, number)),
            Some(Ok((key, Err(failure)))) => drop(failures.insert(key, failure)),
            // Queries do not panic. If one did, its value would be missing.
            Some(Err(_)) => {}
            None => return (numbers, failures),
        }
    }
}

/// Logs each source once when it starts to fail, and once when it recovers.
fn log_source_changes(
    broken: &mut BTreeSet<ExternalMetricKey>,
    failures: &BTreeMap<ExternalMetricKey, String>,
) {
    for ((service, metric), failure) in failures.iter().filter(|(key, _)| !broken.contains(*key)) {
        tracing::info!(%service, metric, error = %failure, "failed to read an external metric");
    }
    for (service, metric) in broken.iter().filter(|key| !failures.contains_key(*key)) {
        tracing::info!(%service, metric, "external metric is available again");
    }
    *broken = failures.keys().cloned().collect();
}

async fn query_source(
    tunnel: Option<DuplexStream>,
    source: &MetricSource,
    service: &str,
    metric: &str,
) -> Result<u64, String> {
    match source {
        MetricSource::Prometheus { url, query } => {
            let url = format!("{}/api/v1/query?query={}", url.trim_end_matches('/'), escaped(query));
            prometheus(&get(tunnel, url).await?)
        }
        MetricSource::Json { url, pointer } => json(&get(tunnel, url.clone()).await?, pointer),
        MetricSource::Grpc { address, query } => {
            let endpoint = Endpoint::from_shared(format!("http://{address}"));
            let endpoint = endpoint.map_err(|error| error.to_string())?.connect_timeout(WITHIN);
            let mut client = MetricSourceClient::new(match tunnel {
                Some(tunnel) => endpoint.connect_with_connector_lazy(OpenConnection(Some(tunnel))),
                None => endpoint.connect_lazy(),
            });
            let request = GetMetricRequest {
                service: service.to_owned(),
                metric: metric.to_owned(),
                query: query.clone(),
            };
            let answer = client.get_metric(request).await;
            milli(answer.map_err(|status| status.message().to_owned())?.into_inner().value)
        }
    }
}

async fn get(tunnel: Option<DuplexStream>, url: String) -> Result<bytes::Bytes, String> {
    let bounds = HttpLimits { within: WITHIN, body_bytes: BODY_BYTES };
    // No proxy, as for gRPC sources: a deployer chooses the URL, and must not borrow the master's proxy account.
    let answer = send_over(tunnel, HttpCall::get(url).with_bounds(bounds).direct()).await;
    answer.map_err(|error| error.to_string())
}

/// Converts a finite, non-negative number to thousandths.
fn milli(number: f64) -> Result<u64, String> {
    /// The largest value whose thousandths still fit into 64 bits.
    const MAX_VALUE: f64 = 9.0e15;
    if !(0.0..=MAX_VALUE).contains(&number) {
        return Err(format!("{number} is not a number from 0 to {MAX_VALUE}"));
    }
    #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)]
    let milli = (number * 1000.0).round() as u64;
    Ok(milli)
}

/// Parses the response to an instant query: a scalar, or a vector with one sample.
fn prometheus(body: &[u8]) -> Result<u64, String> {
    let answer: Value = serde_json::from_slice(body).map_err(|error| format!("invalid JSON: {error}"))?;
    if answer["status"] != "success" {
        let error = answer["error"].as_str().unwrap_or("the response is not a Prometheus query result");
        return Err(error.chars().take(200).collect());
    }
    let result = &answer["data"]["result"];
    let sample = match (answer["data"]["resultType"].as_str(), result.as_array()) {
        (Some("scalar"), Some(_)) => result,
        (Some("vector"), Some(series)) => match series.as_slice() {
            [one] => &one["value"],
            [] => return Err("the query returned no data".to_owned()),
            many => {
                return Err(format!(
                    "the query returned {} series instead of one: aggregate them with sum()",
                    many.len()
                ));
            }
        },
        (kind, _) => {
            return Err(format!("the query returned a {}, not a single number", kind.unwrap_or("nothing")));
        }
    };
    let text = sample[1].as_str().ok_or_else(|| "the sample has no value".to_owned())?;
    milli(text.parse().map_err(|_| format!("{text:?} is not a number"))?)
}

fn json(body: &[u8], pointer: &str) -> Result<u64, String> {
    let answer: Value = serde_json::from_slice(body).map_err(|error| format!("invalid JSON: {error}"))?;
    let found = answer.pointer(pointer).ok_or_else(|| format!("there is no value at {pointer}"))?;
    match found.as_f64() {
        Some(number) => milli(number),
        None => {
            let text: String = found.to_string().chars().take(60).collect();
            Err(format!("{text} is not a number"))
        }
    }
}

/// Percent-encodes a string for use as the value of a query parameter.
fn escaped(text: &str) -> String {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.~".contains(&byte);
    let escape = |byte| if is_plain(byte) { char::from(byte).into() } else { format!("%{byte:02X}") };
    text.bytes().map(escape).collect()
}

#[cfg(test)]
mod tests;

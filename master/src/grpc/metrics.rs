//! MetricsService: evaluates expressions over the leader's recent metrics. Followers forward these calls.

use std::time::Duration;

use skein_common::{
    Violations,
    metric::catalogue::{MASTERS, MetricDefinition, MetricUnit},
};
use skein_master_metrics::{
    expression::Expression,
    query::{EvaluationTimes, RangeQuery, RangeQueryResult as Curves, ResultSeries},
};
use skein_proto::{
    convert::{duration_from_wire, duration_to_wire, timestamp_to_wire},
    v1::{self, metrics_service_client::MetricsServiceClient, metrics_service_server::MetricsService},
};
use tonic::{Request, Response};

use super::{Api, RpcResult, request::forward_to_leader::on_leader};
use crate::{
    blocking,
    measurements::{LONGEST_RANGE, MetricHistory},
    status::CallError,
};

/// Default number of steps in a range, not counting the latest sample.
const USUAL_MOMENTS: u32 = 60;

#[tonic::async_trait]
impl MetricsService for Api {
    async fn query_metrics(
        &self,
        request: Request<v1::QueryMetricsRequest>,
    ) -> RpcResult<v1::QueryMetricsResponse> {
        let leader = on_leader!(self, MetricsServiceClient::query_metrics(&request));
        let (expression, moments) = decode_query(request.into_inner()).map_err(CallError::from)?;
        let answered =
            blocking::run(move || evaluate_query(&leader.measurements.history, &expression, moments)).await;
        Ok(Response::new(answered.map_err(CallError::from)?))
    }

    async fn list_metrics(&self, _: Request<v1::ListMetricsRequest>) -> RpcResult<v1::ListMetricsResponse> {
        Ok(Response::new(v1::ListMetricsResponse { metrics: MASTERS.iter().map(name).collect() }))
    }
}

fn decode_query(wire: v1::QueryMetricsRequest) -> Result<(Expression, EvaluationTimes), Violations> {
    let mut found = Violations::default();
    let expression: Result<Expression, _> = wire.expression.parse();
    if let Err(error) = &expression {
        found.add("expression", error.to_string());
    }
    let mut read = |field: &'static str, wire: Option<prost_types::Duration>| {
        let read = wire.map(|wire| duration_from_wire(field, wire)).transpose();
        read.map_err(|error| found.add(field, error.to_string())).ok().flatten()
    };
    let range = read("range", wire.range).unwrap_or_default();
    let step = read("step", wire.step).unwrap_or(range / USUAL_MOMENTS);
    if range > LONGEST_RANGE {
        let longest = LONGEST_RANGE.as_secs() / 60;
        found.add("range", format!("exceeds the leader's retention period of {longest} minutes"));
    }
    match expression {
        Ok(expression) => found.into_result((expression, EvaluationTimes::within(range, step))),
        Err(_) => Err(found),
    }
}

fn evaluate_query(
    history: &MetricHistory,
    expression: &Expression,
    moments: EvaluationTimes,
) -> Result<v1::QueryMetricsResponse, Violations> {
    // The lock is released here, so recording continues during the evaluation.
    let query = RangeQuery::read(&history.lock(), expression, moments);
    match query.and_then(|query| query.evaluate_range()) {
        Ok(curves) => Ok(encode_curves(curves, moments.step)),
        Err(error) => {
            let mut found = Violations::default();
            found.add("expression", error.to_string());
            Err(found)
        }
    }
}

fn encode_curves(answer: Curves, step: Duration) -> v1::QueryMetricsResponse {
    let curve = |curve: ResultSeries| v1::MetricCurve {
        labels: curve.labels.iter().map(|(name, value)| (name.to_owned(), value.to_owned())).collect(),
        values: curve.values,
    };
    v1::QueryMetricsResponse {
        start: (answer.start.unix_ms() > 0).then(|| timestamp_to_wire(answer.start)),
        step: Some(duration_to_wire(step)),
        left_out: u32::try_from(answer.left_out).unwrap_or(u32::MAX),
        curves: answer.curves.into_iter().map(curve).collect(),
    }
}

fn name(metric: &MetricDefinition) -> v1::MetricName {
    v1::MetricName {
        name: metric.name.to_owned(),
        kind: metric.kind.name().to_owned(),
        unit: metric.unit.map_or("", MetricUnit::name).to_owned(),
        labels: metric.labels.split(", ").filter(|label| !label.is_empty()).map(ToOwned::to_owned).collect(),
        help: metric.help.to_owned(),
    }
}

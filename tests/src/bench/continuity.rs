//! Counts failed requests during operations on a service and faults, with one row per step.

use anyhow::Result;

use super::{
    BenchSettings,
    results::{BenchMeasurement, BenchTarget, MeasurementUnit, ResultTable},
};
use crate::{
    deployment::{
        Deployment, DeploymentSetup,
        continuity::{self, ContinuityStep},
        kill_latency,
    },
    traffic::TrafficShape,
};

/// The masters stay dead for this many rounds of load, which is a minute in a full run.
const DEAD_ROUNDS: u32 = 15;
const SHAPE: TrafficShape = TrafficShape { kept: 24, per_second: 600, fresh_per_second: 60 };

/// # Errors
/// When a step does not complete.
pub async fn measure(plan: &BenchSettings) -> Result<Vec<ResultTable>> {
    Ok(vec![steps(plan).await?, deaths(plan).await?])
}

/// Measures how soon balancers stop sending requests to a killed instance.
async fn deaths(plan: &BenchSettings) -> Result<ResultTable> {
    let skein =
        Deployment::start(3, 3, &DeploymentSetup { metrics: true, ..crate::bench::options() }).await?;
    let (deaths, all) = kill_latency::measure(&skein, plan.kills.max(3), SHAPE).await?;
    let title = format!(
        "kill -9 of an instance, {} times, under {} requests",
        deaths.len(),
        all.answered + all.failed
    );
    let mut table = ResultTable::new(title, "");
    let (mut own, mut elsewhere) = (
        BenchMeasurement::new(MeasurementUnit::Milliseconds),
        BenchMeasurement::new(MeasurementUnit::Milliseconds),
    );
    for death in &deaths {
        own.add_time(death.own);
        elsewhere.add_time(death.elsewhere);
    }
    table.add("last try from its own node", own, None, Some(BenchTarget::AtMost(100.0)));
    table.add("last try from another node", elsewhere, None, Some(BenchTarget::AtMost(1_000.0)));
    let repeatable = all.failed - all.failed_posts;
    table.add("requests that failed", count(repeatable), None, Some(BenchTarget::AtMost(0.0)));
    table.add("POST that the killed took along", count(all.failed_posts), None, None);
    skein.machines.passed();
    Ok(table)
}

fn count(number: usize) -> BenchMeasurement {
    let mut figure = BenchMeasurement::new(MeasurementUnit::Count);
    #[allow(clippy::cast_precision_loss)] // far below 2^52
    figure.add(number as f64);
    figure
}

async fn steps(plan: &BenchSettings) -> Result<ResultTable> {
    let skein = Deployment::start(3, 3, &crate::bench::options()).await?;
    let steps = ContinuityStep::every(plan.load * DEAD_ROUNDS);
    let (taken, all) = continuity::run(&skein, &steps, SHAPE).await?;
    let title = format!(
        "Requests that fail, of {}: {} a second on {} kept connections and {} on new ones, through 3 nodes",
        all.answered + all.failed,
        SHAPE.per_second,
        SHAPE.kept,
        SHAPE.fresh_per_second
    );
    let mut table = ResultTable::new(title, "answered");
    for step in taken {
        let name = format!("{:?}", step.step);
        table.add(&name, count(step.failed), Some(count(step.answered)), Some(BenchTarget::AtMost(0.0)));
    }
    for reason in &all.reasons {
        eprintln!("failed: {reason}");
    }
    skein.machines.passed();
    Ok(table)
}

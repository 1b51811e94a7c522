//! Counts failed requests during operations on a service and faults, with one row per step.

use anyhow::Result;

use super::{
    Plan,
    figure::{Figure, Table, Target, Unit},
};
use crate::{
    continuity::{self, Step},
    death,
    deployment::{Deployment, Options},
    traffic::Shape,
};

/// The masters stay dead for this many rounds of load, which is a minute in a full run.
const DEAD_ROUNDS: u32 = 15;
const SHAPE: Shape = Shape { kept: 24, per_second: 600, fresh_per_second: 60 };

/// # Errors
/// When a step does not complete.
pub async fn measure(plan: &Plan) -> Result<Vec<Table>> {
    Ok(vec![steps(plan).await?, deaths(plan).await?])
}

/// Measures how soon balancers stop sending requests to a killed instance.
async fn deaths(plan: &Plan) -> Result<Table> {
    let skein = Deployment::start(3, 3, &Options { metrics: true, ..crate::bench::options() }).await?;
    let (deaths, all) = death::measure(&skein, plan.kills.max(3), SHAPE).await?;
    let title = format!(
        "kill -9 of an instance, {} times, under {} requests",
        deaths.len(),
        all.answered + all.failed
    );
    let mut table = Table::new(title, "");
    let (mut own, mut elsewhere) = (Figure::new(Unit::Milliseconds), Figure::new(Unit::Milliseconds));
    for death in &deaths {
        own.add_time(death.own);
        elsewhere.add_time(death.elsewhere);
    }
    table.add("last try from its own node", own, None, Some(Target::AtMost(100.0)));
    table.add("last try from another node", elsewhere, None, Some(Target::AtMost(1_000.0)));
    let repeatable = all.failed - all.failed_posts;
    table.add("requests that failed", count(repeatable), None, Some(Target::AtMost(0.0)));
    table.add("POST that the killed took along", count(all.failed_posts), None, None);
    skein.machines.passed();
    Ok(table)
}

fn count(number: usize) -> Figure {
    let mut figure = Figure::new(Unit::Count);
    #[allow(clippy::cast_precision_loss)] // far below 2^52
    figure.add(number as f64);
    figure
}

async fn steps(plan: &Plan) -> Result<Table> {
    let skein = Deployment::start(3, 3, &crate::bench::options()).await?;
    let steps = Step::every(plan.load * DEAD_ROUNDS);
    let (taken, all) = continuity::run(&skein, &steps, SHAPE).await?;
    let title = format!(
        "Requests that fail, of {}: {} a second on {} kept connections and {} on new ones, through 3 nodes",
        all.answered + all.failed,
        SHAPE.per_second,
        SHAPE.kept,
        SHAPE.fresh_per_second
    );
    let mut table = Table::new(title, "answered");
    for step in taken {
        let name = format!("{:?}", step.step);
        table.add(&name, count(step.failed), Some(count(step.answered)), Some(Target::AtMost(0.0)));
    }
    for reason in &all.reasons {
        eprintln!("failed: {reason}");
    }
    skein.machines.passed();
    Ok(table)
}

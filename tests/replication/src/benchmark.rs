//! Compares PostgreSQL's commit rate on the replicated volume with that on the same guest's own disk.

use std::sync::atomic::Ordering::Relaxed;

use crate::audit::audit;
use crate::lab::Lab;
use crate::verdict::{Failure, Outcome};

/// Large enough that a resynchronization outlasts its measurement.
pub const SIZE_MIB: u64 = 128;
const ROUNDS: usize = 3;
const SECONDS: u64 = 5;
const RESYNC_SECONDS: u64 = 15;
/// The ports of the two servers in `guest/pgbench`.
const LOCAL: u16 = 5001;
const REPLICATED: u16 = 5002;

/// Commits per second, and the milliseconds of the slowest transaction.
type Measurement = (f64, f64);

/// Returns the figures of the run.
pub fn run(lab: &Lab) -> Outcome<String> {
    let primary = lab.primary();
    lab.shared.is_writing.store(false, Relaxed);
    // The fastest disk is the hardest case for the ratio.
    lab.shared.nodes.iter().for_each(|node| node.disk.lock().flush_ms = 0);
    for step in ["install", "initialize", "start"] {
        println!("PostgreSQL: {step}");
        lab.run(primary, &format!("sh -e /rig/pgbench {step}"))?;
    }
    let mut figures = Vec::new();
    let mut local_rate = 0.0;
    for clients in [1, 8] {
        let (mut local, mut replicated) = (Vec::new(), Vec::new());
        // Alternating, so that a change in the host's speed affects both.
        for _ in 0..ROUNDS {
            local.push(measure(lab, LOCAL, clients, SECONDS)?.0);
            replicated.push(measure(lab, REPLICATED, clients, SECONDS)?.0);
        }
        local_rate = median(local);
        figures.push(format!(
            "local_{clients}={local_rate:.0} ratio_{clients}={:.2}",
            median(replicated) / local_rate
        ));
    }

    lab.run(1 - primary, "drbdsetup-84 invalidate 0")?;
    let before = outstanding_mib(lab)?;
    let (rate, slowest) = measure(lab, REPLICATED, 8, RESYNC_SECONDS)?;
    let copied = before - outstanding_mib(lab)?;
    figures.push(format!(
        "resync_ratio_8={:.2} resync_slowest_ms={slowest:.0} resync_mib={copied}",
        rate / local_rate
    ));

    lab.run(primary, "sh -e /rig/pgbench stop")?;
    lab.shared.is_writing.store(true, Relaxed);
    audit(lab)?;
    Ok(figures.join(" "))
}

fn measure(lab: &Lab, port: u16, clients: u32, seconds: u64) -> Outcome<Measurement> {
    let output = lab.run(lab.primary(), &format!("sh -e /rig/pgbench measure {port} {clients} {seconds}"))?;
    println!("  port {port}, {clients} clients: {}", output.trim());
    let parse = |(rate, slowest): (&str, &str)| Some((rate.parse().ok()?, slowest.parse().ok()?));
    output.trim().split_once(' ').and_then(parse).ok_or(Failure::Inconclusive(output))
}

/// Fails unless a resynchronization is in progress.
fn outstanding_mib(lab: &Lab) -> Outcome<u64> {
    let script = "for _ in 1 2 3 4 5; do grep -q SyncSource /proc/drbd && break; sleep 1; done; \
        grep -q SyncSource /proc/drbd && sed -n 's/.* oos://p' /proc/drbd";
    let output = lab.run(lab.primary(), script)?;
    output.trim().parse().map(|kib: u64| kib >> 10).map_err(|_| Failure::Inconclusive(output))
}

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

//! Measures the pause of a backup on a small server: its disk reads 125 MB/s, and its cache holds a part of the data.
//!
//! Invariant: every file is written to during the backup. Only the pause is measured, so the upload is canceled.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};

use crate::{
    bench::{
        BenchSettings,
        results::{BenchMeasurement, BenchTarget, MeasurementUnit, ResultTable},
    },
    deployment::Deployment,
    machines::Machine,
    wait,
};

const SETUP: &str = include_str!("cold.sh");
const LIMIT: Duration = Duration::from_mins(10);
const CANCEL: &str = "skein volume cancel $(skein volume tasks | awk '/saving/ { print $1 }') || true
    while skein volume tasks | grep -q -e saving -e queued; do sleep 0.2; done";
const EVICT: &str =
    "sync -f /srv/disk; for file in /srv/disk/db/*; do dd if=$file iflag=nocache count=0; done";

/// # Errors
/// When the kernel lacks a file system, or a backup fails.
pub async fn measure(plan: &BenchSettings) -> Result<ResultTable> {
    let mut table = ResultTable::new("Pause with a cold cache and 125 MB/s", "reading the files once");
    for (kind, files) in [("xfs", 10), ("ext4", 1)] {
        let skein = Deployment::start(1, 1, &super::super::options()).await?;
        let (node, megabytes) = (skein.node("n1")?, plan.database_megabytes);
        node.import_busybox().await?;
        node.output_within(LIMIT, &format!("kind={kind} files={files} megabytes={megabytes}\n{SETUP}"))
            .await
            .and_then(|output| {
                anyhow::ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
                Ok(())
            })?;
        let [mut pause, mut reading] = [(); 2].map(|()| BenchMeasurement::new(MeasurementUnit::Milliseconds));
        for round in 0..plan.rounds.min(3) {
            if kind == "ext4" {
                reading.add_time(read_once(node).await?);
            }
            let logged = skein.agents[0].output().len();
            let start = if round == 0 {
                "skein backup enable --detach --schedule @yearly"
            } else {
                "skein volume backup shop_db &"
            };
            node.run(&format!("{EVICT}\nexec >/dev/null 2>&1; {start}")).await?;
            let paused = wait::until("the pause", LIMIT, async || {
                let log = skein.agents[0].output();
                let found = log[logged..].split_whitespace().find_map(|word| word.strip_prefix("paused_ms="));
                found.map(str::to_owned).ok_or_else(|| log[logged..].to_owned())
            });
            pause.add(paused.await?.parse().context("the pause")?);
            node.run(CANCEL).await?;
        }
        let (beside, target) = match kind {
            "xfs" => (None, BenchTarget::AtMost(1_000.0)),
            _ => (Some(reading), BenchTarget::AtMostTimesBeside(1.1)),
        };
        table.add(format!("{} MB on {kind}", files * megabytes), pause, beside, Some(target));
        skein.machines.passed();
    }
    Ok(table)
}

async fn read_once(node: &Machine) -> Result<Duration> {
    node.run(EVICT).await?;
    let began = Instant::now();
    node.run("echo $$ >$(cat slow-cgroup); cat /srv/disk/db/* >/dev/null").await.map(|_| began.elapsed())
}

//! Checks after the faults that the cluster recovers and that nothing was lost.
//!
//! Invariant: the report contains every violation.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result};

use super::{
    BUSY, LIMIT, STILL, STILL_REPLICAS,
    fault::running,
    writer::{SoakOperation, SoakWrite, SoakWriteOutcome},
};
use crate::{deployment::Deployment, wait};

/// The events and violations of a run.
#[derive(Debug)]
pub struct SoakReport {
    seed: u64,
    faults: BTreeMap<String, usize>,
    breaches: Vec<String>,
    acknowledged: usize,
    unknown: usize,
    slowest: Duration,
    healing_since: Option<Instant>,
    healed_in: Option<Duration>,
    warnings: usize,
}

impl SoakReport {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            seed,
            faults: BTreeMap::new(),
            breaches: Vec::new(),
            acknowledged: 0,
            unknown: 0,
            slowest: Duration::ZERO,
            healing_since: None,
            healed_in: None,
            warnings: 0,
        }
    }

    /// Returns whether every check succeeded.
    #[must_use]
    pub fn is_clean(&self) -> bool {
        self.breaches.is_empty() && self.healed_in.is_some()
    }

    pub(super) fn record_fault(&mut self, done: &str) {
        let kind = done.split(':').next().unwrap_or(done).to_owned();
        *self.faults.entry(kind).or_default() += 1;
    }

    pub(super) fn breaches(&mut self, found: impl IntoIterator<Item = String>) {
        for breach in found {
            println!("soak: BREACH {breach}");
            self.breaches.push(breach);
        }
    }

    pub(super) fn healing_from(&mut self, now: Instant) {
        self.healing_since = Some(now);
    }

    pub(super) fn written(&mut self, history: &[SoakWrite]) {
        let acknowledged = |write: &&SoakWrite| matches!(write.outcome, SoakWriteOutcome::Acknowledged(_));
        self.acknowledged = history.iter().filter(acknowledged).count();
        self.unknown = history.len() - self.acknowledged;
        self.slowest = history.iter().map(|write| write.took).max().unwrap_or_default();
    }

    /// Counts warnings in the logs. A panic or an ERROR is a violation.
    pub(super) async fn logs(&mut self, cluster: &Deployment) {
        let mut found = Vec::new();
        for process in cluster.masters.iter().chain(&cluster.agents) {
            if let Err(error) = process.stop().await {
                found.push(format!("{} does not end on SIGTERM: {error:#}", process.name()));
            }
            let (errors, warnings): (Vec<_>, Vec<_>) =
                process.complaints(&[]).into_iter().partition(|line| !line.contains(" WARN "));
            self.warnings += warnings.len();
            found.extend(errors);
        }
        self.breaches(found);
    }
}

impl fmt::Display for SoakReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "\nsoak, seed {}", self.seed)?;
        for (kind, count) in &self.faults {
            writeln!(f, "  kill -9 {kind:<28} {count:>6}")?;
        }
        writeln!(f, "  {:<36} {:>6}", "writes acknowledged", self.acknowledged)?;
        writeln!(f, "  {:<36} {:>6}", "writes with unknown outcome", self.unknown)?;
        writeln!(f, "  {:<36} {:>6.1?}", "slowest write, with its repeats", self.slowest)?;
        match self.healed_in {
            Some(time) => writeln!(f, "  {:<36} {time:>6.1?}", "healed after the last fault in")?,
            None => writeln!(f, "  it did not heal")?,
        }
        writeln!(f, "  {:<36} {:>6}", "warnings in the logs", self.warnings)?;
        writeln!(f, "  {:<36} {:>6}", "breaches", self.breaches.len())?;
        for breach in &self.breaches {
            writeln!(f, "    {breach}")?;
        }
        Ok(())
    }
}

/// Waits until the cluster has recovered, then compares its state with the acknowledged writes.
pub async fn heal(cluster: &Deployment, history: &[SoakWrite], report: &mut SoakReport) -> Result<()> {
    cluster.leader().await?;
    cluster.all_nodes_ready().await?;
    let busy = cluster.client.service(BUSY).await?;
    let replicas = busy.status.as_ref().map_or(0, |status| status.desired);
    report.breaches(check_scales(history, replicas));
    report.breaches(check_marks(cluster, history).await?);
    for (service, count) in [(STILL, STILL_REPLICAS), (BUSY, replicas)] {
        cluster.ready(service, usize::try_from(count)?, LIMIT).await.context("observed = desired")?;
    }
    wait::until("Docker holds exactly what the cluster says", LIMIT, async || {
        let wrong = compare(cluster).await.map_err(|error| format!("{error:#}"))?;
        wait::expect(wrong.is_empty(), || wrong.join("; "))
    })
    .await?;
    report.healed_in = report.healing_since.map(|since| since.elapsed());
    Ok(())
}

/// Checks that the number of replicas is the last acknowledged one, unless the outcome of a later write is unknown, and
/// that the revisions of acknowledgements increase.
fn check_scales(history: &[SoakWrite], replicas: u32) -> Vec<String> {
    let mut breaches = Vec::new();
    let mut last = 0;
    for write in history {
        if let SoakWriteOutcome::Acknowledged(revision) = write.outcome {
            if revision <= last {
                breaches.push(format!("{:?} was acknowledged at {revision} after {last}", write.change));
            }
            last = revision;
        }
    }
    let mut possible = BTreeSet::new();
    for write in history.iter().rev() {
        if let SoakOperation::Scale(number) = write.change {
            possible.insert(number);
            if matches!(write.outcome, SoakWriteOutcome::Acknowledged(_)) {
                break;
            }
        }
    }
    if !possible.is_empty() && !possible.contains(&replicas) {
        breaches.push(format!("{replicas} replicas; acknowledged last: {possible:?}"));
    }
    breaches
}

async fn check_marks(cluster: &Deployment, history: &[SoakWrite]) -> Result<Vec<String>> {
    let mut breaches = Vec::new();
    for write in history {
        let (SoakOperation::Mark(name), SoakWriteOutcome::Acknowledged(revision)) =
            (&write.change, &write.outcome)
        else {
            continue;
        };
        match cluster.client.service(name).await {
            Ok(service) if service.created_revision == *revision => {}
            Ok(service) => breaches
                .push(format!("{name}: made at {}, acknowledged at {revision}", service.created_revision)),
            Err(status) => {
                breaches.push(format!("{name} was acknowledged at {revision} and is lost: {status}"));
            }
        }
    }
    Ok(breaches)
}

/// Checks that exactly the desired instances have running containers, and that every container belongs to an instance.
async fn compare(cluster: &Deployment) -> Result<Vec<String>> {
    let mut wrong = Vec::new();
    let instances = cluster.client.instances("").await?;
    let known: BTreeSet<_> = instances.iter().map(|instance| instance.id.as_str()).collect();
    for container in cluster.all_containers().await? {
        if !known.contains(container.label("io.skein.instance")) {
            wrong.push(format!("{} belongs to nobody", container.name));
        }
    }
    for service in [STILL, BUSY] {
        let wanted: BTreeSet<_> = cluster
            .client
            .instances(service)
            .await?
            .into_iter()
            .filter(crate::watch::is_ready)
            .filter_map(|instance| Some(instance.observed?.container_id))
            .collect();
        let there: BTreeSet<_> =
            running(cluster, service).await?.into_iter().map(|container| container.id).collect();
        if wanted != there {
            wrong.push(format!(
                "{service}: {} wanted, {} run, {} in both",
                wanted.len(),
                there.len(),
                wanted.intersection(&there).count()
            ));
        }
    }
    Ok(wrong)
}

/// Deletes the services, and checks that nothing is left.
pub async fn remove(cluster: &Deployment, report: &mut SoakReport) -> Result<()> {
    for service in [STILL, BUSY] {
        cluster.client.delete(service).await?;
    }
    let emptied = wait::until("nothing is left", LIMIT, async || {
        let left = cluster.all_containers().await.map_err(|error| error.to_string())?;
        wait::expect(left.is_empty(), || {
            format!("{:?}", left.iter().map(|container| &container.name).collect::<Vec<_>>())
        })
    })
    .await;
    report.breaches(emptied.err().map(|error| format!("{error:#}")));
    Ok(())
}

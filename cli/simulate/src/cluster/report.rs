//! Scores a replay, and formats the results.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use skein_common::{NodeId, Resources, Timestamp};

use super::{COLUMNS, STEPS_PER_DAY, masters::ReplayedCluster};
use crate::chart;

/// What happened in a replay.
#[derive(Debug, Default)]
pub struct ClusterReport {
    names: Vec<String>,
    capacity: Resources,
    steps: Vec<StepResult>,
    nodes: BTreeMap<(usize, u32), NodeId>,
    placements: Vec<[String; 4]>,
    /// The changes of each service's size.
    sizes: Vec<Vec<(Timestamp, Resources)>>,
}

/// Amounts of CPU and memory are in machines.
#[derive(Debug)]
struct StepResult {
    at: Timestamp,
    machines: f64,
    instances: f64,
    moves: f64,
    cpu: f64,
    memory: f64,
    cpu_short: f64,
    nodes_short_of_memory: f64,
}

impl ClusterReport {
    pub(super) fn new(names: Vec<String>, capacity: Resources) -> Self {
        Self { sizes: vec![Vec::new(); names.len()], names, capacity, ..Self::default() }
    }

    pub(super) fn record(&mut self, at: Timestamp, cluster: &ReplayedCluster, usage: &[Option<Resources>]) {
        let before = std::mem::replace(&mut self.nodes, cluster.placements());
        let (mut loads, mut moves) = (BTreeMap::<NodeId, (f64, f64)>::new(), 0.0);
        for (&(service, slot), node) in &self.nodes {
            let (used, load) = (usage[service].unwrap_or_default(), loads.entry(*node).or_default());
            load.0 += used.cpu_millis as f64 / self.capacity.cpu_millis as f64;
            load.1 += used.memory_bytes as f64 / self.capacity.memory_bytes as f64;
            let previous = before.get(&(service, slot));
            if previous != Some(node) {
                moves += f64::from(previous.is_some());
                self.placements.push([
                    seconds(at),
                    self.names[service].clone(),
                    slot.to_string(),
                    format!("node-{}", node.get()),
                ]);
            }
        }
        for (known, size) in self.sizes.iter_mut().zip(cluster.sizes()) {
            let last = known.last().map(|(_, last)| *last);
            known.extend(size.filter(|_| size != last).map(|size| (at, size)));
        }
        self.steps.push(StepResult {
            at,
            machines: cluster.machines.0.len() as f64,
            instances: self.nodes.len() as f64,
            moves,
            cpu: loads.values().map(|load| load.0).sum(),
            memory: loads.values().map(|load| load.1).sum(),
            cpu_short: loads.values().map(|load| (load.0 - 1.0).max(0.0)).sum(),
            nodes_short_of_memory: loads.values().map(|load| f64::from(load.1 > 1.0)).sum(),
        });
    }

    /// The key, label, number of decimals and value of each result.
    fn results(&self) -> [(&'static str, &'static str, usize, f64); 8] {
        let scored = &self.steps[if self.steps.len() >= 2 * STEPS_PER_DAY { STEPS_PER_DAY } else { 0 }..];
        let sum = |value: fn(&StepResult) -> f64| scored.iter().map(value).sum::<f64>();
        let ratio = |part: f64, whole: f64| if whole > 0.0 { part / whole } else { 0.0 };
        let hour = STEPS_PER_DAY as f64 / 24.0;
        let (paid, minimum) =
            (sum(|step| step.machines), sum(|step| step.cpu.max(step.memory).ceil().max(1.0)));
        let (moves, weeks) = (sum(|step| step.moves), sum(|step| step.instances) / (168.0 * hour));
        let short = 100.0 * ratio(sum(|step| step.cpu_short), sum(|step| step.cpu));
        [
            ("scored_hours", "Hours scored", 1, scored.len() as f64 / hour),
            ("machine_hours", "Machine hours", 1, paid / hour),
            ("minimum_machine_hours", "Minimum machine hours", 1, minimum / hour),
            ("machine_hours_over_minimum", "Machine hours ÷ minimum", 3, ratio(paid, minimum)),
            ("cpu_short_percent", "CPU short (% of demand)", 3, short),
            ("memory_shortages", "Memory shortages (5 min each)", 0, sum(|step| step.nodes_short_of_memory)),
            ("moves", "Moves", 0, moves),
            ("moves_per_instance_week", "Moves per instance and week", 1, ratio(moves, weeks)),
        ]
    }

    pub fn json(&self) -> Value {
        self.results().into_iter().map(|(key, .., value)| (key, json!(value))).collect()
    }

    pub fn table(&self) -> String {
        self.results().map(|(_, label, decimals, value)| format!("{label:<32}{value:.decimals$}\n")).concat()
    }

    pub fn svg(&self) -> String {
        let line = |value: fn(&StepResult) -> f64| Vec::from_iter(self.steps.iter().map(value).map(Some));
        let (cpu, machines, memory) =
            (line(|step| step.cpu), line(|step| step.machines), line(|step| step.memory));
        let range =
            [self.steps.first(), self.steps.last()].map(|step| step.map(|step| step.at).unwrap_or_default());
        chart::draw(
            [("CPU", &cpu), ("machines", &machines), ("memory", &memory)],
            range,
            "usage is in machines",
        )
    }

    pub fn placements_csv(&self) -> String {
        csv_text(["timestamp", "service", "slot", "node"], self.placements.iter().cloned())
    }

    /// The name and the file of each service.
    pub fn sizes_csv(&self) -> impl Iterator<Item = (&String, String)> {
        let row = |(at, size): &(Timestamp, Resources)| {
            [seconds(*at), (size.cpu_millis as f64 / 1_000.0).to_string(), size.memory_bytes.to_string()]
        };
        self.names.iter().zip(self.sizes.iter().map(move |sizes| csv_text(COLUMNS, sizes.iter().map(row))))
    }
}

fn seconds(at: Timestamp) -> String {
    (at.unix_ms() / 1_000).to_string()
}

fn csv_text<const N: usize>(header: [&str; N], rows: impl Iterator<Item = [String; N]>) -> String {
    let mut writer = csv::Writer::from_writer(Vec::new());
    // Writing rows of equal length to memory cannot fail.
    let _ =
        std::iter::once(header.map(str::to_owned)).chain(rows).try_for_each(|row| writer.write_record(row));
    String::from_utf8_lossy(&writer.into_inner().unwrap_or_default()).into_owned()
}

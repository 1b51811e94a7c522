//! The file to which each run appends a line, so that the gate can be spread over several days and machines.

use std::fs::{self, File};
use std::io::{self, Write};

const PATH: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/results.tsv");

pub struct Run {
    pub kind: String,
    pub kernel: String,
    pub seed: u64,
    pub verdict: String,
    /// Words of the form `name=value`.
    pub figures: String,
}

impl Run {
    pub fn figure(&self, name: &str) -> u64 {
        self.figures
            .split(' ')
            .find_map(|word| word.strip_prefix(name)?.strip_prefix('=')?.parse().ok())
            .unwrap_or(0)
    }

    pub fn append(&self, commit: &str) -> io::Result<()> {
        let Self { kind, kernel, seed, verdict, figures } = self;
        let line = format!(
            "{kind}\t{kernel}\t{seed}\t{commit}\t{}\t{figures}\n",
            verdict.replace(['\n', '\t'], " ")
        );
        print!("{line}");
        File::options().create(true).append(true).open(PATH)?.write_all(line.as_bytes())
    }
}

pub fn read() -> Vec<Run> {
    let parse = |line: &str| {
        let [kind, kernel, seed, _, verdict, figures] = line.split('\t').collect::<Vec<_>>()[..] else {
            return None;
        };
        let [kind, kernel, verdict, figures] = [kind, kernel, verdict, figures].map(str::to_owned);
        Some(Run { kind, kernel, seed: seed.parse().ok()?, verdict, figures })
    };
    fs::read_to_string(PATH).unwrap_or_default().lines().filter_map(parse).collect()
}

/// Returns the latest run of each seed, so that a seed counts once, and a fixed failure no longer does.
pub fn latest<'a>(runs: &'a [Run], kind: &str) -> Vec<&'a Run> {
    let conclusive = runs.iter().filter(|run| run.kind == kind && !run.verdict.starts_with("inconclusive"));
    conclusive
        .map(|run| (run.seed, run))
        .collect::<std::collections::BTreeMap<_, _>>()
        .into_values()
        .collect()
}

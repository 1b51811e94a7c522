//! The gate: the runs that one version of the engine must pass, without a single failure.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::Path;
use std::process::{Child, Command};
use std::{env, io};

use crate::clock::pause;
use crate::results::{self, ENGINE, PASSED, Run};
use crate::{FAULTS_PER_SEED, PRESSURE_PER_SEED, kernel};

/// A kind of run, and a seed.
type Job = (&'static str, u64);

/// Each kind of run, the figure that counts, how much of it each kernel needs, and the least that one run adds.
const NEEDS: [(&str, &str, u64, u64); 2] = [
    ("faults", "faults", 250, FAULTS_PER_SEED as u64),
    ("pressure", "guest_seconds", 1800, PRESSURE_PER_SEED.as_secs()),
];

/// Runs up to `width` seeds at once, until the gate is complete or one of them does not pass.
pub fn complete(target: &Path, width: u64) -> io::Result<bool> {
    let logs = target.join("replication");
    fs::create_dir_all(&logs)?;
    let log = |(kind, seed): Job| logs.join(format!("{kind}-{seed}.log"));
    let (mut running, mut is_stopping) = (BTreeMap::<Job, Child>::new(), false);
    loop {
        running.retain(|job, child| {
            let Ok(Some(status)) = child.try_wait() else { return true };
            is_stopping |= !status.success();
            println!("{} {}", if status.success() { "passed:" } else { "NOT PASSED:" }, log(*job).display());
            false
        });
        let runs = results::read();
        let failure = first_failure(&runs);
        let next = next_job(&runs, &Vec::from_iter(running.keys().copied()));
        match next.filter(|_| !is_stopping && failure.is_none()) {
            Some(job) if (running.len() as u64) < width => {
                let (mut rig, output) = (Command::new(env::current_exe()?), File::create(log(job))?);
                rig.args([job.0, &job.1.to_string()]).stderr(output.try_clone()?).stdout(output);
                println!("started: {} {}", job.0, job.1);
                running.insert(job, rig.spawn()?);
            }
            None if running.is_empty() => {
                match (failure, next) {
                    (Some(run), _) => println!("engine {ENGINE}, {} {}: {}", run.kind, run.seed, run.verdict),
                    (None, Some(_)) => println!("a run was inconclusive; repeat the command to continue"),
                    (None, None) => println!("engine {ENGINE} has passed the gate"),
                }
                return Ok(failure.is_none() && next.is_none());
            }
            _ => pause(1000),
        }
    }
}

/// A seed does not fix the timing, so a later pass of the same seed does not excuse a failure.
fn first_failure(runs: &[Run]) -> Option<&Run> {
    let mut counted = runs.iter().filter(|run| NEEDS.iter().any(|need| need.0 == run.kind));
    counted.find(|run| run.verdict != PASSED && !run.verdict.starts_with("inconclusive"))
}

fn next_job(runs: &[Run], running: &[Job]) -> Option<Job> {
    NEEDS.into_iter().find_map(|(kind, figure, needed, least)| {
        let passed = runs.iter().filter(|run| run.kind == kind && run.verdict == PASSED);
        let started = running.iter().filter(|job| job.0 == kind).map(|job| (job.1, least));
        let amounts: BTreeMap<u64, u64> =
            started.chain(passed.map(|run| (run.seed, run.figure(figure)))).collect();
        let lacks = |seed: &u64| {
            amounts
                .iter()
                .filter(|(other, _)| kernel(**other) == kernel(*seed))
                .map(|(_, sum)| sum)
                .sum::<u64>()
                < needed
        };
        let unused = |first| (first..).step_by(2).find(|seed| !amounts.contains_key(seed));
        [0, 1].into_iter().filter(lacks).filter_map(unused).min().map(|seed| (kind, seed))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn runs(lines: &[&str]) -> Vec<Run> {
        lines.iter().map(|line| Run::parse(&line.replace(' ', "\t")).unwrap()).collect()
    }

    #[test]
    fn repeating_a_seed_neither_hides_its_failure_nor_counts_twice() {
        let failed = runs(&["faults 6.1 0 e FAILED: -", "faults 6.1 0 e passed faults=250"]);
        assert!(first_failure(&failed).is_some());
        let twice = runs(&["faults 6.1 0 e passed faults=200", "faults 6.1 0 e passed faults=200"]);
        assert_eq!(next_job(&twice, &[("faults", 1)]), Some(("faults", 2)));
    }

    #[test]
    fn each_kernel_needs_its_faults_and_its_pressure() {
        let mut lines = vec![];
        for (next, line) in [
            (("faults", 0), "faults 6.1 0 e passed faults=500"),
            (("faults", 1), "faults 6.12 1 e inconclusive: -"),
            (("faults", 1), "faults 6.12 1 e passed faults=250"),
            (("pressure", 0), "pressure 6.1 0 e passed guest_seconds=1800"),
            (("pressure", 1), "pressure 6.12 1 e passed guest_seconds=1800"),
        ] {
            assert_eq!(next_job(&runs(&lines), &[]), Some(next));
            lines.push(line);
        }
        assert!(next_job(&runs(&lines), &[]).is_none() && first_failure(&runs(&lines)).is_none());
    }
}

//! The command line's compatibility contract: scripts that were written against the last release keep working.
//!
//! Each `contract/NAME.recording` is one test, which replays its steps on new machines. A result may differ from the
//! release's only as `NAME.changes` lists. See `docs/design/cli-contract.md`.
//!
//! Invariant: a recording is written only after its existing steps have passed, so recording cannot hide a break.

pub mod comparison;
pub mod recording;

use std::{
    collections::{BTreeMap, BTreeSet},
    env, fs,
    path::{Path, PathBuf},
    process::Command,
    time::Instant,
};

use anyhow::{Context as _, Result, ensure};
use futures_util::future::try_join_all;
use skein_tests::{
    machines::{Machine, MachineSet},
    process,
};

use self::{
    comparison::ReleasedApi,
    recording::{Differences, Outcome, Recording, Step},
};

const FILES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/e2e/contract");
const RELEASED_API: &str = include_str!("../../../proto/tests/released.txt");
const GUIDE: &str = "see docs/design/cli-contract.md";

pub fn recordings() -> Vec<PathBuf> {
    let files = fs::read_dir(FILES).expect(FILES).map(|entry| entry.expect(FILES).path());
    let found = Vec::from_iter(files.filter(|path| path.extension().is_some_and(|end| end == "recording")));
    assert!(!found.is_empty(), "no recordings in {FILES}");
    found
}

pub async fn run(path: &Path) -> Result<()> {
    let mut recording = Recording::parse(&fs::read_to_string(path)?)?;
    let changes = path.with_extension("changes");
    let listed = if changes.exists() { fs::read_to_string(&changes)? } else { String::new() };
    let listed = recording::parse_changes(&listed).with_context(|| changes.display().to_string())?;
    let Ok(release) = env::var("SKEIN_RECORD_RELEASE") else {
        ensure!(recording.is_intact(), "{} was edited after it was recorded; {GUIDE}", path.display());
        let upgrade = path.with_extension("upgrade");
        let actions = if upgrade.exists() { fs::read_to_string(upgrade)? } else { String::new() };
        return replay(&mut recording.steps, &listed, &actions).await;
    };
    require_binaries_of(&release)?;
    // The listed changes came after the recorded release, and become part of the next one's recording.
    let is_next_release = release != recording.release;
    replay(&mut recording.steps, &if is_next_release { listed } else { Differences::new() }, "").await?;
    fs::write(path, Recording { release, ..recording }.render())?;
    if is_next_release && changes.exists() {
        fs::remove_file(changes)?;
    }
    Ok(())
}

/// A development build can have the version of a release, but no build puts it in a directory with this name.
fn require_binaries_of(release: &str) -> Result<()> {
    for program in ["skein", "skein-master", "skein-agent", "skein-volumes"] {
        let path = process::binary(program)?;
        let version = String::from_utf8(Command::new(&path).arg("--version").output()?.stdout)?;
        ensure!(
            path.ends_with(format!("release-{release}/{program}"))
                && version.starts_with(&format!("{program} {release}.")),
            "cannot record {}: set SKEIN_TEST_BINARIES to a directory release-{release} with that release; {GUIDE}",
            path.display()
        );
    }
    Ok(())
}

/// Runs the steps and replaces their outcomes. Fails unless exactly the listed differences occur. `actions` are the
/// changelog's commands for an old default, and run once the first step has created the cluster.
async fn replay(steps: &mut [Step], listed: &Differences, mut actions: &str) -> Result<()> {
    let set = MachineSet::new()?;
    set.provide("contract", Path::new(FILES))?;
    let numbers: BTreeSet<_> = steps.iter().map(|step| step.machine).collect();
    let machines = try_join_all(numbers.iter().map(|number| boot(&set, *number))).await?;
    let machines: BTreeMap<_, _> = numbers.into_iter().zip(machines).collect();
    let (api, mut found) = (ReleasedApi::parse(RELEASED_API), Differences::new());
    for step in steps {
        let outcome = execute(&machines[&step.machine], step).await?;
        for difference in step.outcome.iter().flat_map(|recorded| api.differences(recorded, &outcome)) {
            // A later step may hang as a consequence, and prevent the summary.
            println!("differs: {difference}");
            found.entry(step.title()).or_default().push(difference);
        }
        step.outcome = Some(outcome);
        if !actions.is_empty() {
            machines[&step.machine].run(std::mem::take(&mut actions)).await?;
        }
    }
    let violations = comparison::violations(&found, listed);
    ensure!(violations.is_empty(), "the contract is broken; {GUIDE}\n\n{}", violations.join("\n\n"));
    set.passed();
    Ok(())
}

async fn boot(set: &MachineSet, number: u8) -> Result<Machine> {
    let machine = set.add(&format!("n{number}"), number).await?;
    machine.import_busybox().await?;
    Ok(machine)
}

async fn execute(machine: &Machine, step: &Step) -> Result<Outcome> {
    println!("{}", step.title());
    // For `interface.py`, which probes the recorded flags that have left the help.
    machine.write("/run/recorded", step.outcome.as_ref().map_or("", |recorded| &recorded.output))?;
    let start = Instant::now();
    let output = machine.output(&format!(". /opt/contract/functions.sh\n{}", step.command)).await?;
    println!("{}{} after {:.1?}", String::from_utf8_lossy(&output.stderr), output.status, start.elapsed());
    Ok(Outcome::new(output.status.code().context("the step was killed")?, &String::from_utf8(output.stdout)?))
}

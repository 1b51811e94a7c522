//! Runs two cases of `make chaos`, so that each change is tested with them.
//!
//! Deliberately not here: the other cases and more seeds, which take minutes.

use std::{fs, os::unix::fs::MetadataExt as _, process::Command};

use anyhow::{Context as _, Result, ensure};
use skein_tests::process::binary;

#[test]
fn masters_lose_no_write_when_the_leader_dies_or_is_cut_off() -> Result<()> {
    if fs::metadata("/proc/self")?.uid() != 0 {
        println!("not root: the masters cannot have a network of their own");
        return Ok(());
    }
    let mut chaos = Command::new(binary("harness")?);
    let run = chaos
        .args(["chaos", "kill-leader", "isolate-leader", "--seeds", "1"])
        .output()
        .context("start chaos")?;
    let said = [run.stdout, run.stderr].map(|bytes| String::from_utf8_lossy(&bytes).into_owned()).concat();
    println!("{said}");
    ensure!(run.status.success(), "{}", said.trim_end());
    Ok(())
}

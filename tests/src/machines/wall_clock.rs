//! Gives masters and agents a wall clock of their own, which can be set while they run (libfaketime).
//!
//! Invariant: their monotonic clock stays correct, as on a machine whose clock is set.

use std::{fs, path::PathBuf};

use anyhow::{Context as _, Result};

use super::{MachineSet, SHARED, SystemdUnit};
use crate::tools;

const LIBRARY: &str = "libfaketimeMT.so.1";

#[derive(Debug)]
pub struct WallClock {
    /// The shared directory of the machines, with the library and the file that has the clock's offset.
    directory: PathBuf,
    file: String,
}

impl WallClock {
    /// Creates a clock that is correct.
    pub fn new(machines: &MachineSet, name: &str) -> Result<Self> {
        let this = Self { directory: machines.shared(), file: format!("{name}.clock") };
        // Running processes may already have mapped it.
        if !this.directory.join(LIBRARY).exists() {
            fs::copy(
                tools::library(&format!("faketime/{LIBRARY}"), "faketime")?,
                this.directory.join(LIBRARY),
            )?;
        }
        this.set(0)?;
        Ok(this)
    }

    /// Sets the clock to this many days ahead of the correct time.
    pub fn set(&self, days_ahead: i32) -> Result<()> {
        // Processes may read the file at any time.
        let new = self.directory.join(format!("{}.new", self.file));
        fs::write(&new, format!("{days_ahead:+}d"))?;
        fs::rename(new, self.directory.join(&self.file)).context("replace the time")
    }

    /// Uses this clock for all later starts of a unit.
    pub fn give_to(&self, unit: &SystemdUnit) -> Result<()> {
        self.variables().iter().try_for_each(|(name, value)| unit.set_variable(name, value))
    }

    /// Returns the assignments that make a shell command on a machine use this clock.
    #[must_use]
    pub fn environment(&self) -> String {
        self.variables().map(|(name, value)| format!("{name}={value}")).join(" ")
    }

    fn variables(&self) -> [(&str, String); 4] {
        [
            ("LD_PRELOAD", format!("{SHARED}/{LIBRARY}")),
            ("FAKETIME_TIMESTAMP_FILE", format!("{SHARED}/{}", self.file)),
            ("FAKETIME_NO_CACHE", "1".to_owned()),
            ("FAKETIME_DONT_FAKE_MONOTONIC", "1".to_owned()),
        ]
    }
}

//! Runs the cases of `make chaos` as tests.

use anyhow::{Result, ensure};
use skein_tests::chaos::{self, ChaosCase};

/// The cases that `make test-system` runs with the first seed.
pub const FAST: [ChaosCase; 3] = [ChaosCase::KillLeader, ChaosCase::IsolateLeader, ChaosCase::PowerOffAll];
/// The seeds with which `make test-all` runs every case.
pub const SEEDS: [u64; 2] = [1, 2];

pub async fn masters_lose_no_write(case: ChaosCase, seed: u64) -> Result<()> {
    let report = chaos::run(case, seed, 1).await?;
    println!("{report:?}");
    ensure!(report.violations.is_empty(), "{:#?}", report.violations);
    Ok(())
}

//! Measures in virtual time how soon a bad release is rejected, and how often a good one is.
//!
//! ```text
//! cargo bench -p skein-master-planner --features testing --bench traffic
//! ```

#![allow(clippy::print_stdout)] // it measures

use skein_master_planner::traffic::model::{ModelDice, ModeledRelease};

const BAD_RELEASES: usize = 1_000;
const GOOD_RELEASES: usize = 20_000;

fn main() {
    let dice = &mut ModelDice(1);
    let rejected = (0..GOOD_RELEASES).filter_map(|_| ModeledRelease::good(dice).rejected_after(dice)).count();
    println!("good releases: {rejected} of {GOOD_RELEASES} rejected (target: 1 of 1000)");
    for (name, release, target) in [
        ("always fails, 20 requests/s", ModeledRelease::broken(), 5),
        ("5% errors, 100 requests/s", ModeledRelease::flaky(), 30),
    ] {
        let mut times: Vec<_> = (0..BAD_RELEASES).filter_map(|_| release.rejected_after(dice)).collect();
        times.sort_unstable();
        let (count, median, slowest) = (times.len(), times[times.len() / 2], times[times.len() - 1]);
        println!(
            "{name}: {count} of {BAD_RELEASES} rejected, after {median:?}, at most {slowest:?} (target: {target} s)"
        );
    }
}

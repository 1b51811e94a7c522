//! Metrics of the agent's own process, as every Prometheus client reports them.

use std::fs;

use rustix::process::{Resource, getrlimit};
use skein_common::{
    Timestamp,
    metric::process::{PAGE_BYTES, parse},
};

use super::page::ScrapePage;

/// Sampled during the scrape, because reading these `/proc` files does not block.
pub fn write(page: &mut ScrapePage, started_at: Timestamp) {
    let usage = fs::read_to_string("/proc/self/stat").ok().as_deref().and_then(parse);
    page.single("process_cpu_seconds_total", usage.map(|usage| usage.cpu_seconds));
    page.single("process_resident_memory_bytes", usage.map(|usage| usage.resident_pages * PAGE_BYTES));
    page.single("process_start_time_seconds", Some(started_at.since(Timestamp::default()).as_secs_f64()));
    page.single("process_open_fds", fs::read_dir("/proc/self/fd").ok().map(Iterator::count));
    page.single("process_max_fds", getrlimit(Resource::Nofile).current);
}

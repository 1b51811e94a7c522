//! Reads the memory and CPU usage of a process from the kernel.

use std::{fs, time::Duration};

use anyhow::{Context as _, Result};
use tokio::time::{self, Instant};

/// The value of `sysconf(_SC_CLK_TCK)` on every Linux.
const TICKS_PER_SECOND: f64 = 100.0;

/// Returns the proportional set size in megabytes, in which shared pages are divided among their processes.
///
/// # Errors
/// When there is no such process, or reading it is not permitted.
pub fn memory(pid: u32) -> Result<f64> {
    part(pid, "Pss:")
}

/// Returns the private memory of a process in megabytes. The pages of the program and its libraries do not count,
/// because the kernel keeps them cached as long as memory is available.
///
/// # Errors
/// As [`memory`].
pub fn private_memory(pid: u32) -> Result<f64> {
    part(pid, "Pss_Anon:")
}

fn part(pid: u32, key: &'static str) -> Result<f64> {
    let text = fs::read_to_string(format!("/proc/{pid}/smaps_rollup")).context("smaps_rollup")?;
    let line = text.lines().find_map(|line| line.strip_prefix(key)).context(key)?;
    let kib: f64 = line.trim().trim_end_matches("kB").trim().parse().context(key)?;
    Ok(kib * 1024.0 / 1e6)
}

/// Returns the CPU usage over this time, in percent of one core.
///
/// # Errors
/// When there is no such process.
pub async fn cpu(pid: u32, over: Duration) -> Result<f64> {
    let (begin, before) = (Instant::now(), cpu_time_used(pid)?);
    time::sleep(over).await; // polls: nothing, this is the measurement interval
    Ok((cpu_time_used(pid)? - before) / begin.elapsed().as_secs_f64() * 100.0)
}

/// Returns the CPU time that the process has used so far, in seconds of one core.
///
/// # Errors
/// When there is no such process.
pub fn cpu_time_used(pid: u32) -> Result<f64> {
    sum_cpu_times(pid, 2)
}

/// Like [`cpu_time_used`], including the children that have exited.
pub fn cpu_time_with_children(pid: u32) -> Result<f64> {
    sum_cpu_times(pid, 4)
}

fn sum_cpu_times(pid: u32, fields: usize) -> Result<f64> {
    let text = fs::read_to_string(format!("/proc/{pid}/stat")).context("stat")?;
    // The name in parentheses may contain any character. From the 12th field after it: utime, stime, cutime, cstime.
    let (_, rest) = text.rsplit_once(')').context("stat")?;
    let ticks = rest.split_whitespace().skip(11).take(fields).map(str::parse::<f64>);
    Ok(ticks.sum::<Result<f64, _>>()? / TICKS_PER_SECOND)
}

/// Returns the CPU time that the whole host has used so far, including the kernel's work on packets.
///
/// # Errors
/// When `/proc/stat` has an unknown format.
pub fn host_cpu_time_used() -> Result<f64> {
    let text = fs::read_to_string("/proc/stat").context("stat")?;
    let ticks: Vec<f64> =
        text.split_whitespace().skip(1).take(7).map(str::parse).collect::<Result<_, _>>()?;
    let [user, nice, system, _idle, _io_wait, interrupts, soft_interrupts] =
        *ticks.first_chunk().context("stat")?;
    Ok((user + nice + system + interrupts + soft_interrupts) / TICKS_PER_SECOND)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn reads_memory_and_cpu_of_the_current_process() {
        let own = std::process::id();
        assert!(memory(own).expect("its memory") > private_memory(own).expect("its own memory"));
        assert!(cpu(own, Duration::ZERO).await.is_ok());
    }
}

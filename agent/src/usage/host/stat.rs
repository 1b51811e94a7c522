//! Parses `/proc/stat`: CPU times by mode and process counts, which sysinfo does not expose.

use skein_common::metric::process::TICKS_PER_SECOND;

/// The CPU modes, in the kernel's order. Guest time is included in `user` and `nice`.
pub const MODES: [&str; 8] = ["user", "nice", "system", "idle", "iowait", "irq", "softirq", "steal"];

/// Ticks by mode.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct CpuTime([u64; MODES.len()]);

/// Counters since boot.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ProcStatCounters {
    /// Per CPU, with its number.
    pub processors: Vec<(u32, CpuTime)>,
    pub context_switches: Option<u64>,
    pub forks: Option<u64>,
    /// In seconds since 1970.
    pub boot_time: Option<u64>,
    pub running: Option<u64>,
    pub blocked: Option<u64>,
}

impl CpuTime {
    fn parse<'a>(mut ticks: impl Iterator<Item = &'a str>) -> Self {
        Self([(); MODES.len()].map(|()| ticks.next().and_then(|word| word.parse().ok()).unwrap_or(0)))
    }

    /// Seconds by mode.
    pub fn seconds(&self) -> impl Iterator<Item = (&'static str, f64)> {
        MODES.into_iter().zip(self.0.map(|ticks| ticks as f64 / TICKS_PER_SECOND))
    }
}

/// Input in an unexpected format yields a machine without CPUs.
pub fn parse(text: &str) -> ProcStatCounters {
    let mut stat = ProcStatCounters::default();
    for line in text.lines() {
        let mut words = line.split_ascii_whitespace();
        let Some(name) = words.next() else { continue };
        let mut number = || words.next().and_then(|word| word.parse().ok());
        match name {
            "ctxt" => stat.context_switches = number(),
            "btime" => stat.boot_time = number(),
            "processes" => stat.forks = number(),
            "procs_running" => stat.running = number(),
            "procs_blocked" => stat.blocked = number(),
            _ => {
                if let Some(Ok(number)) = name.strip_prefix("cpu").map(str::parse) {
                    stat.processors.push((number, CpuTime::parse(words)));
                }
            }
        }
    }
    stat
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "cpu  200 0 100 600 100 0 0 0 0 0
cpu0 150 0 50 300 0 0 0 0 0 0
cpu1 50 0 50 300 100 0 0 0 0 0
intr 123 0 9
ctxt 77
btime 1797000000
processes 42
procs_running 2
procs_blocked 0
softirq 9 1
";

    #[test]
    fn processors_and_processes_are_read() {
        let stat = parse(TEXT);
        assert_eq!(stat.processors.iter().map(|(number, _)| *number).collect::<Vec<_>>(), [0, 1]);
        assert_eq!(
            (stat.context_switches, stat.boot_time, stat.forks, stat.running, stat.blocked),
            (Some(77), Some(1_797_000_000), Some(42), Some(2), Some(0))
        );
        assert_eq!(stat.processors[0].1.seconds().take(4).map(|(_, value)| value).sum::<f64>(), 5.0);
        assert_eq!(parse("nonsense"), ProcStatCounters::default());
    }
}

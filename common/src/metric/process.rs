//! Parses the resource usage of a process from `/proc/self/stat`.
//!
//! Invariant: input in an unexpected format yields `None`, never an error.

/// The unit of process times in Linux.
pub const TICKS_PER_SECOND: f64 = 100.0;
/// The page size on every machine that Skein is built for.
pub const PAGE_BYTES: u64 = 4096;
/// Positions of `utime`, `stime` and `rss` after the command's name. The name can contain any character, so fields are
/// counted from its end.
const USER_TIME: usize = 11;
const SYSTEM_TIME: usize = 12;
const RESIDENT: usize = 21;

/// Resource usage since the process started.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub struct ProcessUsage {
    pub cpu_seconds: f64,
    pub resident_pages: u64,
}

/// Parses the line of `stat`.
#[must_use]
pub fn parse(stat: &str) -> Option<ProcessUsage> {
    let (_, after_name) = stat.rsplit_once(')')?;
    let fields: Vec<&str> = after_name.split_whitespace().collect();
    let number = |at: usize| fields.get(at)?.parse::<u32>().ok();
    let ticks = f64::from(number(USER_TIME)?) + f64::from(number(SYSTEM_TIME)?);
    Some(ProcessUsage {
        cpu_seconds: ticks / TICKS_PER_SECOND,
        resident_pages: fields.get(RESIDENT)?.parse().ok()?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_proc_self_stat() {
        let line =
            "42 (a) b) S 1 42 42 0 -1 4194560 1 0 0 0 150 50 0 0 20 0 3 0 77 1000 256 18446744073709551615 1";
        assert_eq!(parse(line), Some(ProcessUsage { cpu_seconds: 2.0, resident_pages: 256 }));
        assert_eq!(parse("42 (a S 1"), None);
        assert_eq!(parse(""), None);
    }
}

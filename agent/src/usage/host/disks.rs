//! Parses `/proc/diskstats`, the activity of block devices. sysinfo has only byte counts, and only for mounted devices.
//!
//! Invariant: partitions, loop devices and RAM disks are skipped, because their activity would be counted twice or does
//! not belong to any disk.

use std::time::Duration;

/// The kernel counts in 512-byte sectors, regardless of the device's sector size.
const SECTOR_BYTES: u64 = 512;
/// Name prefixes of devices that are backed by memory or by a file on another device.
const NOT_DEVICES: [&str; 4] = ["loop", "ram", "zram", "fd"];

/// The counters of one device since boot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct DiskCounters {
    pub reads: u64,
    pub read_bytes: u64,
    pub read_time: Duration,
    pub writes: u64,
    pub written_bytes: u64,
    pub write_time: Duration,
    /// The time during which at least one request was in flight.
    pub busy: Duration,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Disk {
    pub name: String,
    /// Whether this is a hardware device. Other devices are built on devices that are already counted.
    pub is_physical: bool,
    pub counters: DiskCounters,
}

/// Returns whole devices only. `exists` reports whether a path exists under `/sys/block`.
pub fn parse(text: &str, exists: impl Fn(&str) -> bool) -> Vec<Disk> {
    let devices = text.lines().filter_map(|line| {
        let mut words = line.split_ascii_whitespace().skip(2);
        let name = words.next()?;
        let is_device = !NOT_DEVICES.iter().any(|prefix| name.starts_with(prefix)) && exists(name);
        let counters = is_device.then(|| counters(words)).flatten()?;
        Some(Disk { name: name.to_owned(), is_physical: exists(&format!("{name}/device")), counters })
    });
    devices.collect()
}

fn counters<'a>(words: impl Iterator<Item = &'a str>) -> Option<DiskCounters> {
    let mut numbers = words.map_while(|word| word.parse::<u64>().ok());
    let mut next = || numbers.next();
    let [reads, _merged, sectors_read, read_ms] = [next()?, next()?, next()?, next()?];
    let [writes, _merged, sectors_written, write_ms] = [next()?, next()?, next()?, next()?];
    let [_under_way, busy_ms] = [next()?, next()?];
    Some(DiskCounters {
        reads,
        read_bytes: sectors_read.saturating_mul(SECTOR_BYTES),
        read_time: Duration::from_millis(read_ms),
        writes,
        written_bytes: sectors_written.saturating_mul(SECTOR_BYTES),
        write_time: Duration::from_millis(write_ms),
        busy: Duration::from_millis(busy_ms),
    })
}

/// Returns the bytes read and written by physical disks; `None` if none is visible.
pub fn transferred(disks: &[Disk]) -> Option<(u64, u64)> {
    let physical = disks.iter().filter(|disk| disk.is_physical);
    physical
        .map(|disk| (disk.counters.read_bytes, disk.counters.written_bytes))
        .reduce(|sum, one| (sum.0.wrapping_add(one.0), sum.1.wrapping_add(one.1)))
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "   7       0 loop0 9 0 9 0 0 0 0 0 0 0 0 0 0 0 0 0 0
 254       0 vda 27306 5175 2000 11974 4072 30375 1000 42255 0 8924 57569 4332 91 284744 1982 332 1356
 254       1 vda1 27306 5175 2000 11974 4072 30375 1000 42255 0 8924 57569
 253       0 dm-0 10 0 20 0 30 0 40 0 0 50 0
 254      16 vdb broken
";

    #[test]
    fn partitions_are_skipped_and_physical_disks_are_summed() {
        let disks = parse(TEXT, |path| ["vda", "vda/device", "dm-0", "vdb"].contains(&path));
        assert_eq!(disks.iter().map(|disk| disk.name.as_str()).collect::<Vec<_>>(), ["vda", "dm-0"]);
        let vda = disks[0].counters;
        assert_eq!((vda.reads, vda.writes, vda.busy), (27_306, 4_072, Duration::from_millis(8_924)));
        assert_eq!(transferred(&disks), Some((1_024_000, 512_000)));
        assert_eq!(transferred(&disks[1..]), None);
    }
}

//! Parses the kernel's table of network interfaces, `/proc/net/dev`.
//!
//! sysinfo is not used because it reads a dozen files per interface. A node has one interface per container, whose
//! traffic would also be counted a second and a third time on the bridge.
//!
//! Invariant: a table in an unexpected format yields zeros, never an error.

use std::{fs, iter::Sum};

/// Interfaces of containers and of the bridges between them.
const VIRTUAL: [&str; 4] = ["veth", "docker", "br-", "virbr"];

/// Counters for one direction, since the interface came up.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct DirectionCounters {
    pub bytes: u64,
    pub packets: u64,
    pub errors: u64,
    pub drops: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Traffic {
    pub receive: DirectionCounters,
    pub transmit: DirectionCounters,
}

/// One line of the machine's table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Interface {
    pub name: String,
    /// Whether the interface is backed by a hardware device.
    pub is_physical: bool,
    pub traffic: Traffic,
}

/// The number of columns per direction after the interface name. Only the first four are used.
const COLUMNS: usize = 8;

impl Sum for Traffic {
    fn sum<I: Iterator<Item = Self>>(all: I) -> Self {
        let add = |sum: DirectionCounters, one: DirectionCounters| DirectionCounters {
            bytes: sum.bytes.wrapping_add(one.bytes),
            packets: sum.packets.wrapping_add(one.packets),
            errors: sum.errors.wrapping_add(one.errors),
            drops: sum.drops.wrapping_add(one.drops),
        };
        all.fold(Self::default(), |sum, one| Self {
            receive: add(sum.receive, one.receive),
            transmit: add(sum.transmit, one.transmit),
        })
    }
}

/// Parses the interfaces of the machine that the agent runs on.
pub fn interfaces(table: &str) -> impl Iterator<Item = Interface> {
    lines(table).map(|(name, traffic)| {
        let is_physical = !VIRTUAL.iter().any(|prefix| name.starts_with(prefix))
            && fs::exists(format!("/sys/class/net/{name}/device")).unwrap_or_default();
        Interface { name: name.to_owned(), is_physical, traffic }
    })
}

/// Returns the traffic of all interfaces except loopback.
pub fn total(table: &str) -> Traffic {
    lines(table).filter(|(name, _)| *name != "lo").map(|(_, traffic)| traffic).sum()
}

fn lines(table: &str) -> impl Iterator<Item = (&str, Traffic)> {
    table.lines().filter_map(|line| {
        let (name, columns) = line.split_once(':')?;
        let mut numbers = columns.split_ascii_whitespace().map_while(|word| word.parse().ok());
        let mut next = || numbers.next();
        let receive = DirectionCounters { bytes: next()?, packets: next()?, errors: next()?, drops: next()? };
        for _ in 4..COLUMNS {
            next()?;
        }
        let transmit =
            DirectionCounters { bytes: next()?, packets: next()?, errors: next()?, drops: next()? };
        Some((name.trim(), Traffic { receive, transmit }))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const TABLE: &str = "Inter-|   Receive                        |  Transmit
 face |bytes    packets errs drop fifo frame compressed multicast|bytes packets errs drop fifo colls carrier compressed
    lo: 100 1 0 0 0 0 0 0 100 1 0 0 0 0 0 0
  eth0:1000 2 3 4 0 0 0 0 2000 5 6 7 0 0 0 0
vethab: 7 2 0 0 0 0 0 0 8 3 0 0 0 0 0 0
broken: 7 x
";

    #[test]
    fn total_traffic_excludes_loopback() {
        let names: Vec<_> = lines(TABLE).map(|(name, _)| name).collect();
        assert_eq!(names, ["lo", "eth0", "vethab"]);
        let all = total(TABLE);
        assert_eq!(all.receive, DirectionCounters { bytes: 1_007, packets: 4, errors: 3, drops: 4 });
        assert_eq!(all.transmit, DirectionCounters { bytes: 2_008, packets: 8, errors: 6, drops: 7 });
        assert_eq!(total("nonsense"), Traffic::default());
    }
}

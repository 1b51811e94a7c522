//! Parses kernel statistics from `/proc` and from cgroups.
//!
//! Invariant: input in an unexpected format yields `None`, never an error or a zero.
//!
//! See `usage/host` and `runtime/docker/usage/cgroup` for which files are read.

pub mod network;

use std::time::Duration;

use skein_common::metric::usage::PressureStall;

/// The values of `name value` and `name: value` lines, in the order of `names`.
pub fn fields<const COUNT: usize>(text: &str, names: [&str; COUNT]) -> [Option<u64>; COUNT] {
    let mut found = [None; COUNT];
    for line in text.lines() {
        let mut words = line.split_ascii_whitespace();
        let (Some(name), Some(value)) = (words.next(), words.next()) else { continue };
        let name = name.strip_suffix(':').unwrap_or(name);
        if let Some((_, place)) = names.iter().zip(&mut found).find(|(known, _)| **known == name) {
            *place = value.parse().ok();
        }
    }
    found
}

/// The total time that processes have stalled on one resource (pressure stall information).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Stall {
    /// At least one process waited ("some").
    pub waiting: Duration,
    /// All processes waited, so nothing made progress ("full").
    pub stalled: Duration,
}

/// Stall times per resource; `None` = the kernel does not measure it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Stalls {
    pub cpu: Option<Stall>,
    pub memory: Option<Stall>,
    pub io: Option<Stall>,
}

impl Stalls {
    /// Parses the pressure file that `text` returns for each resource.
    pub fn read(text: impl Fn(&str) -> Option<String>) -> Self {
        let stall = |resource| text(resource).as_deref().and_then(stall);
        Self { cpu: stall("cpu"), memory: stall("memory"), io: stall("io") }
    }

    /// Returns the stall times since `earlier` as fractions of `passed`.
    pub fn pressure(&self, earlier: &Self, passed: Duration) -> PressureStall {
        let part = |earlier: Option<Stall>, later: Option<Stall>| {
            let waited = later?.waiting.saturating_sub(earlier?.waiting);
            Some(permille(waited.as_nanos(), passed.as_nanos()))
        };
        PressureStall {
            cpu_permille: part(earlier.cpu, self.cpu),
            memory_permille: part(earlier.memory, self.memory),
            io_permille: part(earlier.io, self.io),
        }
    }
}

/// Older kernels omit the "full" line for the CPU.
fn stall(text: &str) -> Option<Stall> {
    let total = |kind: &str| {
        let line = text.lines().find_map(|line| line.strip_prefix(kind))?;
        line.rsplit_once("total=")?.1.trim().parse().ok().map(Duration::from_micros)
    };
    Some(Stall { waiting: total("some ")?, stalled: total("full ").unwrap_or_default() })
}

/// Returns `part / whole` in thousandths, or zero if `whole` is zero.
pub fn permille(part: u128, whole: u128) -> u16 {
    let value = (part.saturating_mul(1_000)).checked_div(whole).unwrap_or(0);
    u16::try_from(value.min(1_000)).unwrap_or(1_000)
}

#[cfg(test)]
mod tests {
    use super::*;

    const PRESSURE: &str = "some avg10=0.26 avg60=0.29 avg300=0.31 total=2500000
full avg10=0.00 avg60=0.00 avg300=0.00 total=1000000
";

    #[test]
    fn fields_are_parsed_with_and_without_a_colon() {
        let text = "MemTotal:  4022920 kB\nnr_periods 12\nnr_periods_more 13\nbroken\nother x\n";
        assert_eq!(
            fields(text, ["nr_periods", "MemTotal", "other", "absent"]),
            [Some(12), Some(4_022_920), None, None]
        );
    }

    #[test]
    fn pressure_is_a_fraction_of_elapsed_time() {
        let later = Stalls::read(|resource| (resource != "io").then(|| PRESSURE.to_owned()));
        assert_eq!(later.cpu.map(|stall| stall.stalled), Some(Duration::from_secs(1)));
        let earlier = Stalls { cpu: Some(Stall::default()), ..later };
        let pressure = later.pressure(&earlier, Duration::from_secs(10));
        assert_eq!(
            pressure,
            PressureStall { cpu_permille: Some(250), memory_permille: Some(0), io_permille: None }
        );
        let all = later.pressure(&earlier, Duration::from_secs(1));
        assert_eq!(all.cpu_permille, Some(1_000), "never more than all");
        for text in ["", "some", "some total=x", "full total=1"] {
            assert_eq!(stall(text), None, "{text}");
        }
        assert_eq!(permille(5, 0), 0);
    }
}

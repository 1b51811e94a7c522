//! Reads a container's counters directly from the kernel: its cgroup and its network interfaces.
//!
//! This is much cheaper than the engine's stats API. Measured on Docker 20.10 with 50 containers, one sample from that
//! API costs 8 ms of CPU time (client, dockerd, containerd, shim) and often takes a second, compared with 0.1 ms here.
//! With 50 containers sampled every 10 s, that is 4 % of a core instead of 0.05 %. The engine is queried only if the
//! counters cannot be read from the kernel (remote engine, missing permission, unknown cgroup layout).
//!
//! Invariant: CPU time, memory and traffic are all or nothing: the result is `None` if any of them cannot be read. The
//! other counters depend on the kernel and its controllers, and can be `None` individually.

use std::{
    fs, io,
    path::{Path, PathBuf},
    time::Duration,
};

use skein_os::clock::now;

use crate::{
    host::kernel_stats::{Stalls, fields, network},
    runtime::{ContainerSample, DiskBytes, MemoryGauges, Throttling},
};

/// The containers' parent with the systemd cgroup driver. CPU weights apply among siblings, so in Docker's default,
/// `system.slice`, any busy system service would starve a container without a reservation.
pub(crate) const SLICE: &str = "skein.slice";
const ROOT: &str = "/sys/fs/cgroup";
const CONTAINER_ID_LENGTH: usize = 64;

/// The cgroup version, assuming the usual mount points.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Version {
    /// One hierarchy per controller (even if a v2 hierarchy also exists: "hybrid" mode).
    One,
    Two,
}

/// Blocks for about 0.1 ms.
pub(crate) fn sample(id: &str) -> Option<ContainerSample> {
    sample_below(Path::new(ROOT), Path::new("/proc"), id)
}

/// Reads one file, whereas [`sample`] reads a dozen.
pub(crate) fn cpu_time(id: &str) -> Option<Duration> {
    groups(id)?.iter().find_map(|group| match read(Path::new(ROOT).join(group).join("cpu.stat")) {
        Some(text) => fields(&text, ["usage_usec"])[0].map(Duration::from_micros),
        None => number(&read(Path::new(ROOT).join("cpuacct").join(group).join("cpuacct.usage"))?)
            .map(Duration::from_nanos),
    })
}

/// The container's possible cgroups, for Docker's two cgroup drivers: cgroupfs and systemd.
fn groups(id: &str) -> Option<[String; 3]> {
    let is_id = id.len() == CONTAINER_ID_LENGTH && id.bytes().all(|byte| byte.is_ascii_hexdigit());
    is_id.then(|| {
        [
            format!("docker/{id}"),
            format!("{SLICE}/docker-{id}.scope"),
            format!("system.slice/docker-{id}.scope"),
        ]
    })
}

/// The ids of the container's processes. The kernel lists those outside the agent's PID namespace as 0.
pub(crate) fn processes(id: &str) -> Vec<i32> {
    let groups = groups(id).into_iter().flatten();
    let mut files = groups.flat_map(|group| {
        ["cpuacct", ""].map(|controller| Path::new(ROOT).join(controller).join(&group).join("cgroup.procs"))
    });
    let members = files.find_map(read).unwrap_or_default();
    members.lines().filter_map(|line| line.parse().ok()).filter(|pid| *pid > 0).collect()
}

/// The freezer of a container, which works without the engine. See `freezer` and `pause` for when that is necessary.
#[derive(Debug, Clone)]
pub(crate) struct Freezer {
    group: PathBuf,
    version: Version,
}

impl Freezer {
    pub(crate) fn of(id: &str) -> io::Result<Self> {
        Self::below(Path::new(ROOT), id).ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    fn below(root: &Path, id: &str) -> Option<Self> {
        let (root, version) = match root.join("freezer") {
            own if own.is_dir() => (own, Version::One),
            _ => (root.to_owned(), Version::Two),
        };
        let usual = groups(id)?.map(|group| root.join(group)).into_iter().find(|group| group.is_dir());
        Some(Self { group: usual.or_else(|| find_group(&root, id))?, version })
    }

    /// A file, and the text to write to it.
    pub(crate) fn request(&self, is_frozen: bool) -> (PathBuf, String) {
        let (file, states) = match self.version {
            Version::One => ("freezer.state", ["THAWED", "FROZEN"]),
            Version::Two => ("cgroup.freeze", ["0", "1"]),
        };
        (self.group.join(file), states[usize::from(is_frozen)].to_owned())
    }

    pub(crate) fn set_frozen(&self, is_frozen: bool) -> io::Result<()> {
        let (file, state) = self.request(is_frozen);
        fs::write(file, state)
    }

    /// Whether all processes of the container have stopped.
    pub(crate) fn is_frozen(&self) -> io::Result<bool> {
        let file = if self.version == Version::One { "freezer.state" } else { "cgroup.events" };
        Ok(fs::read_to_string(self.group.join(file))?
            .lines()
            .any(|line| matches!(line, "FROZEN" | "frozen 1")))
    }
}

/// With `cgroup-parent`, the group can be anywhere, but both drivers name it after the container.
fn find_group(parent: &Path, id: &str) -> Option<PathBuf> {
    let mut children =
        fs::read_dir(parent).ok()?.flatten().filter(|one| one.file_type().is_ok_and(|kind| kind.is_dir()));
    children.find_map(|child| {
        match child.file_name() == id || child.file_name() == *format!("docker-{id}.scope") {
            true => Some(child.path()),
            false => find_group(&child.path(), id),
        }
    })
}

fn sample_below(root: &Path, processes: &Path, id: &str) -> Option<ContainerSample> {
    let version = if root.join("cgroup.controllers").exists() { Version::Two } else { Version::One };
    groups(id)?.iter().find_map(|group| {
        let (sample, members) = match version {
            Version::One => sample_cgroup_v1(root, processes, group)?,
            Version::Two => sample_cgroup_v2(root, processes, group)?,
        };
        let first = members.lines().next()?;
        let traffic = network::total(&read(processes.join(first).join("net/dev"))?);
        Some(ContainerSample { at: now(), traffic, ..sample })
    })
}

/// Returns the cgroup's counters and its process list.
fn sample_cgroup_v1(root: &Path, processes: &Path, group: &str) -> Option<(ContainerSample, String)> {
    let file = |controller: &str, name: &str| read(root.join(controller).join(group).join(name));
    let nanos = number(&file("cpuacct", "cpuacct.usage")?)?;
    // The `total_…` fields include child cgroups, as the usage does.
    let parts = ["total_inactive_file", "total_active_file", "total_cache", "total_rss"];
    let members = file("cpuacct", "cgroup.procs")?;
    let sample = ContainerSample {
        cpu: Duration::from_nanos(nanos),
        processes: Some(members.lines().count() as u64),
        throttling: file("cpu", "cpu.stat").and_then(|text| throttling(&text, "throttled_time", 1)),
        memory: match file("memory", "memory.usage_in_bytes") {
            Some(usage) => {
                // This version does not show which part of the kernel's memory is reclaimable. Caches dominate it.
                let kernel = file("memory", "memory.kmem.usage_in_bytes").as_deref().and_then(number);
                memory(number(&usage)?, fields(&file("memory", "memory.stat")?, parts), kernel)?
            }
            None => resident_memory(processes, &members)?,
        },
        disk: file("blkio", "blkio.throttle.io_service_bytes_recursive")
            .map(|text| parse_disk_bytes_v1(&text)),
        pids: file("pids", "pids.current").as_deref().and_then(number),
        oom_kills: file("memory", "memory.oom_control").and_then(|text| fields(&text, ["oom_kill"])[0]),
        // Available in hybrid mode, if the engine uses the v2 hierarchy.
        stalls: Stalls::read(|resource| file("unified", &format!("{resource}.pressure"))),
        ..ContainerSample::default()
    };
    Some((sample, members))
}

fn sample_cgroup_v2(root: &Path, processes: &Path, group: &str) -> Option<(ContainerSample, String)> {
    let file = |name: &str| read(root.join(group).join(name));
    let processor = file("cpu.stat")?;
    let [micros] = fields(&processor, ["usage_usec"]);
    let members = file("cgroup.procs")?;
    let sample = ContainerSample {
        cpu: Duration::from_micros(micros?),
        processes: Some(members.lines().count() as u64),
        throttling: throttling(&processor, "throttled_usec", 1_000),
        memory: match file("memory.current") {
            Some(usage) => {
                let names = ["slab_reclaimable", "inactive_file", "active_file", "file", "anon"];
                let [kernel, parts @ ..] = fields(&file("memory.stat")?, names);
                memory(number(&usage)?, parts, kernel)?
            }
            None => resident_memory(processes, &members)?,
        },
        disk: file("io.stat").map(|text| parse_disk_bytes_v2(&text)),
        pids: file("pids.current").as_deref().and_then(number),
        oom_kills: file("memory.events").and_then(|text| fields(&text, ["oom_kill"])[0]),
        stalls: Stalls::read(|resource| file(&format!("{resource}.pressure"))),
        ..ContainerSample::default()
    };
    Some((sample, members))
}

/// `kernel_cache`: directory entries and inodes, of which a scan of many files leaves gigabytes.
fn memory(
    usage: u64,
    [inactive_file, active_file, file_cache, anonymous]: [Option<u64>; 4],
    kernel_cache: Option<u64>,
) -> Option<MemoryGauges> {
    let working_set = usage.saturating_sub(inactive_file?);
    let unreclaimable = active_file
        .map(|active| working_set.saturating_sub(active).saturating_sub(kernel_cache.unwrap_or(0)));
    Some(MemoryGauges { usage, working_set, unreclaimable, file_cache, anonymous })
}

/// Estimates the usage on a kernel without the memory controller, such as that of Raspberry Pi OS. The processes of a
/// container mostly map the same files and shared memory, so only the largest such mapping counts.
fn resident_memory(processes: &Path, members: &str) -> Option<MemoryGauges> {
    let sizes = members.lines().filter_map(|pid| {
        let status = read(processes.join(pid).join("status"))?;
        let bytes = |name: &str| {
            let kibibytes = status.lines().find_map(|line| line.strip_prefix(name)?.strip_suffix("kB"));
            Some(number(kibibytes?)? * 1024)
        };
        Some((bytes("RssAnon:")?, bytes("RssFile:")? + bytes("RssShmem:")?))
    });
    let (anonymous, shared) = sizes.reduce(|all, one| (all.0 + one.0, all.1.max(one.1)))?;
    let usage = anonymous + shared;
    Some(MemoryGauges {
        usage,
        working_set: usage,
        unreclaimable: None,
        file_cache: None,
        anonymous: Some(anonymous),
    })
}

/// `time` is the name of the throttled time field, and `unit` is its unit in nanoseconds.
fn throttling(text: &str, time: &str, unit: u64) -> Option<Throttling> {
    let [periods, throttled_periods, time] = fields(text, ["nr_periods", "nr_throttled", time]);
    let time = Duration::from_nanos(time?.saturating_mul(unit));
    Some(Throttling { periods: periods?, throttled_periods: throttled_periods?, time })
}

/// Sums lines such as `254:0 Read 4096`, one per device and operation.
fn parse_disk_bytes_v1(text: &str) -> DiskBytes {
    let sum = |kind: &str| {
        let of_kind = text.lines().filter_map(|line| line.split_once(kind));
        of_kind.filter_map(|(_, bytes)| number(bytes)).sum()
    };
    DiskBytes { read: sum(" Read "), written: sum(" Write ") }
}

/// Sums lines such as `254:0 rbytes=4096 wbytes=0 …`, one per device. The file is empty if the cgroup did no I/O.
fn parse_disk_bytes_v2(text: &str) -> DiskBytes {
    let words = || text.split_ascii_whitespace();
    let sum = |kind: &str| words().filter_map(|word| number(word.strip_prefix(kind)?)).sum();
    DiskBytes { read: sum("rbytes="), written: sum("wbytes=") }
}

fn read(path: PathBuf) -> Option<String> {
    fs::read_to_string(path).ok()
}

fn number(text: &str) -> Option<u64> {
    text.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::kernel_stats::Stall;

    const ID: &str = "6770164fe1d849719d72ce742727a8eba672f75ab49336f907e764233707bdb8";
    const NET_DEV: &str = "Inter-| Receive | Transmit
 face |bytes    packets errs drop fifo frame compressed multicast|bytes    packets errs drop fifo colls carrier compressed
    lo:     500      10    0    0    0     0          0         0      500      10    0    0    0     0       0          0
  eth0:     796      10    0    0    0     0          0         0      123       2    0    0    0     0       0          0
";

    fn sampled(files: &[(&str, &str)]) -> Option<ContainerSample> {
        let root = tempfile::tempdir().expect("a folder");
        for (path, content) in files {
            let path = root.path().join(path.replace("ID", ID));
            fs::create_dir_all(path.parent().expect("a folder")).expect("made");
            fs::write(path, content).expect("written");
        }
        sample_below(root.path(), &root.path().join("proc"), ID)
    }

    const ONE: &[(&str, &str)] = &[
        ("proc/7929/net/dev", NET_DEV),
        ("cpuacct/docker/ID/cpuacct.usage", "38598367\n"),
        ("cpuacct/docker/ID/cgroup.procs", "7929\n7930\n"),
        ("memory/docker/ID/memory.usage_in_bytes", "1000\n"),
        (
            "memory/docker/ID/memory.stat",
            "inactive_file 1\ntotal_cache 500\ntotal_rss 300\ntotal_inactive_file 400\ntotal_active_file 70\n",
        ),
        ("cpu/docker/ID/cpu.stat", "nr_periods 10\nnr_throttled 3\nthrottled_time 2000000\n"),
        (
            "blkio/docker/ID/blkio.throttle.io_service_bytes_recursive",
            "254:0 Read 5\n254:0 Write 6\n254:0 Total 11\n7:0 Read 7\nTotal 18\n",
        ),
        ("pids/docker/ID/pids.current", "4\n"),
        ("memory/docker/ID/memory.kmem.usage_in_bytes", "30\n"),
        ("memory/docker/ID/memory.oom_control", "oom_kill_disable 0\nunder_oom 0\noom_kill 2\n"),
        ("unified/docker/ID/io.pressure", "some avg10=0.00 total=7\nfull avg10=0.00 total=5\n"),
    ];

    const TWO: &[(&str, &str)] = &[
        ("proc/7929/net/dev", NET_DEV),
        ("cgroup.controllers", "cpu memory\n"),
        (
            "system.slice/docker-ID.scope/cpu.stat",
            "usage_usec 38598\nnr_periods 10\nnr_throttled 3\nthrottled_usec 2000\n",
        ),
        ("system.slice/docker-ID.scope/cgroup.procs", "7929\n7930\n"),
        ("system.slice/docker-ID.scope/memory.current", "1000\n"),
        (
            "system.slice/docker-ID.scope/memory.stat",
            "anon 300\nfile 500\ninactive_file 400\nactive_file 70\nslab_reclaimable 30\n",
        ),
        ("system.slice/docker-ID.scope/io.stat", "254:0 rbytes=5 wbytes=6 rios=1\n7:0 rbytes=7 wbytes=0\n"),
        ("system.slice/docker-ID.scope/pids.current", "4\n"),
        ("system.slice/docker-ID.scope/memory.events", "low 0\noom 9\noom_kill 2\n"),
        ("system.slice/docker-ID.scope/io.pressure", "some avg10=0.00 total=7\nfull avg10=0.00 total=5\n"),
    ];

    #[test]
    fn the_freezer_is_found_below_any_parent() {
        for (group, file) in [
            (format!("freezer/a/b/{ID}"), "freezer.state"),
            (format!("a.slice/docker-{ID}.scope"), "cgroup.freeze"),
        ] {
            let root = tempfile::tempdir().unwrap();
            assert!(Freezer::below(root.path(), ID).is_none());
            fs::create_dir_all(root.path().join(&group)).unwrap();
            assert_eq!(
                Freezer::below(root.path(), ID).unwrap().request(true).0,
                root.path().join(group).join(file)
            );
        }
    }

    #[test]
    fn cgroup_versions_and_drivers_yield_the_same_sample() {
        for (name, files) in [("one", ONE), ("two", TWO)] {
            let sample = sampled(files).expect(name);
            assert_eq!(sample.cpu.as_micros(), 38_598, "{name}");
            assert_eq!((sample.traffic.receive.bytes, sample.traffic.transmit.bytes), (796, 123), "{name}");
            let stall = Stall { waiting: Duration::from_micros(7), stalled: Duration::from_micros(5) };
            let expected = ContainerSample {
                at: sample.at,
                cpu: sample.cpu,
                traffic: sample.traffic,
                throttling: Some(Throttling {
                    periods: 10,
                    throttled_periods: 3,
                    time: Duration::from_millis(2),
                }),
                memory: MemoryGauges {
                    usage: 1_000,
                    working_set: 600,
                    unreclaimable: Some(500),
                    file_cache: Some(500),
                    anonymous: Some(300),
                },
                disk: Some(DiskBytes { read: 12, written: 6 }),
                processes: Some(2),
                pids: Some(4),
                oom_kills: Some(2),
                stalls: Stalls { io: Some(stall), ..Stalls::default() },
            };
            assert_eq!(sample, expected, "{name}");
        }
    }

    #[test]
    fn missing_optional_counters_do_not_fail_the_sample() {
        for (name, files, needed) in [("one", ONE, 5), ("two", TWO, 6)] {
            let sample = sampled(&files[..needed]).expect(name);
            assert_eq!((sample.disk, sample.pids, sample.oom_kills), (None, None, None), "{name}");
            assert_eq!(sample.stalls, Stalls::default(), "{name}");
            assert_eq!(sampled(&files[1..]), None, "{name}: without traffic");
            assert_eq!(sampled(&files[..needed - 1]), None, "{name}: without memory");
        }
    }

    #[test]
    fn processes_are_measured_without_the_memory_controller() {
        for files in [ONE, TWO] {
            let mut files: Vec<_> =
                files.iter().copied().filter(|(path, _)| !path.contains("memory")).collect();
            files.push(("proc/7929/status", "RssAnon:\t  100 kB\nRssFile:\t  20 kB\nRssShmem:\t  4 kB\n"));
            files.push(("proc/7930/status", "RssAnon:\t  300 kB\nRssFile:\t  10 kB\nRssShmem:\t  4 kB\n"));
            let sample = sampled(&files).expect("a sample");
            assert_eq!((sample.cpu.as_micros(), sample.memory.working_set), (38_598, 424 << 10));
        }
    }

    #[test]
    fn invalid_container_ids_are_not_used_as_paths() {
        for id in ["", "web", "../../../../etc", &ID.replace('6', "/")] {
            assert_eq!(sample(id), None);
        }
    }
}

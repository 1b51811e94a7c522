//! Bulk writes with almost no free memory, which is when DRBD's manual expects loop devices to deadlock.

use std::time::Duration;

use crate::audit::audit;
use crate::clock::{GuestClock, wait_for};
use crate::lab::Lab;
use crate::verdict::{Failure, Outcome};

pub const SIZE_MIB: u64 = 96;
/// Less than half of what each pass writes, so that writers must wait for writeback.
const AVAILABLE_MIB: u64 = 20;
/// Slower than the writers, so that dirty pages pile up in front of the loop device.
const DISK_BYTES_PER_MS: u64 = 3 << 10;

/// Returns the figures of the run. `duration` excludes the time that the guests wait for a CPU.
pub fn run(lab: &Lab, duration: Duration) -> Outcome<String> {
    let hog = format!(
        "mkdir /hog && mount -t ramfs hog /hog && \
         dd if=/dev/zero of=/hog/pages bs=1M count=$(awk '/MemAvailable/ {{print int($2 / 1024) - {AVAILABLE_MIB}}}' /proc/meminfo)"
    );
    (0..2).try_for_each(|n| lab.run(n, &hog).map(drop))?;
    lab.shared.nodes.iter().for_each(|node| node.disk.lock().bytes_per_ms = DISK_BYTES_PER_MS);
    let volume = skein_storage::spec::mount_point("db");
    // Each pass has its own content, so that a block that misses the standby shows in the comparison.
    let fill = |directory: &str, pass: u64| {
        format!("yes {pass:01000} | dd of={directory}/bulk bs=64k count=768 iflag=fullblock")
    };
    let (mut clock, mut passes) = (GuestClock::start(), 0);
    while clock.elapsed() < duration {
        passes += 1;
        // The file system that holds the copy also has dirty pages, on both nodes.
        let mut scripts = [
            lab.spawn(lab.primary(), &fill(&volume.display().to_string(), passes)),
            lab.spawn(0, &fill("/var/lib/skein-storage", passes)),
            lab.spawn(1, &fill("/var/lib/skein-storage", passes)),
        ];
        for script in &mut scripts {
            wait_for("a bulk write", || {
                clock.elapsed();
                script()
            })?;
        }
    }
    let seconds = clock.elapsed().as_secs();
    let counter = |n, name| lab.run(n, &format!("awk '/^{name} / {{printf $2}}' /proc/vmstat"));
    let scans = [counter(0, "pgscan_kswapd")?, counter(1, "pgscan_kswapd")?];
    if scans.iter().any(|pages| pages == "0") {
        return Err(Failure::Inconclusive("a guest never reclaimed memory".to_owned()));
    }
    let (direct, kills) = (counter(0, "pgscan_direct")?, [counter(0, "oom_kill")?, counter(1, "oom_kill")?]);
    audit(lab)?;
    Ok(format!(
        "guest_seconds={seconds} mib={} scanned={} scanned_directly={direct} oom_kills={}",
        passes * 48,
        scans.join("+"),
        kills.join("+")
    ))
}

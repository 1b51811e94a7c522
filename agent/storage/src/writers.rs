//! Rule 4: kills the containers that can still reach a device after the host has unmounted it.
//!
//! Invariant: the kernel's mount tables decide, so containers that Skein has not started count. An unmount reaches
//! every namespace that merely follows the host's, and a namespace that is created later cannot get the device.

use std::collections::BTreeSet;
use std::{fs, io};

use rustix::io::Errno;
use rustix::process::{Pid, Signal, kill_process};

/// `is_device` receives the fields of a line in `mountinfo`. Does not wait for the processes, because they exit only
/// after the device is thawed.
pub fn kill(is_device: impl Fn(&[&str]) -> bool) -> io::Result<()> {
    let mount_of = |table: Vec<u8>| {
        let table = String::from_utf8_lossy(&table);
        let mut lines = table.lines().map(|line| line.split(' ').collect::<Vec<_>>());
        lines.find(|fields| fields.len() > 4 && is_device(fields)).map(|fields| fields[4].to_owned())
    };
    // Every process of the host would look like a writer.
    if let Some(path) = mount_of(fs::read("/proc/self/mountinfo")?) {
        return Err(io::Error::other(format!("the volume is also mounted at {path}: unmount that")));
    }
    let mut killed = BTreeSet::new();
    loop {
        let before = killed.len();
        for entry in fs::read_dir("/proc")? {
            let entry = entry?;
            let Some(pid) = entry.file_name().to_str().and_then(|name| name.parse().ok()) else { continue };
            // The main thread may have exited, and then has no mount table.
            let mut threads = fs::read_dir(entry.path().join("task")).into_iter().flatten().flatten();
            let table = threads.find_map(|thread| fs::read(thread.path().join("mountinfo")).ok());
            if table.and_then(mount_of).is_some() && killed.insert(pid) {
                match Pid::from_raw(pid).map(|pid| kill_process(pid, Signal::KILL)) {
                    Some(Err(error)) if error != Errno::SRCH => return Err(error.into()),
                    _ => {}
                }
            }
        }
        // Otherwise a process may have forked before its signal.
        if killed.len() == before {
            return Ok(());
        }
    }
}

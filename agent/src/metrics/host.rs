//! Metrics of the machine, with the names that `node_exporter` uses.

use std::{fs, path::Path};

use skein_common::metric::MetricLabels;

use super::{
    container::{stalled, waiting},
    page::{Figure, ScrapePage},
};
use crate::{
    host::kernel_stats::network::Traffic,
    usage::host::{DiskCounters, EVENTS, FileSystem, HostCounters, MEMORY, MEMORY_DETAILS},
};

/// The name prefix of container interfaces, whose traffic is reported in the container metrics.
const OF_CONTAINERS: &str = "veth";

pub fn write(page: &mut ScrapePage, host: &HostCounters, kernel: &MetricLabels) {
    // Nothing has been measured yet.
    if host.at.unix_ms() == 0 {
        return;
    }
    page.family("node_uname_info", [(kernel, 1)]);
    page.single("node_time_seconds", Some(host.at.since(skein_common::Timestamp::default()).as_secs_f64()));
    write_processors(page, host);
    for (name, value) in MEMORY.iter().zip(host.memory).chain(MEMORY_DETAILS.iter().zip(host.memory_details))
    {
        page.single(&format!("node_memory_{name}_bytes"), value);
    }
    for (name, value) in EVENTS.iter().zip(host.events) {
        page.single(&format!("node_vmstat_{name}"), value);
    }
    write_pressure(page, host);
    write_file_systems(page, &host.file_systems);
    write_network(page, host);
    write_disks(page, host);
}

fn write_processors(page: &mut ScrapePage, host: &HostCounters) {
    let stat = &host.stat;
    page.single("node_boot_time_seconds", stat.boot_time);
    let times = stat.processors.iter().flat_map(|(number, time)| {
        let labels = MetricLabels::from([("cpu", number.to_string())]);
        time.seconds().map(move |(mode, seconds)| (labels.with("mode", mode), seconds))
    });
    let times: Vec<_> = times.collect();
    page.family("node_cpu_seconds_total", times.iter().map(|(labels, seconds)| (labels, seconds)));
    for (at, name) in ["node_load1", "node_load5", "node_load15"].into_iter().enumerate() {
        page.single(name, host.load.and_then(|load| load.get(at).copied()));
    }
    page.single("node_processes_threads", host.threads);
    page.single("node_procs_running", stat.running);
    page.single("node_procs_blocked", stat.blocked);
    page.single("node_forks_total", stat.forks);
    page.single("node_context_switches_total", stat.context_switches);
}

fn write_pressure(page: &mut ScrapePage, host: &HostCounters) {
    // The host has no "stalled" time for the CPU, because something is always running.
    page.single("node_pressure_cpu_waiting_seconds_total", waiting(host.stalls.cpu));
    page.single("node_pressure_memory_waiting_seconds_total", waiting(host.stalls.memory));
    page.single("node_pressure_memory_stalled_seconds_total", stalled(host.stalls.memory));
    page.single("node_pressure_io_waiting_seconds_total", waiting(host.stalls.io));
    page.single("node_pressure_io_stalled_seconds_total", stalled(host.stalls.io));
}

fn write_file_systems(page: &mut ScrapePage, all: &[FileSystem]) {
    let figures: [Figure<FileSystem>; 5] = [
        ("node_filesystem_size_bytes", |one| one.bytes),
        ("node_filesystem_free_bytes", |one| one.free_bytes),
        ("node_filesystem_avail_bytes", |one| one.available_bytes),
        ("node_filesystem_files", |one| one.files),
        ("node_filesystem_files_free", |one| one.free_files),
    ];
    let labelled: Vec<_> = all
        .iter()
        .map(|one| {
            let mount = &one.mount;
            let labels = [("device", &mount.device), ("fstype", &mount.kind), ("mountpoint", &mount.point)];
            (MetricLabels::from(labels), one)
        })
        .collect();
    page.figures(&labelled, &figures);
}

fn write_network(page: &mut ScrapePage, host: &HostCounters) {
    let figures: [Figure<Traffic>; 8] = [
        ("node_network_receive_bytes_total", |traffic| traffic.receive.bytes),
        ("node_network_receive_packets_total", |traffic| traffic.receive.packets),
        ("node_network_receive_errs_total", |traffic| traffic.receive.errors),
        ("node_network_receive_drop_total", |traffic| traffic.receive.drops),
        ("node_network_transmit_bytes_total", |traffic| traffic.transmit.bytes),
        ("node_network_transmit_packets_total", |traffic| traffic.transmit.packets),
        ("node_network_transmit_errs_total", |traffic| traffic.transmit.errors),
        ("node_network_transmit_drop_total", |traffic| traffic.transmit.drops),
    ];
    let own = host.interfaces.iter().filter(|one| !one.name.starts_with(OF_CONTAINERS));
    let labelled: Vec<_> =
        own.map(|one| (MetricLabels::from([("device", &one.name)]), &one.traffic)).collect();
    page.figures(&labelled, &figures);
}

fn write_disks(page: &mut ScrapePage, host: &HostCounters) {
    let figures: [Figure<DiskCounters, f64>; 7] = [
        ("node_disk_reads_completed_total", |disk| disk.reads as f64),
        ("node_disk_read_bytes_total", |disk| disk.read_bytes as f64),
        ("node_disk_read_time_seconds_total", |disk| disk.read_time.as_secs_f64()),
        ("node_disk_writes_completed_total", |disk| disk.writes as f64),
        ("node_disk_written_bytes_total", |disk| disk.written_bytes as f64),
        ("node_disk_write_time_seconds_total", |disk| disk.write_time.as_secs_f64()),
        ("node_disk_io_time_seconds_total", |disk| disk.busy.as_secs_f64()),
    ];
    let disks = host.disks.iter();
    let labelled: Vec<_> =
        disks.map(|disk| (MetricLabels::from([("device", &disk.name)]), &disk.counters)).collect();
    page.figures(&labelled, &figures);
}

/// The values reported by `uname`, which do not change while the agent runs.
pub fn kernel() -> MetricLabels {
    let text = |name: &str| {
        let text = fs::read_to_string(Path::new("/proc/sys/kernel").join(name));
        text.map(|text| text.trim().to_owned()).unwrap_or_default()
    };
    MetricLabels::from([
        ("sysname", text("ostype")),
        ("release", text("osrelease")),
        ("version", text("version")),
        ("machine", std::env::consts::ARCH.to_owned()),
        ("nodename", text("hostname")),
        ("domainname", text("domainname")),
    ])
}

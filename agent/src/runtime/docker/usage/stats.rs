//! Reads a container's counters from the engine's stats API.
//!
//! Invariant: this takes a single call and does not wait for a second sample (`one-shot`, API 1.41).
//!
//! See `usage` for how rates are computed.

use std::time::Duration;

use bollard::{
    Docker,
    models::{ContainerBlkioStats, ContainerCpuStats, ContainerNetworkStats, ContainerStatsResponse},
    query_parameters::StatsOptions,
};
use futures_util::StreamExt;
use skein_common::Timestamp;

use crate::{
    host::kernel_stats::{
        Stalls,
        network::{DirectionCounters, Traffic},
    },
    runtime::{
        ContainerSample, DiskBytes, MemoryGauges, RuntimeError, Throttling,
        docker::connection::EngineConnection,
    },
};

pub(crate) async fn sample(connection: &EngineConnection, id: &str) -> Result<ContainerSample, RuntimeError> {
    let options = StatsOptions { stream: false, one_shot: true };
    let stats = |docker: Docker| async move { docker.stats(id, Some(options)).next().await.transpose() };
    connection.read(id, stats).await?.and_then(read).ok_or_else(|| RuntimeError::NotFound(id.to_owned()))
}

/// Returns `None` for a container that is not running, for which the engine responds with zeros.
fn read(stats: ContainerStatsResponse) -> Option<ContainerSample> {
    let processor = stats.cpu_stats?;
    let memory = stats.memory_stats?;
    let parts = memory.stats.unwrap_or_default();
    // cgroup v1 has hierarchical sums in `total_…`; v2 has a single value under a different name.
    let part = |names: [&str; 2]| names.iter().find_map(|name| parts.get(*name)).copied();
    let inactive_file = part(["total_inactive_file", "inactive_file"]).unwrap_or_default();
    let usage = memory.usage?;
    Some(ContainerSample {
        at: Timestamp::parse_rfc3339(stats.read.as_deref()?)?,
        cpu: Duration::from_nanos(processor.cpu_usage.as_ref()?.total_usage?),
        throttling: throttling(&processor),
        memory: MemoryGauges {
            usage,
            working_set: usage.saturating_sub(inactive_file),
            unreclaimable: part(["total_active_file", "active_file"])
                .map(|active| active.saturating_add(parts.get("slab_reclaimable").copied().unwrap_or(0)))
                .map(|caches| usage.saturating_sub(inactive_file).saturating_sub(caches)),
            file_cache: part(["total_cache", "file"]),
            anonymous: part(["total_rss", "anon"]),
        },
        traffic: stats.networks.unwrap_or_default().values().map(traffic).sum(),
        disk: stats.blkio_stats.and_then(disk),
        processes: None,
        pids: stats.pids_stats.and_then(|pids| pids.current),
        // The engine does not report these.
        oom_kills: None,
        stalls: Stalls::default(),
    })
}

fn throttling(processor: &ContainerCpuStats) -> Option<Throttling> {
    let data = processor.throttling_data.as_ref()?;
    Some(Throttling {
        periods: data.periods?,
        throttled_periods: data.throttled_periods?,
        time: Duration::from_nanos(data.throttled_time?),
    })
}

fn traffic(network: &ContainerNetworkStats) -> Traffic {
    let flow = |bytes: Option<u64>, packets: Option<u64>, errors: Option<u64>, drops: Option<u64>| {
        DirectionCounters {
            bytes: bytes.unwrap_or_default(),
            packets: packets.unwrap_or_default(),
            errors: errors.unwrap_or_default(),
            drops: drops.unwrap_or_default(),
        }
    };
    Traffic {
        receive: flow(network.rx_bytes, network.rx_packets, network.rx_errors, network.rx_dropped),
        transmit: flow(network.tx_bytes, network.tx_packets, network.tx_errors, network.tx_dropped),
    }
}

/// An empty list means that the container did no I/O. A missing list means that the kernel does not track it.
fn disk(devices: ContainerBlkioStats) -> Option<DiskBytes> {
    let lines = devices.io_service_bytes_recursive?;
    let sum = |kind: &str| {
        let of_kind =
            lines.iter().filter(|line| line.op.as_deref().is_some_and(|op| op.eq_ignore_ascii_case(kind)));
        of_kind.filter_map(|line| line.value).sum()
    };
    Some(DiskBytes { read: sum("read"), written: sum("write") })
}

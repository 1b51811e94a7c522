//! Conversions of usage samples. NaN and negative values from a peer are rejected here.

use skein_common::metric::usage::{HostUsage, InstanceUsage, PressureStall};

use super::{InvalidMessage, id, required, timestamp_from_wire, timestamp_to_wire};
use crate::v1;

impl From<&HostUsage> for v1::HostUsage {
    fn from(usage: &HostUsage) -> Self {
        Self {
            at: Some(timestamp_to_wire(usage.at)),
            cpu_millis: usage.cpu_millis,
            cpu_total_millis: usage.cpu_total_millis,
            memory_bytes: usage.memory_bytes,
            memory_total_bytes: usage.memory_total_bytes,
            load_one: usage.load_one,
            disk_bytes: usage.disk_bytes,
            disk_total_bytes: usage.disk_total_bytes,
            network_receive_rate: usage.network_receive_rate,
            network_transmit_rate: usage.network_transmit_rate,
            disk_read_rate: usage.disk_read_rate,
            disk_write_rate: usage.disk_write_rate,
            pids: usage.pids,
            oom_kills: usage.oom_kills,
            pressure: pressure_to_wire(usage.pressure),
        }
    }
}

fn pressure_to_wire(pressure: PressureStall) -> Option<v1::Pressure> {
    (pressure != PressureStall::default()).then(|| v1::Pressure {
        cpu_permille: pressure.cpu_permille.map(u32::from),
        memory_permille: pressure.memory_permille.map(u32::from),
        io_permille: pressure.io_permille.map(u32::from),
    })
}

fn permille(value: u32) -> u16 {
    u16::try_from(value).unwrap_or(u16::MAX).min(1_000)
}

fn pressure_from_wire(wire: Option<v1::Pressure>) -> PressureStall {
    let wire = wire.unwrap_or_default();
    PressureStall {
        cpu_permille: wire.cpu_permille.map(permille),
        memory_permille: wire.memory_permille.map(permille),
        io_permille: wire.io_permille.map(permille),
    }
}

impl TryFrom<v1::HostUsage> for HostUsage {
    type Error = InvalidMessage;

    fn try_from(wire: v1::HostUsage) -> Result<Self, InvalidMessage> {
        if !wire.load_one.is_finite() || wire.load_one < 0.0 {
            return Err(InvalidMessage::invalid("host.load_one", "must be a finite number of at least 0"));
        }
        Ok(Self {
            at: timestamp_from_wire("host.at", required("host.at", wire.at)?)?,
            cpu_millis: wire.cpu_millis,
            cpu_total_millis: wire.cpu_total_millis,
            memory_bytes: wire.memory_bytes,
            memory_total_bytes: wire.memory_total_bytes,
            load_one: wire.load_one,
            disk_bytes: wire.disk_bytes,
            disk_total_bytes: wire.disk_total_bytes,
            network_receive_rate: wire.network_receive_rate,
            network_transmit_rate: wire.network_transmit_rate,
            disk_read_rate: wire.disk_read_rate,
            disk_write_rate: wire.disk_write_rate,
            pids: wire.pids,
            oom_kills: wire.oom_kills,
            pressure: pressure_from_wire(wire.pressure),
        })
    }
}

impl From<&InstanceUsage> for v1::InstanceUsage {
    fn from(usage: &InstanceUsage) -> Self {
        Self {
            instance_id: usage.instance.to_string(),
            at: Some(timestamp_to_wire(usage.at)),
            cpu_millis: usage.cpu_millis,
            memory_bytes: usage.memory_bytes,
            network_receive_rate: usage.network_receive_rate,
            network_transmit_rate: usage.network_transmit_rate,
            disk_read_rate: usage.disk_read_rate,
            disk_write_rate: usage.disk_write_rate,
            throttled_permille: usage.throttled_permille.map(u32::from),
            unreclaimable_bytes: usage.unreclaimable_bytes,
            pids: usage.pids,
            oom_kills: usage.oom_kills,
            pressure: pressure_to_wire(usage.pressure),
        }
    }
}

impl TryFrom<v1::InstanceUsage> for InstanceUsage {
    type Error = InvalidMessage;

    fn try_from(wire: v1::InstanceUsage) -> Result<Self, InvalidMessage> {
        Ok(Self {
            instance: id("instances.instance_id", &wire.instance_id)?,
            at: timestamp_from_wire("instances.at", required("instances.at", wire.at)?)?,
            cpu_millis: wire.cpu_millis,
            memory_bytes: wire.memory_bytes,
            network_receive_rate: wire.network_receive_rate,
            network_transmit_rate: wire.network_transmit_rate,
            disk_read_rate: wire.disk_read_rate,
            disk_write_rate: wire.disk_write_rate,
            throttled_permille: wire.throttled_permille.map(permille),
            unreclaimable_bytes: wire.unreclaimable_bytes,
            pids: wire.pids,
            oom_kills: wire.oom_kills,
            pressure: pressure_from_wire(wire.pressure),
        })
    }
}

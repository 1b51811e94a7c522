//! Conversions of machine status, machine orders and maintenance settings.

use skein_common::{
    Violations,
    cluster::MaintenanceConfig,
    node::maintenance::{MachineOrders, MachineStatus, RebootStep},
};

use super::{duration_from_wire, duration_to_wire};
use crate::v1;

/// The status is written to the Raft log.
const MAX_TEXT_BYTES: usize = 512;

mirror_checked! {
    MachineStatus <=> v1::MachineStatus { reboot_required, has_master, shutting_down, left_for } in "machine."
    to_wire(status) { boot: status.boot.clone(), reboot_error: status.reboot_error.clone() }
    from_wire(wire) { boot: shortened(wire.boot), reboot_error: shortened(wire.reboot_error) }
}

fn shortened(mut text: String) -> String {
    text.truncate(text.floor_char_boundary(MAX_TEXT_BYTES));
    text
}

mirror_checked! {
    MachineOrders <=> v1::MachineOrders { leaving_since, reboot_from } in "orders."
    to_wire(orders) { leave_delay: Some(duration_to_wire(orders.leave_delay)) }
    from_wire(wire) {
        leave_delay: duration_from_wire("orders.leave_delay", wire.leave_delay.unwrap_or_default())?,
    }
}

mirror_enum!(RebootStep <=> v1::RebootStep {
    Queued, Leaving, Draining, Rebooting, Recovering, Settling, Done, Skipped,
});

pub(super) fn config(
    found: &mut Violations,
    wire: Option<v1::MaintenanceConfig>,
    traffic: Option<v1::TrafficConfig>,
) -> MaintenanceConfig {
    let wire = wire.unwrap_or_default();
    let mut duration = |field, wire: Option<_>| {
        duration_from_wire(field, wire?).map_err(|error| found.add(field, error.to_string())).ok()
    };
    let text = |text: String| Some(text).filter(|text| !text.is_empty());
    MaintenanceConfig {
        schedule: text(wire.schedule),
        time_zone: text(wire.time_zone),
        window: duration("config.maintenance.window", wire.window),
        allow_interruption: wire.allow_interruption,
        settle_time: duration("config.maintenance.settle_time", wire.settle_time),
        leave_delay: duration("config.traffic.leave_delay", traffic.unwrap_or_default().leave_delay),
    }
}

pub(super) fn config_to_wire(config: &MaintenanceConfig) -> Option<v1::MaintenanceConfig> {
    let wire = v1::MaintenanceConfig {
        schedule: config.schedule.clone().unwrap_or_default(),
        time_zone: config.time_zone.clone().unwrap_or_default(),
        window: config.window.map(duration_to_wire),
        allow_interruption: config.allow_interruption,
        settle_time: config.settle_time.map(duration_to_wire),
    };
    (wire != v1::MaintenanceConfig::default()).then_some(wire)
}

pub(super) fn traffic_to_wire(config: &MaintenanceConfig) -> Option<v1::TrafficConfig> {
    config.leave_delay.map(|delay| v1::TrafficConfig { leave_delay: Some(duration_to_wire(delay)) })
}

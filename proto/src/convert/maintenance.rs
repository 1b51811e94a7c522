//! Conversions of machine status, machine orders and maintenance settings.

use skein_common::{
    Violations,
    cluster::MaintenanceConfig,
    node::maintenance::{MachineOrders, MachineStatus, RebootStep},
};

use super::{duration_from_wire, duration_to_wire, field_reader::setting};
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
    incoming!(wire => MaintenanceConfig { schedule, time_zone, allow_interruption } with {
        window: setting(found, "config.maintenance.window", wire.window),
        settle_time: setting(found, "config.maintenance.settle_time", wire.settle_time),
        leave_delay: setting(found, "config.traffic.leave_delay", traffic.unwrap_or_default().leave_delay),
    })
}

outgoing!(MaintenanceConfig => v1::MaintenanceConfig {
    schedule, time_zone, window, allow_interruption, settle_time,
});

pub(super) fn traffic_to_wire(config: &MaintenanceConfig) -> Option<v1::TrafficConfig> {
    config.leave_delay.map(|delay| v1::TrafficConfig { leave_delay: Some(duration_to_wire(delay)) })
}

//! Machine reports and reboots.

use skein_common::{
    NodeId, Revision,
    node::maintenance::{MachineStatus, RebootOptions, RebootStep},
};

use super::golden;
use crate::{
    Command, CommandKind,
    command::Actor,
    entry_point::{EntryNode, EntryPointReport},
    maintenance::{MaintenanceCommand, RebootProgress},
};

#[test]
fn entry_point_reports_load() {
    let node = EntryNode { name: "n1".into(), addresses: vec!["192.0.2.1".into()] };
    let (nodes, problem) = ([(NodeId::from_random(1), node)].into(), Some("refused".into()));
    let report = MaintenanceCommand::EntryPoint(EntryPointReport { drawn_from: Revision(3), nodes, problem });
    let command = Command::by(Actor::User, CommandKind::Maintenance(report));
    let bytes = golden("entry_point_report", 1, &skein_msgpack::to_vec(&command).expect("encodes"));
    assert_eq!(skein_msgpack::from_slice::<Command>(&bytes).expect("the command loads"), command);
}

#[test]
fn commands_load() {
    let node = NodeId::from_random(1);
    let status = MachineStatus { boot: "b1".into(), reboot_required: true, ..MachineStatus::default() };
    let (step, message) = (RebootStep::Rebooting, "waiting".into());
    let commands = [
        MaintenanceCommand::Report { node, incarnation: 2, status },
        MaintenanceCommand::LeaveTraffic { node },
        MaintenanceCommand::Queue {
            nodes: vec![node],
            options: RebootOptions { force: true, ..RebootOptions::default() },
        },
        MaintenanceCommand::Advance(RebootProgress {
            node,
            drawn_from: Revision(3),
            step,
            message,
            stalled: true,
        }),
        MaintenanceCommand::Cancel { nodes: vec![node] },
    ];
    let commands = commands.map(|command| Command::by(Actor::User, CommandKind::Maintenance(command)));
    let bytes = golden("maintenance_commands", 1, &skein_msgpack::to_vec(&commands).expect("encodes"));
    assert_eq!(skein_msgpack::from_slice::<Vec<Command>>(&bytes).expect("commands load"), commands);
}

//! Machine reports and reboots.

use skein_common::{
    NodeId, OperationId, Revision, Timestamp,
    node::maintenance::{MachineStatus, RebootOptions, RebootStep},
};

use super::golden;
use crate::{
    Command, CommandKind, FeatureLevel,
    command::{Actor, required_level},
    entry_point::{EntryNode, EntryPointReport},
    maintenance::{MaintenanceCommand, RebootProgress},
    storage::{
        operations::{Operation, OperationKind},
        volume_tasks::{VolumeEffect, VolumeUpdate},
    },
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

#[test]
fn reboots_that_move_data_load_and_need_level_8() {
    let node = NodeId::from_random(1);
    let options = RebootOptions { move_data: true, ..RebootOptions::default() };
    let operation = Operation {
        id: OperationId::from_random(2),
        kind: OperationKind::MoveForReboot(node),
        target: "n1".to_owned(),
        fingerprint: 0,
        steps: Vec::new(),
        canceled: None,
        created_at: Timestamp::default(),
        finished_at: None,
        deployer: None,
    };
    let effects = vec![VolumeEffect::Operation(operation.into())];
    let commands = [
        CommandKind::Maintenance(MaintenanceCommand::Queue { nodes: vec![node], options }),
        CommandKind::VolumeTask(VolumeUpdate { effects, ..VolumeUpdate::default() }),
    ];
    let commands = commands.map(|kind| Command::by(Actor::User, kind));
    assert_eq!(commands.each_ref().map(required_level), [FeatureLevel::EIGHTH; 2]);
    let bytes = golden("reboot_move_commands", 1, &skein_msgpack::to_vec(&commands).expect("encodes"));
    assert_eq!(skein_msgpack::from_slice::<Vec<Command>>(&bytes).expect("commands load"), commands);
}

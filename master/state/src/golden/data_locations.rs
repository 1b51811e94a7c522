//! The adoption and the move of data.

use skein_common::{NodeId, Revision, ServiceId, instance::Slot};

use super::golden;
use crate::{
    Command, CommandKind,
    command::Actor,
    state::DataKind,
    storage::data_locations::{DataCommand, FoundData, VolumeMove},
    testing::EPOCH,
};

#[test]
fn commands_load() {
    let ([from, to], [service, source, target]) =
        ([1, 2].map(NodeId::from_random), ["db", "data", "/db"].map(str::to_owned));
    let (replicas, volumes) = (vec![(ServiceId::from_random(3), Slot::Number(1))], vec![source.clone()]);
    let commands = [
        DataCommand::Adopt(vec![FoundData {
            service,
            slot: 1,
            node: from,
            kind: DataKind::Volume,
            source,
            target,
        }]),
        DataCommand::Move(VolumeMove { replicas, volumes, from, to, revision: Revision(4), time: EPOCH }),
    ]
    .map(|command| Command::by(Actor::User, CommandKind::Data(command)));
    let bytes = golden("data_commands", 1, &skein_msgpack::to_vec(&commands).expect("encodes"));
    assert_eq!(skein_msgpack::from_slice::<Vec<Command>>(&bytes).expect("commands load"), commands);
}

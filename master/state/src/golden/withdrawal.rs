//! The withdrawal of nodes.

use skein_common::NodeId;

use super::golden;
use crate::{Command, CommandKind, command::Actor};

#[test]
fn commands_load() {
    let id = NodeId::from_random(1);
    let commands = [Some("full".to_owned()), None]
        .map(|cause| Command::by(Actor::User, CommandKind::WithdrawNode { id, cause }));
    let bytes = golden("withdrawal_commands", 1, &skein_msgpack::to_vec(&commands).expect("encodes"));
    assert_eq!(skein_msgpack::from_slice::<Vec<Command>>(&bytes).expect("commands load"), commands);
}

//! The restart of an instance.

use skein_common::{InstanceId, ServiceId};

use super::golden;
use crate::{Command, CommandKind, command::Actor};

#[test]
fn commands_load() {
    let [instance, successor] = [2, 3].map(InstanceId::from_random);
    let kind = CommandKind::RestartInstance { id: ServiceId::from_random(1), instance, successor };
    let commands = [Command::by(Actor::User, kind)];
    let bytes = golden("restart_commands", 1, &skein_msgpack::to_vec(&commands).expect("encodes"));
    assert_eq!(skein_msgpack::from_slice::<Vec<Command>>(&bytes).expect("commands load"), commands);
}

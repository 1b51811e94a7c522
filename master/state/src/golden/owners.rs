//! Owners, deferred rollouts of secrets, the privileges of version 0.3, and tokens in commands.

use std::sync::Arc;

use skein_common::{
    ConfigId, Revision,
    access::{Digest, Privilege, Role, User},
};

use super::golden;
use crate::{Command, CommandKind, access::AccessCommand, command::Actor, owners::NameKind};

fn commands() -> Vec<Command> {
    let privileges =
        [Privilege::Scheduling, Privilege::ResourceLimits, Privilege::LogDrivers, Privilege::MetricSources]
            .into();
    let user = User {
        name: "ann".to_owned(),
        role: Role::Deployer,
        stacks: ["shop".to_owned()].into(),
        privileges,
        restricted: false,
    };
    let secret = AccessCommand::SetSecret {
        id: ConfigId::from_random(1),
        name: "shop_key".to_owned(),
        labels: [].into(),
        sealed: b"sealed".to_vec().into(),
        fingerprint: Digest([2; 32]),
        create_only: false,
        defer_rollout: true,
        keeps_results: false,
        cluster_key: None,
    };
    let share = CommandKind::SetOwner {
        kind: NameKind::Host,
        name: "a.example".to_owned(),
        stacks: Some(user.stacks.clone()),
    };
    let deployer = Actor::Deployer { name: "ann".to_owned(), authorized_at: Revision(7) };
    vec![
        Command::by(deployer, CommandKind::DeleteConfig { id: ConfigId::from_random(1) }),
        Command::by(Actor::User, CommandKind::Access(secret)),
        Command::by(Actor::User, CommandKind::Access(AccessCommand::SetUser { user: Arc::new(user) })),
        Command::by(Actor::User, share),
    ]
}

#[test]
fn commands_load() {
    let bytes = golden("owner-commands", 1, &skein_msgpack::to_vec(&commands()).expect("encodes"));
    assert_eq!(skein_msgpack::from_slice::<Vec<Command>>(&bytes).expect("commands load"), commands());
}

#[test]
fn a_command_with_a_token_loads() {
    let user = User {
        name: "ann".to_owned(),
        role: Role::Operator,
        stacks: [].into(),
        privileges: [].into(),
        restricted: false,
    };
    let actor = Actor::TokenHolder { user: Arc::new(user), token: Digest([2; 32]) };
    let commands = [Command::by(actor, CommandKind::StopRebalance)];
    let bytes = golden("token_commands", 1, &skein_msgpack::to_vec(&commands).expect("encodes"));
    assert_eq!(skein_msgpack::from_slice::<Vec<Command>>(&bytes).expect("commands load"), commands);
}

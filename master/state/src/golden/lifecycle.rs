//! The commands that stop, start and remove stacks.

use std::{sync::Arc, time::Duration};

use skein_common::Revision;

use super::golden;
use crate::{
    Command, CommandKind,
    command::Actor,
    workloads::{
        deployments::DeployStack,
        lifecycle::{RemovalVerdict, RemoveOptions, StackAction, StackCommand, StartOptions},
    },
};

#[test]
fn commands_load() {
    let (names, timeout) = (|name: &str| [name.to_owned()], Some(Duration::from_secs(3)));
    let files = [("shop_conf".to_owned(), "files".to_owned())].into();
    let start = StartOptions { rerun: true, files, restart_on_failure: names("shop_web").into() };
    let remove =
        RemoveOptions { only_stopped: true, volumes: names("data").into(), images: names("app").into() };
    let actions = [
        StackAction::Stop,
        StackAction::Start(start.clone()),
        StackAction::Restart(start),
        StackAction::Remove(remove),
    ];
    let control = |action| {
        let command =
            StackCommand { stack: "shop".to_owned(), services: names("shop_web").into(), timeout, action };
        CommandKind::ControlStack(Arc::new(command))
    };
    let (removed, failures) = (names("data removed").into(), names("n2 is down").into());
    let others = [
        CommandKind::ConcludeRemoval(RemovalVerdict {
            stack: "shop".to_owned(),
            revision: Revision(4),
            removed,
            failures,
        }),
        CommandKind::DeployStack(Arc::new(DeployStack {
            stopped: names("shop_web").into(),
            ..DeployStack::default()
        })),
        CommandKind::DeployStack(Arc::new(DeployStack { stop_timeout: timeout, ..DeployStack::default() })),
    ];
    let commands: Vec<_> =
        actions.map(control).into_iter().chain(others).map(|kind| Command::by(Actor::User, kind)).collect();
    let bytes = golden("lifecycle_commands", 1, &skein_msgpack::to_vec(&commands).expect("encodes"));
    assert_eq!(skein_msgpack::from_slice::<Vec<Command>>(&bytes).expect("commands load"), commands);
}

#[test]
fn mode_changes_load() {
    let deploy = DeployStack { changes_modes: true, ..DeployStack::default() };
    let commands = vec![Command::by(Actor::User, CommandKind::DeployStack(Arc::new(deploy)))];
    let bytes = golden("mode_change_commands", 1, &skein_msgpack::to_vec(&commands).expect("encodes"));
    assert_eq!(skein_msgpack::from_slice::<Vec<Command>>(&bytes).expect("commands load"), commands);
}

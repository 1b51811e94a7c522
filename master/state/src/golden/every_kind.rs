//! The command kinds that the other files do not cover, and a test that no kind is missing.
//!
//! If `every_kind_of_command_is_stored` fails, add the new kind to a new list of commands with its own file.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Debug,
    path::Path,
    sync::Arc,
};

use serde::de::DeserializeOwned;
use skein_common::{
    ConfigId, NodeId, PoolId, Revision, ServiceId,
    access::{Digest, Privilege, Role, User},
    config::ConfigSpec,
    pool::ManualSize,
};

use super::golden;
use crate::{
    Command, CommandKind, FeatureLevel,
    access::{AccessCommand, SealedVersion, Token, TokenKind},
    command::{Actor, PoolChange, PoolStep, RecoveryCommand},
    storage::volume_backups::VolumeChange,
    testing::{EPOCH, pool},
};

const fn digest(number: u8) -> Digest {
    Digest([number; 32])
}

fn token(kind: TokenKind) -> Arc<Token> {
    let (note, expires_at) = ("why".to_owned(), Some(EPOCH));
    Arc::new(Token {
        digest: digest(1),
        kind,
        note,
        created_at: EPOCH,
        expires_at,
        join: Default::default(),
        session: None,
    })
}

fn access() -> Vec<AccessCommand> {
    let (node, user) = (NodeId::from_random(11), || "ann".to_owned());
    let (id, sealed, fingerprint) = (ConfigId::from_random(41), || b"sealed".to_vec().into(), digest(2));
    vec![
        AccessCommand::SetUser {
            user: Arc::new(User {
                name: user(),
                role: Role::Deployer,
                stacks: ["shop*".to_owned()].into(),
                privileges: [Privilege::BindMounts].into(),
                restricted: false,
            }),
        },
        AccessCommand::DeleteUser { name: user() },
        AccessCommand::CreateToken { token: token(TokenKind::Login { user: user() }) },
        AccessCommand::CreateToken {
            token: token(TokenKind::Node { uses_left: Some(1), name: "n1".to_owned() }),
        },
        AccessCommand::CreateToken { token: token(TokenKind::Master) },
        AccessCommand::RevokeToken { digest: digest(1) },
        AccessCommand::Login { token: digest(1), api: token(TokenKind::Api { user: user() }) },
        AccessCommand::JoinNode { token: digest(1), node, name: "n1".to_owned(), key: digest(3) },
        AccessCommand::RenewNodeKey { node, next: digest(4) },
        AccessCommand::ConfirmNodeKey { node, key: digest(4) },
        AccessCommand::SetSecret {
            id,
            name: "password".to_owned(),
            labels: [("team".to_owned(), "a".to_owned())].into(),
            sealed: sealed(),
            fingerprint,
            create_only: true,
            defer_rollout: false,
            keeps_results: false,
            cluster_key: Some(digest(5)),
        },
        AccessCommand::DeleteSecret { name: "password".to_owned() },
        AccessCommand::RequireTls,
        AccessCommand::ReplaceClusterKey {
            former: Some(digest(5)),
            former_unlock_key: Some(sealed()),
            new: digest(6),
            secrets: vec![SealedVersion { id, sealed: sealed(), fingerprint }],
            unlock_key: Some(sealed()),
        },
        AccessCommand::SetUnlockKey { cluster_key: Some(digest(6)), unlock_key: Some(sealed()) },
    ]
}

fn pools() -> Vec<CommandKind> {
    let (id, expected, provider_id) = (PoolId::from_random(51), Some(Revision(7)), || "i-1".to_owned());
    let changes = [
        PoolChange::Ask,
        PoolChange::Adopt { provider_id: provider_id() },
        PoolChange::Seen { provider_id: provider_id() },
        PoolChange::Join { node: NodeId::from_random(11) },
        PoolChange::GiveUp,
        PoolChange::Cordon,
        PoolChange::Keep,
        PoolChange::Drain,
        PoolChange::Delete,
        PoolChange::Gone,
        PoolChange::Fail,
        PoolChange::Recover,
    ];
    let step = |change| PoolStep { pool: id, node: "burst-1".to_owned(), change, reason: "why".to_owned() };
    vec![
        CommandKind::CreatePool { id, spec: Arc::new(pool("burst", 0, 3)) },
        CommandKind::UpdatePool { id, expected, spec: Arc::new(pool("burst", 1, 5)) },
        CommandKind::ScalePool { id, expected, size: Some(ManualSize { nodes: 2, until: EPOCH }) },
        CommandKind::PoolSteps { steps: changes.map(step).into() },
        CommandKind::DeletePool { id, expected, force: true },
    ]
}

fn commands() -> Vec<Command> {
    let (service, run, config) =
        (ServiceId::from_random(31), ServiceId::from_random(32), ConfigId::from_random(41));
    let labels = [("team".to_owned(), "a".to_owned())].into();
    let spec = ConfigSpec { name: "settings".to_owned(), labels, content: b"a = 1".to_vec().into() };
    let mut kinds = vec![
        CommandKind::RaiseLevel { level: FeatureLevel::SECOND },
        CommandKind::CompareStates { replaced: vec!["m2".to_owned()] },
        CommandKind::RunJob { id: service, expected: None, run },
        CommandKind::ControlSchedule { id: service, expected: Some(Revision(7)), suspend: true },
        CommandKind::CreateConfig { id: config, spec: Arc::new(spec) },
        CommandKind::DeleteConfig { id: config },
    ];
    kinds.extend(pools());
    kinds.extend(access().into_iter().map(CommandKind::Access));
    let actor = Actor::Person("ann".to_owned());
    kinds.into_iter().map(|kind| Command { request: None, at: EPOCH, actor: actor.clone(), kind }).collect()
}

#[test]
fn commands_load() {
    let expected = commands();
    let bytes = golden("commands", 4, &skein_msgpack::to_vec(&expected).expect("encodes"));
    let loaded: Vec<Command> = skein_msgpack::from_slice(&bytes).expect("commands load");
    assert_eq!(loaded, expected);
}

/// The commands in all golden files.
#[allow(clippy::disallowed_methods)] // Reading its own golden files is what this test is for.
fn stored() -> Vec<Command> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden");
    let files = std::fs::read_dir(folder).expect("golden files").map(|entry| entry.expect("a file").path());
    let files = files.filter(|file| file.to_string_lossy().contains("commands"));
    let load = |file| skein_msgpack::from_slice::<Vec<Command>>(&std::fs::read(file).expect("readable"));
    files.flat_map(|file| load(file).expect("commands load")).collect()
}

/// The names of all variants of an enum, which serde lists when it finds an unknown one.
fn variants<T: DeserializeOwned + Debug>() -> BTreeSet<String> {
    let unknown = skein_msgpack::to_vec(&"?").expect("encodes");
    let error = skein_msgpack::from_slice::<T>(&unknown).expect_err("no variant").to_string();
    let names: BTreeSet<_> = error.split('`').skip(1).step_by(2).map(str::to_owned).collect();
    assert!(names.contains("?") && names.len() > 2, "{error}");
    names.into_iter().filter(|name| name != "?").collect()
}

fn variant(value: &impl Debug) -> String {
    format!("{value:?}").chars().take_while(|letter| letter.is_alphanumeric()).collect()
}

#[test]
fn every_kind_of_command_is_stored() {
    let mut found: BTreeMap<&str, BTreeSet<String>> = BTreeMap::new();
    let mut find = |of, name| {
        found.entry(of).or_default().insert(name);
    };
    for Command { actor, kind, .. } in stored() {
        find("actor", variant(&actor));
        find("command", variant(&kind));
        match kind {
            CommandKind::Access(command) => find("access", variant(&command)),
            CommandKind::Recovery(command) => find("recovery", variant(&command)),
            CommandKind::Volumes(command) => find("volumes", variant(&command.change)),
            CommandKind::PoolSteps { steps } => {
                steps.iter().for_each(|step| find("pools", variant(&step.change)));
            }
            _ => {}
        }
    }
    let expected = BTreeMap::from([
        ("access", variants::<AccessCommand>()),
        ("actor", variants::<Actor>()),
        ("command", variants::<CommandKind>()),
        ("pools", variants::<PoolChange>()),
        ("recovery", variants::<RecoveryCommand>()),
        ("volumes", variants::<VolumeChange>()),
    ]);
    assert_eq!(found, expected);
}

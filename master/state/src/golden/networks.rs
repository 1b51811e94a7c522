//! The commands and the state of routed networks.

use std::sync::Arc;

use skein_common::{NodeId, ServiceId};

use super::golden;
use crate::{
    ClusterState, Command, CommandKind,
    command::Actor,
    invariant,
    networks::NetworkCommand,
    testing::{Cluster, in_networks, spec, tunnel},
};

fn kinds() -> [CommandKind; 5] {
    let name = || "data".to_owned();
    [
        CommandKind::ConfigureCluster {
            expected: None,
            config: Cluster::routed(0).state.settings.config.clone(),
        },
        CommandKind::Network(NetworkCommand::Create {
            name: name(),
            internal: true,
            stacks: ["shop".to_owned()].into(),
        }),
        CommandKind::CreateService {
            id: ServiceId::from_random(1),
            spec: Arc::new(in_networks(spec("db"), &["data"])),
        },
        CommandKind::Network(NetworkCommand::Report {
            node: NodeId::from_random(1),
            incarnation: 1,
            status: Some(tunnel(1)),
        }),
        CommandKind::Network(NetworkCommand::Delete { name: name() }),
    ]
}

#[test]
fn commands_load_and_need_the_third_level() {
    let commands = kinds().map(|kind| Command::by(Actor::User, kind));
    let bytes = golden("network_commands", 1, &skein_msgpack::to_vec(&commands).expect("encodes"));
    assert_eq!(skein_msgpack::from_slice::<Vec<Command>>(&bytes).expect("commands load"), commands);
}

#[test]
fn a_state_loads_and_a_replay_chooses_the_same_address() {
    let mut cluster = Cluster::routed(1);
    kinds().into_iter().for_each(|kind| _ = cluster.apply(kind));
    cluster.settle();
    let bytes = golden("network_state", 1, &skein_msgpack::to_vec(&cluster.state).expect("encodes"));
    let loaded = ClusterState::read_from(&mut bytes.as_slice()).expect("the state loads");
    assert_eq!(invariant::check(&loaded), []);
    assert!(loaded.network("data").is_some_and(|network| network.created && network.internal));
    let member =
        |state: &ClusterState| state.instances().find_map(|one| state.network_member(one)).expect("a member");
    assert_eq!(member(&loaded), member(&cluster.state));
}

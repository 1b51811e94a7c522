//! The pool commands of the fourth feature level.

use std::{sync::Arc, time::Duration};

use skein_common::{
    PoolId,
    cluster::ClusterConfig,
    pool::{HetznerProvider, HourlyCost, PoolObstacle, PoolPackage, PoolSpec, PoolsConfig, ProviderSpec},
};

use super::golden;
use crate::{
    Command, CommandKind,
    command::{Actor, PoolChange, PoolControl, PoolStep},
    testing::{EPOCH, pool},
};

fn commands() -> Vec<Command> {
    let (id, name) = (PoolId::from_random(51), || "burst-1".to_owned());
    let settings: [fn(&mut PoolSpec); 6] = [
        |spec| spec.provider = ProviderSpec::Hetzner(HetznerProvider::default()),
        |spec| spec.template = Default::default(),
        |spec| spec.exact_cost = Some(HourlyCost(5_600)),
        |spec| spec.package = Some(PoolPackage { url: "https://h/p".to_owned(), sha256: "a".repeat(64) }),
        |spec| spec.pace.repair_after = Some(Duration::ZERO),
        |spec| spec.pace.billing_period = Some(Duration::from_hours(1)),
    ];
    let changes = [
        PoolChange::Quote { cost: HourlyCost(5_600) },
        PoolChange::Measure,
        PoolChange::AskSuccessor { replaces: name() },
        PoolChange::Retire,
        PoolChange::Reject,
        PoolChange::Approve,
        PoolChange::Interrupt,
        PoolChange::Repair,
        PoolChange::Discard,
        PoolChange::Report { obstacle: PoolObstacle::Budget },
    ];
    let controls =
        [PoolControl::Replace, PoolControl::CancelReplacement, PoolControl::Check { node: name() }];
    let pools = PoolsConfig { max_hourly_cost: Some(HourlyCost(1_500_000)) };
    let config = Arc::new(ClusterConfig { pools, ..ClusterConfig::default() });
    let mut kinds = vec![CommandKind::ConfigureCluster { expected: None, config }];
    kinds.extend(settings.map(|set| {
        let mut spec = pool("burst", 0, 3);
        set(&mut spec);
        CommandKind::CreatePool { id, spec: Arc::new(spec) }
    }));
    kinds.extend(changes.map(|change| CommandKind::PoolSteps {
        steps: vec![PoolStep { pool: id, node: name(), change, reason: "why".to_owned() }],
    }));
    kinds.extend(controls.map(|control| CommandKind::ControlPool { id, control }));
    kinds.into_iter().map(|kind| Command { request: None, at: EPOCH, actor: Actor::User, kind }).collect()
}

#[test]
fn commands_load() {
    let expected = commands();
    let bytes = golden("pool-commands", 1, &skein_msgpack::to_vec(&expected).expect("encodes"));
    assert_eq!(skein_msgpack::from_slice::<Vec<Command>>(&bytes).expect("commands load"), expected);
}

#[test]
fn commands_about_vanished_machines_load() {
    let expected = [PoolChange::Vanish, PoolChange::Reappear].map(|change| {
        let (pool, node) = (PoolId::from_random(51), "burst-1".to_owned());
        let steps = vec![PoolStep { pool, node, change, reason: "why".to_owned() }];
        Command { request: None, at: EPOCH, actor: Actor::User, kind: CommandKind::PoolSteps { steps } }
    });
    let bytes = golden("pool-commands", 2, &skein_msgpack::to_vec(&expected).expect("encodes"));
    assert_eq!(skein_msgpack::from_slice::<Vec<Command>>(&bytes).expect("commands load"), expected);
}

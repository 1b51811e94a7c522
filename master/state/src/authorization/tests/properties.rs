//! A deployer issues random commands next to other stacks, with the real planner.
//!
//! The checks do not use the table of owners. They compute what containers would mount, and which service would receive
//! a request or a DNS query.

use std::{fmt::Write as _, sync::Arc, time::Duration};

use skein_common::{
    ConfigId,
    config::ConfigSpec,
    random::SplitMix64,
    service::{Generation, rollout::RolloutControl},
};

use super::tenants::labels;
use crate::{
    ClusterState, CommandKind, FeatureLevel, access::AccessCommand, invariant, owners::NameKind,
    testing::Cluster,
};

const STACKS: &str = "shop shop shop shop shop shop shop bank shop_eu Shop";
const SERVICES: &str =
    "shop_a shop_b shop_c shop_a shop_b shop_c bank_db db.bank shop_eu_db shop_EU_db shop_api.example";
const FILES: &str = "shop_key shop_key shop_cert bank_key shop_eu_key shop_eu_new";
const SETTINGS: &str = "image=web:2 image=web:3 replicas=3 gib=1 gib=5 gib=5 priority=100 priority=10 away=bank_db \
    away=shop_b volume=shop_data volume=bank_data volume=shop_eu_data1 volume=shop_{{.Service.Labels.x}} x=eu_data1 \
    volume=shop_{{.Node.Labels.unset}}eu_data1 bind=/srv secret=shop_key secret=bank_key secret=shop_eu_key \
    route=shop.example/ route=bank.example/login route=a.eu.example/ route=/login route=*.example/ port=8000 \
    port=9000 on_failure=rollback";

fn pick(random: &mut SplitMix64, words: &'static str) -> &'static str {
    let words: Vec<_> = words.split_whitespace().collect();
    words[random.index(words.len())]
}

fn random_command(cluster: &mut Cluster, random: &mut SplitMix64) -> CommandKind {
    let ids: Vec<_> = cluster.state.services().map(|service| service.id).collect();
    let (id, expected) = (ids[random.index(ids.len())], None);
    let (stack, name) = (pick(random, STACKS), pick(random, FILES).to_owned());
    let control = |control| CommandKind::ControlRollout { id, expected, control };
    match random.below(20) {
        0 => CommandKind::ScaleService { id, expected, replicas: [0, 4][random.index(2)], stops: true },
        1 => CommandKind::DeleteService { id, expected },
        2 => control(RolloutControl::Undo { to: None }),
        3 => control(RolloutControl::Undo { to: Some(Generation(1)) }),
        4 => control([RolloutControl::Pause, RolloutControl::Resume][random.index(2)]),
        5 => cluster.new_secret(stack, &name),
        6 => CommandKind::Access(AccessCommand::DeleteSecret { name }),
        7 => {
            let spec = Arc::new(ConfigSpec { name, labels: labels(stack), content: vec![1].into() });
            CommandKind::CreateConfig { id: ConfigId::from_random(cluster.bits()), spec }
        }
        8 => CommandKind::SetOwner {
            kind: NameKind::Host,
            name: "bank.example".to_owned(),
            stacks: Some([stack.to_owned()].into()),
        },
        _ => {
            let settings: Vec<_> = (0..random.below(4)).map(|_| pick(random, SETTINGS)).collect();
            cluster.deployment(&format!("{stack} {} {}", pick(random, SERVICES), settings.join(" ")))
        }
    }
}

/// Everything about the other stacks that must not change.
fn neighbors(state: &ClusterState) -> String {
    let mut view = String::new();
    for service in state.services().filter(|service| service.spec.stack() != "shop") {
        let instances: Vec<_> = state.instances_of(service.id).collect();
        writeln!(view, "{service:?} {instances:?} {:?}", state.repelled_by(&service.spec.name, service.id))
            .unwrap();
    }
    for name in ["bank_key", "shop_eu_key", "shop_eu_new"] {
        writeln!(view, "{:?} {:?}", state.access.secrets.get(name), state.config_by_name(name)).unwrap();
    }
    for service in state.services() {
        let spec = &service.spec;
        if ["bank_db", "db.bank", "shop_eu_db", "shop_api.example"].contains(&&*spec.name.to_lowercase()) {
            writeln!(view, "{} answers DNS queries", spec.name).unwrap();
        }
        for host in ["bank.example", "a.eu.example"] {
            for route in spec.routes.iter().filter(|route| host.ends_with(route.host.trim_start_matches('*')))
            {
                writeln!(view, "{} serves {host}{}", spec.name, route.path).unwrap();
            }
        }
        for container in
            state.instances_of(service.id).filter_map(|one| Some(state.names_of(one)?.container()))
        {
            let mounts = container.mounts.iter().map(|mount| &mount.source);
            for source in mounts.chain(container.configs.iter().map(|file| &file.config)) {
                if ["bank_data", "shop_eu_data1", "/srv", "bank_key", "shop_eu_key"]
                    .contains(&source.as_str())
                {
                    writeln!(view, "{} reads {source}", spec.name).unwrap();
                }
            }
        }
    }
    view
}

#[test]
fn random_commands_of_a_deployer_never_change_other_stacks() {
    let (mut accepted, mut harmful) = (0, 0);
    for seed in 0..20 {
        let mut random = SplitMix64::new(seed);
        let mut cluster =
            Cluster::with_deployer(if seed % 4 == 0 { FeatureLevel::SECOND } else { FeatureLevel::THIRD });
        cluster.add_secret("bank", "bank_key");
        cluster.add_secret("shop_eu", "shop_eu_key");
        cluster.deploy("bank bank_db volume=bank_data secret=bank_key port=8000");
        cluster.deploy("bank bank_web replicas=2 gib=5 route=bank.example/");
        cluster.deploy(
            "shop_eu shop_eu_db volume=shop_eu_data{{.Task.Slot}} secret=shop_eu_key route=*.eu.example/",
        );
        // An operator has taken these away.
        cluster.deploy("shop shop_a bind=/srv secret=bank_key volume=bank_data priority=100 gib=5");
        cluster.deploy("shop shop_a");
        cluster.settle();
        let before = neighbors(&cluster.state);
        for _ in 0..100 {
            let command = random_command(&mut cluster, &mut random);
            let is_allowed = cluster.verdict_on(&command) == "allowed";
            let mut next = cluster.clone();
            // Denied commands are applied to a copy for one seed, to show that the checks detect harm.
            if !(is_allowed || seed == 0) || next.apply(command.clone()).outcome.is_err() {
                continue;
            }
            next.pass(Duration::from_secs(10));
            next.settle();
            if is_allowed {
                assert_eq!(neighbors(&next.state), before, "seed {seed}: {command:?}");
                (cluster, accepted) = (next, accepted + 1);
            } else if neighbors(&next.state) != before {
                harmful += 1;
            }
        }
        assert_eq!(invariant::check(&cluster.state), []);
    }
    assert!(accepted > 300 && harmful > 30, "{accepted} accepted, {harmful} harmful");
}

//! Tests the role and the stack that each command requires.

mod boundaries;
mod images;
mod properties;
mod runs;
mod tenants;

use std::{collections::BTreeSet, sync::Arc};

use skein_common::{
    ConfigId, NodeId, PoolId,
    config::ConfigSpec,
    service::{
        Mount, MountKind, MountOptions, PortPublishing, PortSpec, Protocol, ServiceSpec,
        rollout::RolloutControl,
    },
};

use super::*;
use crate::testing::{Cluster, replicated};

fn caller(role: Role) -> Caller {
    let is_deployer = role == Role::Deployer;
    let stacks = is_deployer.then(|| "shop".to_owned()).into_iter().collect();
    Caller::User(
        User { name: "anna".to_owned(), role, stacks, privileges: BTreeSet::new(), restricted: false }.into(),
    )
}

fn spec(stack: &str) -> ServiceSpec {
    let mut spec = replicated(&format!("{stack}_web"), 1);
    spec.labels.insert(STACK_LABEL.to_owned(), stack.to_owned());
    spec
}

fn created(cluster: &mut Cluster, number: u64, spec: ServiceSpec) -> ServiceId {
    let id = ServiceId::from_random(number);
    let outcome = cluster.apply(CommandKind::CreateService { id, spec: Arc::new(spec) }).outcome;
    assert!(outcome.is_ok(), "{outcome:?}");
    id
}

#[test]
fn a_deployer_changes_services_of_its_stacks_only() {
    let mut cluster = Cluster::new(1);
    let (own, other) = (created(&mut cluster, 1, spec("shop")), created(&mut cluster, 2, spec("bank")));
    let alone = created(&mut cluster, 3, replicated("alone", 1));
    let update = |id, spec| CommandKind::UpdateService { id, expected: None, spec: Arc::new(spec) };
    let create = |spec| CommandKind::CreateService { id: ServiceId::from_random(9), spec: Arc::new(spec) };
    for (kind, expected) in [
        (create(spec("shop")), true),
        (create(spec("bank")), false),
        (create(replicated("new", 1)), false),
        (update(own, spec("shop")), true),
        // A service cannot be taken from one stack into another.
        (update(own, spec("bank")), false),
        (update(other, spec("shop")), false),
        (CommandKind::ScaleService { id: own, expected: None, replicas: 2, stops: true }, true),
        (CommandKind::ScaleService { id: other, expected: None, replicas: 2, stops: true }, false),
        (CommandKind::DeleteService { id: alone, expected: None }, false),
    ] {
        let allowed = |role| authorize(&caller(role), &cluster.state, &kind).is_ok();
        assert_eq!(allowed(Role::Deployer), expected, "{kind:?}");
        assert!(allowed(Role::Operator) && !allowed(Role::Viewer), "{kind:?}");
    }
    assert!(authorize_exec(&caller(Role::Deployer), &cluster.state, own).is_ok());
    assert!(authorize_exec(&caller(Role::Deployer), &cluster.state, other).is_err());
    assert!(authorize_exec(&caller(Role::Viewer), &cluster.state, own).is_err());
}

#[test]
fn each_command_kind_requires_its_minimum_role() {
    let mut cluster = Cluster::new(1);
    let config = |number, stack: Option<&str>| CommandKind::CreateConfig {
        id: ConfigId::from_random(number),
        spec: Arc::new(ConfigSpec {
            name: format!("shop_config{number}"),
            labels: stack.map(|stack| (STACK_LABEL.to_owned(), stack.to_owned())).into_iter().collect(),
            content: vec![1].into(),
        }),
    };
    for (number, stack, is_own) in [(1, Some("shop"), true), (2, Some("bank"), false), (3, None, false)] {
        let created_spec = stack.map_or_else(|| replicated("alone", 1), spec);
        let id = created(&mut cluster, number, created_spec);
        let create_config = config(number, stack);
        cluster.apply(create_config.clone());
        let expected = None;
        for kind in [
            CommandKind::ScaleService { id, expected, replicas: 2, stops: false },
            CommandKind::DeleteService { id, expected },
            CommandKind::ControlRollout { id, expected, control: RolloutControl::Pause },
            CommandKind::RunJob { id, expected, run: id },
            CommandKind::RunOneOff { id, run: id, one_off: Arc::default() },
            CommandKind::ControlSchedule { id, expected, suspend: true },
            create_config,
            CommandKind::DeleteConfig { id: ConfigId::from_random(number) },
        ] {
            let least = if is_own { Role::Deployer } else { Role::Operator };
            check_least_role(&cluster, &kind, least);
        }
    }
    let (id, node, expected) = (PoolId::from_random(1), NodeId::from_random(1), None);
    for kind in [
        CommandKind::UpdateNode { id: node, expected, availability: None, labels: None, drain_within: None },
        CommandKind::DeleteNode { id: node, expected, force: true },
        CommandKind::ConfigureCluster { expected, config: Arc::default() },
        CommandKind::StopRebalance,
        CommandKind::ScalePool { id, expected, size: None },
        CommandKind::DeletePool { id, expected, force: true },
        CommandKind::ConfigureAlerts { expected, config: Arc::default() },
    ] {
        check_least_role(&cluster, &kind, Role::Operator);
    }
    let digest = skein_common::access::Digest([1; 32]);
    for command in [
        AccessCommand::DeleteUser { name: "anna".to_owned() },
        AccessCommand::RevokeToken { digest },
        AccessCommand::RequireTls,
        AccessCommand::SetUnlockKey { cluster_key: None, unlock_key: None },
    ] {
        check_least_role(&cluster, &CommandKind::Access(command), Role::Admin);
    }
}

/// Checks that this role may propose the command, and no lower one.
fn check_least_role(cluster: &Cluster, kind: &CommandKind, least: Role) {
    for role in [Role::Viewer, Role::Deployer, Role::Operator, Role::Admin] {
        let is_allowed = authorize(&caller(role), &cluster.state, kind).is_ok();
        assert_eq!(is_allowed, role >= least, "{role:?} {kind:?}");
    }
}

#[test]
fn deployer_cannot_gain_privileged_node_access() {
    let mut cluster = Cluster::new(1);
    let mount = |kind, driver_options: &[(&str, &str)]| Mount {
        kind,
        source: "/".to_owned(),
        target: "/host".to_owned(),
        read_only: false,
        options: MountOptions {
            driver_options: driver_options.iter().map(|&(k, v)| (k.into(), v.into())).collect(),
            ..MountOptions::default()
        },
    };
    let with = |change: &dyn Fn(&mut ServiceSpec)| {
        let mut spec = spec("shop");
        change(&mut spec);
        spec
    };
    let host =
        PortSpec { container_port: 80, protocol: Protocol::Tcp, publish: PortPublishing::Host { port: 80 } };
    let cases = [
        (with(&|spec| spec.container.mounts = vec![mount(MountKind::Bind, &[])]), Privilege::BindMounts),
        (
            with(&|spec| {
                spec.container.mounts = vec![mount(MountKind::Volume, &[("device", "/dev/sda")])];
            }),
            Privilege::BindMounts,
        ),
        (with(&|spec| spec.container.cap_add = vec!["SYS_ADMIN".to_owned()]), Privilege::Capabilities),
        (with(&|spec| spec.ports = vec![host]), Privilege::HostNetwork),
        (
            with(&|spec| {
                drop(spec.container.sysctls.insert("net.core.somaxconn".to_owned(), "9".to_owned()));
            }),
            Privilege::Sysctls,
        ),
    ];
    for (spec, privilege) in cases {
        let id = ServiceId::from_random(9);
        let create = CommandKind::CreateService { id, spec: Arc::new(spec.clone()) };
        let Err(AuthorizationDenied::Privilege { privilege: missing, .. }) =
            authorize(&caller(Role::Deployer), &cluster.state, &create)
        else {
            panic!("{privilege:?} was not noticed");
        };
        assert_eq!(missing, privilege);
        let Caller::User(mut user) = caller(Role::Deployer) else { unreachable!() };
        std::sync::Arc::make_mut(&mut user).privileges.insert(privilege);
        assert!(authorize(&Caller::User(user), &cluster.state, &create).is_ok());
    }
    // An operator mounted a host directory into the service; its deployer may still update the image.
    let folder = with(&|spec| spec.container.mounts = vec![mount(MountKind::Bind, &[])]);
    let id = created(&mut cluster, 1, folder.clone());
    let mut newer = folder;
    newer.container.image = "web:2".to_owned();
    let update = |spec: &ServiceSpec| {
        let update = CommandKind::UpdateService { id, expected: None, spec: Arc::new(spec.clone()) };
        authorize(&caller(Role::Deployer), &cluster.state, &update)
    };
    assert!(update(&newer).is_ok());
    newer.container.mounts[0].source = "/etc".to_owned();
    assert!(update(&newer).is_err(), "another folder is another matter");
    for (volume, expected) in [("shop_data", true), ("bank_data", false)] {
        let mut spec = spec("shop");
        spec.container.mounts = vec![Mount { source: volume.to_owned(), ..mount(MountKind::Volume, &[]) }];
        assert_eq!(update(&spec).is_ok(), expected, "{volume}");
    }
}

#[test]
fn secrets_and_configs_belong_to_stacks() {
    let mut cluster = Cluster::new(1);
    let set = |name: &str, stack: &str| {
        CommandKind::Access(AccessCommand::SetSecret {
            id: ConfigId::from_random(5),
            name: name.to_owned(),
            labels: std::collections::BTreeMap::from([(STACK_LABEL.to_owned(), stack.to_owned())]),
            sealed: vec![1].into(),
            fingerprint: skein_common::access::Digest([1; 32]),
            create_only: false,
            defer_rollout: false,
            keeps_results: false,
            cluster_key: None,
        })
    };
    let deployer = caller(Role::Deployer);
    cluster.apply(set("shop_x_db", "shop_x"));
    for (name, stack, expected) in [
        ("shop_db", "shop", true),
        ("shop_db", "bank", false),
        // Another stack may refer to this name.
        ("bank_db", "shop", false),
        ("db", "shop", false),
        // The name fits, but the secret belongs to the stack shop_x.
        ("shop_x_db", "shop", false),
        ("shop_x_db", "shop_x", false),
    ] {
        let allowed = authorize(&deployer, &cluster.state, &set(name, stack)).is_ok();
        assert_eq!(allowed, expected, "{name} {stack}");
    }
    cluster.apply(set("bank_db", "bank"));
    let mut thief = spec("shop");
    thief.container.configs = vec![skein_common::config::ConfigMount {
        config: "bank_db".to_owned(),
        id: None,
        target: String::new(),
        uid: 0,
        gid: 0,
        mode: None,
        template: false,
        secret: true,
    }];
    let create = CommandKind::CreateService { id: ServiceId::from_random(1), spec: Arc::new(thief) };
    assert!(authorize(&deployer, &cluster.state, &create).is_err(), "it would read another stack's secret");
    assert!(authorize(&caller(Role::Operator), &cluster.state, &create).is_ok());
}

#[test]
fn users_and_nodes_cannot_propose_commands_outside_their_role() {
    let cluster = Cluster::new(1);
    let observe = CommandKind::Observe { reports: Vec::new() };
    assert_eq!(authorize(&caller(Role::Admin), &cluster.state, &observe), Err(AuthorizationDenied::Internal));
    let node = Caller::Node(NodeId::from_random(1));
    assert_eq!(
        authorize(&node, &cluster.state, &CommandKind::StopRebalance),
        Err(AuthorizationDenied::Internal)
    );
    let user = AccessCommand::DeleteUser { name: "anna".to_owned() };
    let delete = CommandKind::Access(user);
    assert!(matches!(
        authorize(&caller(Role::Operator), &cluster.state, &delete),
        Err(AuthorizationDenied::Role { role: Role::Admin, .. })
    ));
    for trusted in [Caller::Root, Caller::Anybody, caller(Role::Admin)] {
        assert!(authorize(&trusted, &cluster.state, &delete).is_ok());
    }
}

#[test]
fn only_an_admin_allows_host_access() {
    let config =
        Arc::new(skein_common::cluster::ClusterConfig { allow_host_access: true, ..Default::default() });
    let allow = CommandKind::ConfigureCluster { expected: None, config };
    let mut cluster = Cluster::new(0);
    check_least_role(&cluster, &allow, Role::Admin);
    cluster.accept(allow.clone());
    check_least_role(&cluster, &allow, Role::Operator);
}

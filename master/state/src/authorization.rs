//! Decides whether a caller may propose a command.
//!
//! Invariant: the `match` over command kinds is exhaustive, so a new kind without a rule does not compile. A deployer
//! needs permission for an object's stack both before *and* after the change.
//!
//! See `skein.v1.access` in the API descriptors for the role that a call requires before its command is known.

use std::collections::BTreeSet;

use skein_common::{
    ServiceId,
    access::{Caller, Privilege, Role, User},
    config::ConfigSpec,
    service::{Mount, MountKind, PortPublishing, STACK_LABEL, ServiceSpec},
};

use crate::{
    ClusterState, CommandKind,
    access::{AccessCommand, Secret},
};

/// Why a caller is denied. The message states the missing permission.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AuthorizationDenied {
    #[error(
        "{caller} does not have the {} role: an admin can grant it with skein user add {caller} --role {}",
        name(*.role), name(*.role)
    )]
    Role { caller: String, role: Role },
    #[error(
        "{caller} may not change {object}, which belongs to {}: an admin can grant stacks with skein user add",
        .stack.as_ref().map_or_else(|| "no stack".to_owned(), |stack| format!("the stack {stack}"))
    )]
    Stack { caller: String, object: String, stack: Option<String> },
    #[error(
        "{caller} may not use {} in service {service}, because that grants privileged access to the node: \
         an admin can allow {} with skein user add", setting(*.privilege), flag(*.privilege)
    )]
    Privilege { caller: String, service: String, privilege: Privilege },
    #[error("only masters may issue this command")]
    Internal,
}

/// A role as users write it.
#[must_use]
pub const fn name(role: Role) -> &'static str {
    match role {
        Role::Viewer => "viewer",
        Role::Deployer => "deployer",
        Role::Operator => "operator",
        Role::Admin => "admin",
    }
}

/// A privilege as users write it.
#[must_use]
pub const fn flag(privilege: Privilege) -> &'static str {
    match privilege {
        Privilege::BindMounts => "bind-mounts",
        Privilege::Capabilities => "capabilities",
        Privilege::HostNetwork => "host-network",
        Privilege::Sysctls => "sysctls",
    }
}

const fn setting(privilege: Privilege) -> &'static str {
    match privilege {
        Privilege::BindMounts => "host directories or volumes of other stacks",
        Privilege::Capabilities => "capabilities",
        Privilege::HostNetwork => "host ports",
        Privilege::Sysctls => "sysctls",
    }
}

/// The permission that a command requires.
enum RequiredPermission<'a> {
    Role(Role),
    /// A service as it is, as it will be, or both.
    Service {
        id: Option<ServiceId>,
        becomes: Option<&'a ServiceSpec>,
    },
    /// Something else that belongs to a stack; `None` = to none.
    Stack {
        object: String,
        stack: Option<String>,
    },
    /// Only masters and agents issue this command, not users.
    Internal,
}

/// Decides whether the caller may propose the command.
///
/// # Errors
/// [`AuthorizationDenied`] describes the permission that the caller lacks.
pub fn authorize(
    caller: &Caller,
    state: &ClusterState,
    kind: &CommandKind,
) -> Result<(), AuthorizationDenied> {
    let user = match caller {
        Caller::Anybody | Caller::Root => return Ok(()),
        Caller::User(user) => user,
        Caller::Node(_) | Caller::Unknown => return Err(AuthorizationDenied::Internal),
    };
    match need(state, kind) {
        RequiredPermission::Internal => Err(AuthorizationDenied::Internal),
        RequiredPermission::Role(role) if user.role >= role => Ok(()),
        RequiredPermission::Role(role) => Err(AuthorizationDenied::Role { caller: user.name.clone(), role }),
        RequiredPermission::Stack { object, stack } => in_stack(user, object, stack.as_deref()),
        RequiredPermission::Service { id, becomes } => service(user, state, id, becomes),
    }
}

/// Decides whether the caller may run commands in the containers of a service.
///
/// # Errors
/// [`AuthorizationDenied`] describes the permission that the caller lacks.
pub fn authorize_exec(
    caller: &Caller,
    state: &ClusterState,
    id: ServiceId,
) -> Result<(), AuthorizationDenied> {
    match caller {
        Caller::Anybody | Caller::Root => Ok(()),
        Caller::User(user) => service(user, state, Some(id), None),
        Caller::Node(_) | Caller::Unknown => Err(AuthorizationDenied::Internal),
    }
}

/// The object that a command changes, for the audit log.
#[must_use]
pub fn object(state: &ClusterState, kind: &CommandKind) -> String {
    let node = |id| format!("node {}", state.node_name(id));
    match (need(state, kind), kind) {
        (RequiredPermission::Stack { object, .. }, _) => object,
        (RequiredPermission::Service { id, becomes }, _) => {
            let present = id.and_then(|id| state.service(id)).map(|service| service.spec.name.as_str());
            format!("service {}", present.or(becomes.map(|spec| spec.name.as_str())).unwrap_or_default())
        }
        (_, CommandKind::UpdateNode { id, .. } | CommandKind::DeleteNode { id, .. }) => node(*id),
        (_, CommandKind::CreatePool { spec, .. } | CommandKind::UpdatePool { spec, .. }) => {
            format!("pool {}", spec.name)
        }
        (_, CommandKind::Access(AccessCommand::SetUser { user })) => format!("user {}", user.name),
        (_, CommandKind::Access(AccessCommand::DeleteUser { name })) => format!("user {name}"),
        (_, CommandKind::Access(AccessCommand::RevokeToken { digest })) => {
            format!("token {}", digest.short())
        }
        (_, CommandKind::Access(AccessCommand::CreateToken { token })) => {
            format!("token {}", token.digest.short())
        }
        (_, CommandKind::Access(AccessCommand::ReplaceClusterKey { new, .. })) => {
            format!("cluster key {}", new.short())
        }
        _ => String::new(),
    }
}

fn need<'a>(state: &ClusterState, kind: &'a CommandKind) -> RequiredPermission<'a> {
    match kind {
        CommandKind::CreateService { id: _, spec } => {
            RequiredPermission::Service { id: None, becomes: Some(spec) }
        }
        CommandKind::UpdateService { id, expected: _, spec } => {
            RequiredPermission::Service { id: Some(*id), becomes: Some(spec) }
        }
        CommandKind::ScaleService { id, .. }
        | CommandKind::DeleteService { id, .. }
        | CommandKind::ControlRollout { id, .. }
        | CommandKind::RunJob { id, .. }
        | CommandKind::ControlSchedule { id, .. } => {
            RequiredPermission::Service { id: Some(*id), becomes: None }
        }
        CommandKind::CreateConfig { id: _, spec } => config(spec),
        CommandKind::DeleteConfig { id } => match state.config(*id) {
            Some(known) => config(&known.spec),
            // The command is rejected anyway.
            None => RequiredPermission::Role(Role::Deployer),
        },
        CommandKind::UpdateNode { .. }
        | CommandKind::DeleteNode { .. }
        | CommandKind::ConfigureCluster { .. }
        | CommandKind::Rebalance { .. }
        | CommandKind::StopRebalance
        | CommandKind::CreatePool { .. }
        | CommandKind::UpdatePool { .. }
        | CommandKind::ScalePool { .. }
        | CommandKind::DeletePool { .. }
        | CommandKind::ConfigureAlerts { .. }
        | CommandKind::CreateSilence { .. }
        | CommandKind::ExpireSilence { .. } => RequiredPermission::Role(Role::Operator),
        CommandKind::Access(command) => access(state, command),
        CommandKind::Recovery(_) => RequiredPermission::Role(Role::Admin),
        CommandKind::FormCluster { .. }
        | CommandKind::RaiseLevel { .. }
        | CommandKind::CompareStates { .. }
        | CommandKind::RegisterNode { .. }
        | CommandKind::Observe { .. }
        | CommandKind::JudgeNodes { .. }
        | CommandKind::Plan(_)
        | CommandKind::Autoscale { .. }
        | CommandKind::RecordDemand { .. }
        | CommandKind::PoolSteps { .. }
        | CommandKind::Alerts(_)
        | CommandKind::Volumes(_) => RequiredPermission::Internal,
    }
}

fn access(state: &ClusterState, command: &AccessCommand) -> RequiredPermission<'static> {
    match command {
        AccessCommand::SetUser { .. }
        | AccessCommand::DeleteUser { .. }
        | AccessCommand::CreateToken { .. }
        | AccessCommand::RevokeToken { .. }
        | AccessCommand::RequireTls
        | AccessCommand::ReplaceClusterKey { .. }
        | AccessCommand::SetUnlockKey { .. } => RequiredPermission::Role(Role::Admin),
        AccessCommand::SetSecret { name, labels, .. } => {
            let present = state.access.secrets.get(name).map(|secret| stack_of(secret));
            let stack = present.unwrap_or_else(|| labels.get(STACK_LABEL).cloned());
            // Secrets of a stack are named STACK_NAME, as configs are. Another stack may refer to any other name.
            let stack = stack.filter(|stack| name.starts_with(&format!("{stack}_")));
            let stays = labels.get(STACK_LABEL).is_none_or(|new| Some(new) == stack.as_ref());
            RequiredPermission::Stack { object: format!("secret {name}"), stack: stack.filter(|_| stays) }
        }
        AccessCommand::DeleteSecret { name } => {
            let stack = state.access.secrets.get(name).and_then(|secret| stack_of(secret));
            RequiredPermission::Stack { object: format!("secret {name}"), stack }
        }
        // Masters propose these after they have checked the token or the key of the caller.
        AccessCommand::Login { .. }
        | AccessCommand::JoinNode { .. }
        | AccessCommand::RenewNodeKey { .. }
        | AccessCommand::ConfirmNodeKey { .. } => RequiredPermission::Internal,
    }
}

fn stack_of(secret: &Secret) -> Option<String> {
    secret.labels.get(STACK_LABEL).cloned()
}

fn config(spec: &ConfigSpec) -> RequiredPermission<'static> {
    let stack = spec.labels.get(STACK_LABEL).cloned();
    RequiredPermission::Stack { object: format!("config {}", spec.name), stack }
}

fn in_stack(user: &User, object: String, stack: Option<&str>) -> Result<(), AuthorizationDenied> {
    if user.deploys(stack) {
        Ok(())
    } else {
        Err(AuthorizationDenied::Stack { caller: user.name.clone(), object, stack: stack.map(str::to_owned) })
    }
}

fn service(
    user: &User,
    state: &ClusterState,
    id: Option<ServiceId>,
    becomes: Option<&ServiceSpec>,
) -> Result<(), AuthorizationDenied> {
    let present = id.and_then(|id| state.service(id)).map(|service| service.spec.as_ref());
    for spec in present.into_iter().chain(becomes) {
        let stack = Some(spec.stack()).filter(|stack| !stack.is_empty());
        in_stack(user, format!("service {}", spec.name), stack)?;
    }
    let Some(spec) = becomes.filter(|_| user.role < Role::Operator) else { return Ok(()) };
    secrets(user, state, present, spec)?;
    // Settings that an operator gave the service may stay, exactly as they are.
    let missing = privileges(&added(present, spec)).into_iter().find(|one| !user.privileges.contains(one));
    match missing {
        None => Ok(()),
        Some(privilege) => Err(AuthorizationDenied::Privilege {
            caller: user.name.clone(),
            service: spec.name.clone(),
            privilege,
        }),
    }
}

/// The service without the settings that it had before.
fn added(present: Option<&ServiceSpec>, spec: &ServiceSpec) -> ServiceSpec {
    let mut added = spec.clone();
    if let Some(old) = present {
        added.container.mounts.retain(|mount| !old.container.mounts.contains(mount));
        added.container.cap_add.retain(|capability| !old.container.cap_add.contains(capability));
        added.container.sysctls.retain(|name, value| old.container.sysctls.get(name) != Some(value));
        added.ports.retain(|port| !old.ports.contains(port));
    }
    added
}

/// A deployer could read a secret by mounting it into a service of its own. A secret that only a route uses, such as a
/// private key, is not readable in the containers either.
fn secrets(
    user: &User,
    state: &ClusterState,
    present: Option<&ServiceSpec>,
    spec: &ServiceSpec,
) -> Result<(), AuthorizationDenied> {
    let mounts = |spec: &ServiceSpec, name: &str| {
        spec.container.configs.iter().any(|mount| mount.secret && mount.config == name)
    };
    let had = |name: &str| {
        present.is_some_and(|old| old.uses_secret(name) && (mounts(old, name) || !mounts(spec, name)))
    };
    let mut new =
        state.access.secrets.values().filter(|secret| spec.uses_secret(&secret.name) && !had(&secret.name));
    new.try_for_each(|secret| in_stack(user, format!("secret {}", secret.name), stack_of(secret).as_deref()))
}

/// The service's settings that give its containers privileged access to their node, or to the data of other stacks.
#[must_use]
pub fn privileges(spec: &ServiceSpec) -> BTreeSet<Privilege> {
    let container = &spec.container;
    let own = format!("{}_", spec.stack());
    let is_foreign = |mount: &Mount| match mount.kind {
        MountKind::Bind => true,
        // Options can mount any directory or device of the node, and other drivers may do the same. A volume whose name
        // does not start with the stack's name may belong to another stack.
        MountKind::Volume => {
            !mount.options.driver_options.is_empty()
                || !matches!(mount.options.driver.as_str(), "" | "local")
                || !(mount.source.is_empty() || mount.source.starts_with(&own))
        }
        MountKind::Tmpfs => false,
    };
    let is_host = |publish: &PortPublishing| matches!(publish, PortPublishing::Host { .. });
    let found = [
        (Privilege::BindMounts, container.mounts.iter().any(is_foreign)),
        (Privilege::Capabilities, !container.cap_add.is_empty()),
        (Privilege::HostNetwork, spec.ports.iter().any(|port| is_host(&port.publish))),
        (Privilege::Sysctls, !container.sysctls.is_empty()),
    ];
    found.into_iter().filter_map(|(privilege, used)| used.then_some(privilege)).collect()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use skein_common::{
        ConfigId, NodeId, PoolId,
        rollout::RolloutControl,
        service::{MountOptions, PortSpec, Protocol},
    };

    use super::*;
    use crate::testing::{Cluster, replicated};

    fn caller(role: Role) -> Caller {
        let is_deployer = role == Role::Deployer;
        let stacks = is_deployer.then(|| "shop".to_owned()).into_iter().collect();
        Caller::User(User { name: "anna".to_owned(), role, stacks, privileges: BTreeSet::new() }.into())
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
        let create =
            |spec| CommandKind::CreateService { id: ServiceId::from_random(9), spec: Arc::new(spec) };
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
                name: format!("config{number}"),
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
            CommandKind::UpdateNode {
                id: node,
                expected,
                availability: None,
                labels: None,
                drain_within: None,
            },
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
        let host = PortSpec {
            container_port: 80,
            protocol: Protocol::Tcp,
            publish: PortPublishing::Host { port: 80 },
        };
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
            spec.container.mounts =
                vec![Mount { source: volume.to_owned(), ..mount(MountKind::Volume, &[]) }];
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
        assert!(
            authorize(&deployer, &cluster.state, &create).is_err(),
            "it would read another stack's secret"
        );
        assert!(authorize(&caller(Role::Operator), &cluster.state, &create).is_ok());
    }

    #[test]
    fn users_and_nodes_cannot_propose_commands_outside_their_role() {
        let cluster = Cluster::new(1);
        let observe = CommandKind::Observe { reports: Vec::new() };
        assert_eq!(
            authorize(&caller(Role::Admin), &cluster.state, &observe),
            Err(AuthorizationDenied::Internal)
        );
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
}

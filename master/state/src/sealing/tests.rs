//! Tests of the specs of sealed copies, and of the changes that the state machine rejects.

use std::collections::BTreeMap;

use skein_common::{
    ConfigId, ServiceId,
    access::{Caller, Digest, Role, User},
    config::{ConfigMount, ConfigSpec},
    placement::ProjectHome,
    service::{
        CONTAINER_NAME_LABEL, Dependency, DependencyCondition, HomePath, LoggingConfig, Mount, MountKind,
        MountOptions, OneOff, PortPublishing, STACK_LABEL, Schedule,
    },
};

use super::*;
use crate::{
    CommandKind,
    access::AccessCommand,
    authorization::authorize_copy,
    seal::{SealedDeployment, encrypted_as},
    storage::volume_tasks::{VolumeEffect, VolumeUpdate},
    testing::{Cluster, in_networks, publishing, replicated},
    workloads::deployments::DeployStack,
};

fn labels(stack: &str) -> BTreeMap<String, String> {
    [(STACK_LABEL.to_owned(), stack.to_owned())].into()
}

fn service(stack: &str, key: &str, mounts: &[Mount]) -> ServiceSpec {
    let mut spec = ServiceSpec { labels: labels(stack), ..replicated(&format!("{stack}_{key}"), 1) };
    spec.container.mounts = mounts.to_vec();
    spec
}

/// Parses `SOURCE:TARGET[:ro]`.
fn mount(text: &str) -> Mount {
    let parts: Vec<_> = text.split(':').collect();
    let kind = if text.starts_with('/') { MountKind::Bind } else { MountKind::Volume };
    let (source, target) = (parts[0].to_owned(), parts[1].to_owned());
    Mount { kind, source, target, read_only: parts.len() > 2, options: MountOptions::default() }
}

fn deployment(stack: &str, specs: &[ServiceSpec]) -> DeployStack {
    let services = specs.iter().cloned().map(Arc::new).collect();
    DeployStack { stack: stack.to_owned(), services, id_seed: stack.len() as u64, ..DeployStack::default() }
}

fn seal_of(stack: &str, specs: &[ServiceSpec]) -> Seal {
    Seal::new(stack, "shop", CopyPurpose::Clone, None, &deployment("shop", specs).services)
}

fn effect(cluster: &mut Cluster, effect: VolumeEffect) {
    let update =
        VolumeUpdate { sequence: cluster.state.volume_tasks.sequence, task: None, effects: vec![effect] };
    cluster.accept(CommandKind::VolumeTask(update));
}

/// Deploys the copy `review`, and checks that its specs are valid and stable.
fn copy(cluster: &mut Cluster, specs: &[ServiceSpec]) -> SealedDeployment {
    let seal = Arc::new(seal_of("review", specs));
    effect(cluster, VolumeEffect::Seal(seal.clone()));
    let source = DeployStack { id_seed: 77, ..deployment("shop", specs) };
    let sealed = cluster.state.sealed_deployment(&seal, &source, |_| true);
    assert_eq!(sealed.deploy.violations().0, []);
    assert_eq!(cluster.state.sealed_deployment(&seal, &sealed.deploy, |_| true).deploy, sealed.deploy);
    cluster.accept(CommandKind::DeployStack(Arc::new(sealed.deploy.clone())));
    sealed
}

fn mounts(spec: &ServiceSpec) -> Vec<String> {
    let text = |one: &Mount| {
        let path = format!("{}/{}", one.source, one.options.subpath);
        format!("{}:{}{}", path.trim_end_matches('/'), one.target, if one.read_only { ":ro" } else { "" })
    };
    spec.container.mounts.iter().map(text).collect()
}

fn refusal(cluster: &mut Cluster, kind: CommandKind) -> String {
    cluster.apply(kind).outcome.unwrap_err().to_string()
}

#[test]
fn a_copy_writes_only_to_its_own_volumes() {
    let mut remote = mount("media:/media");
    remote.options.driver_options = [("type".to_owned(), "nfs".to_owned())].into();
    let db = service("shop", "db", &["shop_data:/data", "fixed:/fixed", "/srv/app/db:/db"].map(mount));
    let web =
        service("shop", "web", &[remote, mount("/srv/app:/app"), mount("/etc/localtime:/etc/localtime")]);
    let viewer = service("shop", "viewer", &[mount("/srv:/view:ro")]);
    let specs = [db, web, viewer];
    let sealed = copy(&mut Cluster::routed(1), &specs).deploy.services;
    assert_eq!(
        mounts(&sealed[0]),
        ["review_data:/data", "review__fixed:/fixed", "review_path.srv.app/db:/db"]
    );
    assert_eq!(
        mounts(&sealed[1]),
        ["review__media:/media", "review_path.srv.app:/app", "/etc/localtime:/etc/localtime:ro"]
    );
    assert_eq!(sealed[1].container.mounts[0].options, MountOptions::default());
    assert_eq!(mounts(&sealed[2]), ["/srv:/view:ro", "review_path.srv.app:/view/app:ro"]);

    let seal = seal_of("review", &specs);
    let volume = |saved| seal.volume_for(&specs[0], saved);
    assert_eq!(volume("fixed").as_deref(), Some("review__fixed"));
    assert_eq!(volume("shop_host.srv.app").as_deref(), Some("review_path.srv.app"));
    assert_eq!(volume("shop_host.srv.app.db"), None);
    assert_eq!(volume("shop_db.1_anonymous.var").as_deref(), Some("review_db.1_anonymous.var"));

    // A later deployment of one service finds the same data.
    let (later, _) =
        seal.sealed_specs(&[Arc::new(service("review", "db", &[mount("/srv/app/db:/db")]))], |_| true);
    assert_eq!(mounts(&later[0]), ["review_path.srv.app/db:/db"]);
    let nested = service("review", "web", &["/srv/app:/app", "/srv/app/db:/app/db"].map(mount));
    assert_eq!(mounts(&seal.sealed_specs(&[Arc::new(nested)], |_| true).0[0]), ["review_path.srv.app:/app"]);
}

#[test]
fn a_copy_has_no_home_but_reads_the_files_that_only_the_home_has() {
    let project = ProjectHome { stack: "shop".to_owned(), node: "n1".to_owned(), ..ProjectHome::default() };
    let at_home = |kind, text: &str, path: &str| {
        let home = HomePath { project: project.clone(), path: path.to_owned(), ..HomePath::default() };
        let options =
            MountOptions { files: Some(String::new()), home: Some(home.into()), ..Default::default() };
        Mount { kind, options, ..mount(text) }
    };
    let paths = [
        at_home(MountKind::Volume, "shop_project.data:/data", "/opt/shop/data"),
        at_home(MountKind::Files, "shop_project.data.keys:/keys:ro", "/opt/shop/data/keys"),
        at_home(MountKind::Files, "shop_project.large:/large:ro", "/opt/shop/large"),
    ];
    let mut web = service("shop", "web", &paths);
    web.placement.home = Some(project.into());
    let sealed = copy(&mut Cluster::routed(1), &[web, service("shop", "db", &[])]).deploy.services;
    assert_eq!(
        mounts(&sealed[0]),
        ["review_project.data:/data", "review_project.data/keys:/keys:ro", "/opt/shop/large:/large:ro"]
    );
    assert!(sealed[0].container.mounts.iter().all(|mount| mount.options.home.is_none()));
    for spec in sealed {
        assert_eq!((&spec.placement.home, spec.placement.constraints.len()), (&None, 1));
    }
}

#[test]
fn a_copy_is_reached_only_from_inside_under_the_names_of_its_source() {
    let public = PortPublishing::Ingress { port: Some(8080) };
    let mut web = publishing(in_networks(service("shop", "web", &[]), &["proxy", "shop_back"]), 80, public);
    web.networking.networks[0].external = true;
    web.networking.networks[1].aliases = vec!["frontend".to_owned()];
    web.labels.insert(CONTAINER_NAME_LABEL.to_owned(), "frontend".to_owned());
    web.container.labels.insert("traefik.enable".to_owned(), "true".to_owned());
    web.container.logging = Some(LoggingConfig { driver: "syslog".to_owned(), ..LoggingConfig::default() });
    let sealed = copy(&mut Cluster::routed(1), &[web, service("shop", "db", &[])]).deploy.services;
    let [web, db] = [&sealed[0], &sealed[1]];
    assert!(web.networking.is_internal() && db.networking.is_internal());
    assert_eq!(Vec::from_iter(web.networks().into_keys()), ["review__proxy", "review_back"]);
    assert_eq!(web.networks()["review_back"], ["frontend", "shop-web-1", "shop_web", "web.shop"]);
    assert_eq!(Vec::from_iter(db.networks().into_keys()), ["review_default"]);
    assert_eq!(
        (web.container.hostname.as_str(), web.container_name(1).as_str()),
        ("shop-web-1", "review-web-1")
    );
    assert_eq!(owners::published_ports(web).count(), 0);
    assert_eq!(Vec::from_iter(web.container.labels.keys()), [skein_common::service::SEALED_LABEL]);
    assert_eq!((&web.container.logging, web.placement.priority), (&None, 0));
    assert!(!web.accepts_backups());
}

#[test]
fn services_that_need_the_host_are_omitted_with_their_sidecars() {
    let [mut web, mut vpn, mut sidecar, mut report] =
        ["web", "vpn", "sidecar", "report"].map(|key| service("shop", key, &[]));
    let proxy = service("shop", "proxy", &[mount("/var/run/docker.sock:/docker:ro")]);
    (web.container.cap_add, vpn.container.cap_add) = (vec!["CAP_CHOWN".into()], vec!["SYS_MODULE".into()]);
    web.depends_on =
        vec![Dependency { service: proxy.name.clone(), condition: DependencyCondition::Healthy }];
    sidecar.container.change_options(|options| options.network_of.clone_from(&vpn.name));
    report.schedule = Some(Schedule::new("@daily"));
    let sealed = copy(&mut Cluster::routed(1), &[web, sidecar, vpn, proxy, report]);
    assert_eq!(
        Vec::from_iter(sealed.omitted.into_keys()),
        ["shop_proxy", "shop_report", "shop_sidecar", "shop_vpn"]
    );
    assert_eq!(sealed.deploy.services[0].depends_on, []);
}

#[test]
fn a_copy_has_its_own_configs_and_secrets() {
    let mut cluster = Cluster::routed(1);
    let set = |number: u8| {
        CommandKind::Access(AccessCommand::SetSecret {
            id: ConfigId::from_random(number.into()),
            name: "password".to_owned(),
            labels: labels("shop"),
            sealed: vec![number].into(),
            fingerprint: Digest([number; 32]),
            create_only: false,
            defer_rollout: false,
            keeps_results: false,
            cluster_key: None,
        })
    };
    cluster.accept(set(1));
    let (id, name) = (ConfigId::from_random(9), format!("shop_{}", "c".repeat(59)));
    let config = ConfigSpec { name: name.clone(), labels: labels("shop"), content: vec![5].into() };
    cluster.accept(CommandKind::CreateConfig { id, spec: Arc::new(config) });
    let file = |config: &str, secret| ConfigMount {
        config: config.to_owned(),
        id: None,
        target: String::new(),
        uid: 0,
        gid: 0,
        mode: None,
        template: false,
        secret,
    };
    let mut db = service("shop", "db", &[]);
    db.container.configs = vec![file("password", true), file(&name, false)];
    let hidden = cluster.state.sealed_deployment(
        &seal_of("review", &[]),
        &deployment("review", &[db.clone()]),
        |_| false,
    );
    assert_eq!((hidden.deploy.configs.len(), hidden.deploy.secrets.len()), (0, 0));
    copy(&mut cluster, &[db]);
    let before = cluster.state.service_by_name("review_db").unwrap().spec.clone();
    assert_eq!(before.container.configs[0].path(), "/run/secrets/password");

    cluster.accept(set(2));
    cluster.accept(CommandKind::Access(AccessCommand::DeleteSecret { name: "password".to_owned() }));
    cluster.accept(CommandKind::DeleteConfig { id });
    assert_eq!(cluster.state.service_by_name("review_db").unwrap().spec, before);
    let stored = &cluster.state.access.secrets["review__password"].newest().unwrap().sealed;
    assert_eq!(encrypted_as("review__password", stored), ("password", &[1][..]));
}

#[test]
fn no_change_breaks_a_seal() {
    let mut cluster = Cluster::routed(1);
    copy(&mut cluster, &[service("shop", "db", &[mount("shop_data:/data")])]);
    let db = cluster.state.service_by_name("review_db").unwrap().clone();
    let (id, new) = (db.id, ServiceId::from_random(99));
    let changes: [fn(&mut ServiceSpec); 6] = [
        |spec| spec.networking.networks[0].internal = false,
        |spec| spec.networking.networks.clear(),
        |spec| spec.container.mounts = vec![mount("shop_data:/data")],
        |spec| spec.container.mounts = vec![mount("/srv:/data")],
        |spec| spec.container.cap_add = vec!["ALL".to_owned()],
        |spec| *spec = publishing(spec.clone(), 80, PortPublishing::Host { port: 80 }),
    ];
    for change in changes {
        let mut spec = db.spec.clone();
        change(Arc::make_mut(&mut spec));
        let one_off = Arc::new(OneOff { spec: Some(spec.clone()), ..OneOff::default() });
        for kind in [
            CommandKind::DeployStack(Arc::new(deployment("review", &[ServiceSpec::clone(&spec)]))),
            CommandKind::UpdateService { id, expected: None, spec },
            CommandKind::RunOneOff { id, run: new, one_off },
        ] {
            assert!(refusal(&mut cluster, kind).contains("review is a sealed copy of shop"));
        }
    }
    let moved = ServiceSpec { labels: labels("bank"), ..ServiceSpec::clone(&db.spec) };
    let member = in_networks(service("bank", "spy", &[]), &["review_default"]);
    for kind in [
        CommandKind::UpdateService { id, expected: None, spec: moved.into() },
        CommandKind::CreateService { id: new, spec: member.into() },
        CommandKind::CreateService {
            id: new,
            spec: service("bank", "spy", &[mount("review_data:/data")]).into(),
        },
    ] {
        assert!(refusal(&mut cluster, kind).contains("is reserved for the sealed copy review"));
    }
    let switch = cluster.configure_network(|config| config.mode = Some(NetworkMode::Shared));
    assert!(switch.unwrap_err().to_string().contains("isolate the copy review"));

    let reserved = ["review_data", "review2_data"].map(|name| cluster.state.copy_reserving(name).is_some());
    assert_eq!(reserved, [true, false]);

    let mut updated = ServiceSpec::clone(&db.spec);
    updated.container.image = "db:2".to_owned();
    cluster.update(id, updated);
    cluster.scale(id, 2);
    effect(&mut cluster, VolumeEffect::Unseal("review".to_owned()));
    assert!(cluster.state.reloaded().seal("review").is_some());
}

#[test]
fn a_copy_needs_routed_networks_and_unused_names() {
    let refusal = |cluster: &Cluster, stack: &str| {
        cluster.state.check_new_copy(&seal_of(stack, &[])).unwrap_err().to_string()
    };
    assert!(refusal(&Cluster::new(1), "review").contains("only routed networks"));
    let mut cluster = Cluster::routed(1);
    cluster.create(service("shop", "db", &[mount("shop_db_files:/data"), mount("old_data:/old")]));
    cluster.create(service("bank_eu", "db", &[]));
    for stack in ["shop", "SHOP", "shop_db", "old", "bank"] {
        assert!(refusal(&cluster, stack).contains("is in use"), "{stack}");
    }
    assert_eq!(cluster.state.check_new_copy(&seal_of("shop-drill", &[])), Ok(()));
}

#[test]
fn a_clone_needs_the_rights_to_both_stacks() {
    let state = Cluster::routed(1).state;
    for (stacks, is_allowed) in [(&["shop", "review"][..], true), (&["review"], false), (&["shop"], false)] {
        let stacks = stacks.iter().map(|stack| (*stack).to_owned()).collect();
        let user = User {
            name: "ann".to_owned(),
            role: Role::Deployer,
            stacks,
            privileges: [].into(),
            restricted: false,
        };
        let result = authorize_copy(&Caller::User(Arc::new(user)), &state, &seal_of("review", &[]));
        assert_eq!(result.is_ok(), is_allowed, "{result:?}");
    }
}

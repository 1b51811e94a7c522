//! Tests what `skein compose` reads differently from `skein stack deploy`.

use super::*;
use crate::{project::ProjectOptions, stack::image_pins::DeployedSpecs};

fn read_file(path: &Path) -> io::Result<Vec<u8>> {
    match path.to_str() {
        Some("/srv/shop/app.conf/.") => Err(io::ErrorKind::NotADirectory.into()),
        Some("/srv/shop/." | "/srv/shop/site/.") => Err(io::ErrorKind::IsADirectory.into()),
        Some("/srv/shop/app.env") => Ok(b"export A=tulip # note\nB=\"$A $TAG\"\nC=file\n".to_vec()),
        Some("/srv/shop/run.sh") => Ok(b"#!/bin/sh".to_vec()),
        _ => Err(io::ErrorKind::NotFound.into()),
    }
}

pub(super) fn with_input<T>(text: &str, read: impl FnOnce(&ComposeInput<'_>) -> T) -> T {
    let text = format!("x-a: &a {{ image: nginx }}\n{text}");
    let files = &[ComposeSource { name: "compose.yaml".to_owned(), text }];
    let (folder, environment) = (Path::new("/srv/shop"), &environment());
    read(&ComposeInput { files, folder, stack: None, environment, read_file: &read_file })
}

fn try_project(text: &str) -> Result<Stack, String> {
    with_input(text, |input| project::read(input, &ProjectOptions::default())).map_err(|found| lines(&found))
}

pub(super) fn project(text: &str) -> Stack {
    try_project(text).unwrap()
}

fn spec<'a>(stack: &'a Stack, key: &str) -> &'a ServiceSpec {
    &stack.services.iter().find(|service| service.key == key).unwrap().spec
}

fn mounts(stack: &Stack, key: &str) -> Vec<String> {
    let spec = spec(stack, key);
    assert_eq!(spec.violations().0, []);
    spec.container.mounts.iter().map(|one| format!("{:?} {} {}", one.kind, one.source, one.target)).collect()
}

const MOUNTS: &str = "services:
  web: { <<: *a, volumes: ['.:/app', './app.conf:/a.conf', '/srv/shop/site:/site:ro', '/var/log:/log'] }
  db: { <<: *a, volumes: ['./db/../db/data/:/data'], x-skein: { backup: { volumes: ./db/data } } }
  node: { <<: *a, volumes: ['./site:/site'], x-skein: { send_files: false } }";

#[test]
fn a_directory_is_a_volume_if_any_service_can_write_to_it() {
    let stack = project(MOUNTS);
    let web = [
        "Volume shop_project /app",
        "Volume shop_project.app-conf-HASH /a.conf",
        "Files shop_project.site /site",
        "Bind /var/log /log",
        "Volume shop_project.db.data /app/db/data",
    ];
    let hashed = format!("-app-conf-{}", names::hash("./app.conf"));
    assert_eq!(mounts(&stack, "web"), web.map(|line| line.replace(".app-conf-HASH", &hashed)));
    assert_eq!(mounts(&stack, "db"), ["Volume shop_project.db.data /data"]);
    assert_eq!(spec(&stack, "db").backup.as_ref().unwrap().volumes, ["shop_project.db.data"]);
    assert_eq!(mounts(&stack, "node"), ["Bind /srv/shop/site /site"]);
    assert_eq!(stack.paths[0].mount_points, [Path::new("db/data")]);
}

#[test]
fn a_writer_in_an_inactive_profile_makes_a_volume_for_everyone() {
    let stack = project(
        "services:
  proxy: { <<: *a, volumes: ['./certs:/certs:ro', './site:/site:ro'] }
  renew: { <<: *a, profiles: [tools], volumes: ['./certs:/a', './site/acme:/b', './own:/c', 'undeclared:/d'] }",
    );
    let expected = [
        "Volume shop_project.certs /certs",
        "Files shop_project.site /site",
        "Volume shop_project.site.acme /site/acme",
    ];
    assert_eq!(mounts(&stack, "proxy"), expected);
    assert_eq!(mounts(&super::stack(&stack.export()), "proxy"), expected);
    assert!(stack.paths.iter().all(|path| path.key != "./own"), "it is not sent");
}

#[test]
fn an_export_needs_none_of_the_files() {
    let mut stack = project(MOUNTS);
    for name in stack.paths.clone().into_iter().map(|path| path.name) {
        stack.set_files(&name, &format!("skein.internal/shop/files:{}", name.len()));
    }
    let specs = |stack: &Stack| ["web", "db", "node"].map(|key| spec(stack, key).clone());
    assert_eq!(specs(&super::stack(&stack.export())), specs(&stack));
}

#[test]
fn variables_follow_docker_compose() {
    let text = "services: { web: { <<: *a, env_file: app.env, environment: \
        { C: own, OUTSIDE: '', D: '$COMPOSE_PROJECT_NAME ${NONE:-$TAG} 5$' } } }";
    let stack = project(text);
    let values: Vec<_> = spec(&stack, "web").container.environment.values().collect();
    assert_eq!(values, ["tulip", "tulip 1.27", "own", "shop 1.27 5$", ""]);
    assert_eq!(stack.warnings, []);
}

#[test]
fn variables_are_replaced_in_top_level_extensions() {
    let stack = project("x-skein: { availability: '${NONE:-high}' }\nx-mine: [v$TAG]\nservices: { web: *a }");
    assert!(spec(&stack, "web").is_highly_available());
    assert_eq!(stack.document()["x-mine"][0], "v1.27");
}

#[test]
fn related_services_start_in_order_on_one_node() {
    let stack = project(
        "services:
  web: { <<: *a, links: ['db:mysql'], depends_on: { setup: { condition: service_completed_successfully } } }
  side: { <<: *a, network_mode: 'container:main', volumes_from: ['db:ro'], restart: always }
  db: { <<: *a, container_name: main, volumes: [/data], restart: 'no' }
  setup: *a",
    );
    assert_eq!(stack.services.iter().map(|one| &one.key).collect::<Vec<_>>(), ["db", "side", "setup", "web"]);
    let [web, side, db, setup] = ["web", "side", "db", "setup"].map(|key| spec(&stack, key));
    assert_eq!(
        (&db.aliases, &web.aliases),
        (&vec!["main".to_owned(), "mysql".to_owned()], &vec!["shop-web-1".to_owned()])
    );
    assert_eq!(
        (side.container.options().network_of.as_str(), side.placement.affinities.len()),
        ("shop_db", 1)
    );
    assert_eq!(mounts(&stack, "side"), mounts(&stack, "db"));
    assert!(side.container.mounts[0].read_only && setup.mode.is_job() && setup.violations().0.is_empty());
    let conditions = [web, side, db].map(|spec| spec.restart.condition);
    assert_eq!(conditions, [RestartCondition::OnFailure, RestartCondition::Any, RestartCondition::None]);
}

#[test]
fn processes_are_shared_only_with_a_service_that_has_its_own() {
    let read = |keys: &str| project(&format!("services: {{ db: *a, side: {{ <<: *a, {keys} }} }}"));
    let shared = read("pid: 'service:db'");
    assert_eq!(spec(&shared, "side").container.options().processes_of, "shop_db");
    let through = try_project("services: { db: { <<: *a, pid: host }, side: { <<: *a, pid: 'service:db' } }");
    assert!(through.unwrap_err().contains("use pid: host"));
}

#[test]
fn shared_processes_conflict_with_a_dependency_on_the_sidecar() {
    for services in [
        "app: { <<: *a, depends_on: [side] }, side: { <<: *a, pid: 'service:app' }",
        "side: { <<: *a, pid: 'service:app' }, app: { <<: *a, depends_on: [side] }",
        "side: { <<: *a, pid: 'service:app' }, app: { <<: *a, network_mode: 'service:side' }",
        "side: { <<: *a, pid: 'service:app' }, app: { <<: *a, links: [db] }, db: { <<: *a, depends_on: [side] }",
        "app: { <<: *a, pid: 'service:side' }, side: { <<: *a, pid: 'service:app' }",
        "app: { <<: *a, pid: 'service:app' }",
    ] {
        let found = try_project(&format!("services: {{ {services} }}")).unwrap_err();
        assert!(found.contains("pid: app would have to start first"), "{services}: {found}");
    }
}

#[test]
fn a_label_file_needs_a_path() {
    for value in ["$EMPTY", "false", "{}"] {
        let result = try_project(&format!("services: {{ a: {{ <<: *a, label_file: {value} }} }}"));
        assert!(result.is_err_and(|errors| errors.contains("services.a.label_file")), "{value}");
    }
    for value in ["null", "[]"] {
        let stack =
            project(&format!("services: {{ a: {{ <<: *a, label_file: {value}, labels: [C=own] }} }}"));
        assert_eq!(spec(&stack, "a").container.labels["C"], "own");
    }
}

#[test]
fn a_migration_without_replicas_does_not_run() {
    let stack = project(
        "services:
  web: { <<: *a, depends_on: { migrate: { condition: service_completed_successfully } } }
  migrate: { <<: *a, scale: 0 }",
    );
    assert_eq!(spec(&stack, "migrate").mode, ServiceMode::Replicated { replicas: 0 });
    assert_eq!(spec(&stack, "web").depends_on[0].condition, DependencyCondition::Started);
}

#[test]
fn volumes_from_does_not_need_a_running_container() {
    let stack =
        project("services: { data: { <<: *a, volumes: [/v] }, app: { <<: *a, volumes_from: [data] } }");
    let (data, app) = (spec(&stack, "data"), spec(&stack, "app"));
    assert!(app.placement.affinities.is_empty() && app.shares_project_data_with(data));
}

#[test]
fn volumes_from_has_an_affinity_for_a_disposable_volume() {
    let stack = project(
        "services: { data: { <<: *a, volumes: [/v], x-skein: { data: { disposable: [/v] } } }, \
         app: { <<: *a, volumes_from: [data] } }",
    );
    assert_eq!(spec(&stack, "app").placement.affinities.len(), 1);
}

#[test]
fn volumes_from_never_yields_an_empty_copy_of_an_anonymous_volume() {
    let mut stack =
        project("services: { db: { <<: *a, volumes: [/v] }, tar: { <<: *a, volumes_from: [db] } }");
    assert_eq!(stack.volumes, [spec(&stack, "db").container.mounts[0].source.as_str()]);
    let deployed = |stack: &Stack| DeployedSpecs::from([("shop_db".to_owned(), spec(stack, "db").clone())]);
    let (shared, alone) =
        (deployed(&stack), deployed(&project("services: { db: { <<: *a, volumes: [/v] } }")));
    stack.select(&["tar".to_owned()], false);
    assert_eq!([shared, alone].map(|deployed| stack.check_volumes_from(&deployed).is_ok()), [true, false]);
}

#[test]
fn an_inactive_service_defines_its_links_and_needs_no_secret() {
    let text = "secrets: { token: { environment: NONE } }
services:
  db: *a
  tool: { <<: *a, profiles: [tools], links: ['db:mysql'], network_mode: 'service:vpn' }
  vpn: { <<: *a, profiles: [tools] }";
    assert!(spec(&project(&text.replace("NONE", "TAG")), "db").aliases.contains(&"mysql".to_owned()));
    let unread = project(&text.replace("links:", "secrets: [token], links:"));
    assert!(unread.secrets.is_empty() && unread.kept_names().contains(&"shop_token".to_owned()));
    let options = ProjectOptions { services: vec!["tool".to_owned()], ..ProjectOptions::default() };
    let named = with_input(&text.replace("NONE", "TAG"), |input| project::read(input, &options));
    assert_eq!(named.unwrap().services.len(), 3);
}

#[test]
fn a_withheld_secret_is_not_pruned() {
    let mut stack =
        project("secrets: { s: { environment: TAG } }\nservices: { web: *a, db: { <<: *a, secrets: [s] } }");
    stack.select(&["web".to_owned()], false);
    stack.withhold_unused_secrets();
    assert!(stack.secrets.is_empty() && stack.kept_names().contains(&"shop_s".to_owned()));
}

#[test]
fn a_config_that_is_a_script_is_executable() {
    let stack = project(
        "configs: { run: { file: run.sh }, text: { file: app.env } }
services: { a: { <<: *a, configs: [run, text, { source: run, target: /b, mode: 0500 }] } }",
    );
    for stack in [&super::stack(&stack.export()), &stack] {
        let modes: Vec<_> = spec(stack, "a").container.configs.iter().map(|mount| mount.mode).collect();
        assert_eq!(modes, [Some(0o555), None, Some(0o500)]);
    }
}

#[test]
fn overrides_are_merged_as_by_docker_compose() {
    let stack = project(
        "services:
  a: { <<: *a, command: dev, volumes: ['/a:/v/'], extra_hosts: [g=192.0.2.1], networks: { default: { aliases: [old] } } }
  b: { extends: a, command: null, volumes: ['/b:/v'], extra_hosts: [h=192.0.2.2], networks: { default: { aliases: [new] } },
       ports: ['0.0.0.0:80:80', '[::]:80:80'] }",
    );
    let b = spec(&stack, "b");
    assert_eq!(mounts(&stack, "b"), ["Bind /b /v"]);
    assert_eq!(b.aliases, ["new", "old", "shop-b-1"]);
    assert_eq!((b.container.command.len(), b.container.extra_hosts.len(), b.ports.len()), (0, 2, 1));
}

#[test]
fn an_override_without_a_value_replaces_the_earlier_one() {
    let stack = project(
        "services:
  a: { <<: *a, environment: [TAG=dev, B=x] }
  b: { extends: a, environment: [TAG], entrypoint: [], command: 'c #d' }",
    );
    let container = &spec(&stack, "b").container;
    assert_eq!([&container.environment["TAG"], &container.environment["B"]], ["1.27", "x"]);
    assert_eq!(container.entrypoint, [""]);
    assert_eq!(container.command, ["c", "#d"]);
}

#[test]
fn an_empty_entrypoint_removes_that_of_the_image() {
    for empty in ["[]", "''"] {
        let stack =
            project(&format!("services: {{ a: {{ <<: *a, entrypoint: {empty}, command: 'b #c' }} }}"));
        assert_eq!(spec(&stack, "a").container.entrypoint, [""]);
        assert_eq!(spec(&stack, "a").container.command, ["b", "#c"]);
    }
}

#[test]
fn a_name_without_a_value_overrides_an_extended_service() {
    let stack = project(
        "services: { a: { <<: *a, environment: [TAG=dev, 'B=${TAG:-{}}'] }, b: { extends: a, environment: [TAG] } }",
    );
    assert_eq!(Vec::from_iter(spec(&stack, "b").container.environment.values()), ["1.27", "1.27"]);
}

#[test]
fn a_service_that_is_named_like_an_extension_is_reported() {
    assert!(lines(&project("services: { a: *a, x-ui: *a }").warnings).contains("x- marks an extension"));
}

#[test]
fn known_failures_are_found_before_anything_is_deployed() {
    for (services, error) in [
        (
            "a: { <<: *a, volumes: [{ type: bind, source: ./gone, target: /x }] }",
            "/srv/shop/gone does not exist",
        ),
        ("a: { <<: *a, network_mode: 'service:b' }", "b is not an active service"),
        ("a: { <<: *a, links: ['b:c'] }, b: *a, c: *a", "c is also a name of c"),
        ("a: { <<: *a, network_mode: none, ports: ['80:80'] }", "cannot publish ports"),
        ("a: { <<: *a, entrypoint: [] }", "also set command"),
        ("a: { <<: *a, volumes_from: [b] }, b: *a", "b has no volumes"),
        ("a: { <<: *a, platform: wasi/wasm }", "nodes run Linux containers"),
        ("a: { <<: *a, memswap_limit: 1g }", "memswap_limit: includes the memory"),
    ] {
        let found = try_project(&format!("services: {{ {services} }}")).unwrap_err();
        assert!(found.contains(error), "{found}");
    }
}

#[test]
fn the_docker_socket_is_rejected_only_for_an_unplaced_proxy() {
    for (settings, nodes, expected) in [
        ("image: traefik", 2, (1, 0)),
        ("image: traefik, deploy: { mode: global }", 2, (0, 0)),
        ("image: vector, deploy: { mode: global }", 2, (0, 0)),
        ("image: caddy", 2, (0, 1)),
        ("image: own, ports: ['443:443']", 2, (1, 0)),
        ("image: vector", 2, (0, 1)),
        ("image: vector", 1, (0, 0)),
    ] {
        let stack = project(&format!(
            "services: {{ a: {{ {settings}, volumes: ['/var/run/docker.sock:/s'] }}, \
             b: {{ <<: *a, labels: [traefik.enable=true] }} }}"
        ));
        assert!(stack.warnings.iter().all(|one| !one.message.contains("Traefik")));
        let found = (stack.unplaced_proxies().len(), stack.docker_socket_warnings(nodes).count());
        assert_eq!(found, expected, "{settings} on {nodes}");
    }
}

#[test]
fn disabling_a_health_check_overrides_its_test() {
    let with = |check| {
        spec(&project(&format!("services: {{ a: {{ <<: *a, healthcheck: {{ {check} }} }} }}")), "a").clone()
    };
    assert_eq!(with("disable: 'true', test: ls"), with("disable: true"));
}

#[test]
fn tmpfs_options_are_kept_unless_they_are_defaults() {
    let stack = project("services: { a: { <<: *a, tmpfs: '/run:rw,suid,size=1k,exec,nosuid,uid=5' } }");
    assert_eq!(spec(&stack, "a").container.mounts[0].options.tmpfs_flags, ["exec", "uid=5"]);
    assert_eq!(stack.warnings, []);
}

#[test]
fn an_empty_address_of_a_port_means_all_addresses() {
    let with =
        |port| spec(&project(&format!("services: {{ a: {{ <<: *a, ports: ['{port}'] }} }}")), "a").clone();
    assert_eq!(with("${NONE:-}:8080:80"), with("8080:80"));
}

#[test]
fn an_empty_image_is_built_and_a_periodic_pull_is_accepted() {
    let stack = project("services: { a: { image: '${EMPTY}', build: ., pull_policy: daily } }");
    assert_eq!((spec(&stack, "a").container.image.as_str(), stack.warnings.len()), ("shop-a", 0));
}

#[test]
fn long_names_are_shortened_and_still_resolve() {
    let (name, key) = ("p".repeat(70), "s".repeat(40));
    let stack = project(&format!("name: {name}\nservices: {{ {key}: *a }}"));
    assert_eq!((stack.name.len(), spec(&stack, &key).name.len()), (40, 63));
    assert_eq!(spec(&stack, &key).aliases, [key.as_str()]);
    let stack =
        project(&format!("name: {name}\nservices: {{ db: {{ <<: *a, volumes: ['./data:/data'] }} }}"));
    assert_eq!(spec(&stack, "db").project_name(), name);
}

#[test]
fn less_common_keys_reach_the_spec() {
    let stack = project(
        "services: { a: { <<: *a, cpu_shares: 512, cpu_quota: 50000, mem_limit: 8m, memswap_limit: 9m, \
         platform: linux/arm64, gpus: [{ count: 2 }], pre_stop: [{ command: nginx -s quit, user: root }] } }",
    );
    let (spec, options) = (spec(&stack, "a"), spec(&stack, "a").container.options());
    assert_eq!(
        (options.cpu_shares, options.memory_swap_bytes, options.pre_stop[0].command.len()),
        (512, 9 << 20, 3)
    );
    assert_eq!((spec.resources.limit.cpu_millis, spec.placement.generic[0].count), (500, 2));
    assert_eq!(spec.placement.constraints[0].to_string(), "node.platform.arch == arm64");
}

#[test]
fn a_replica_gives_up_a_name_that_may_mean_another_host() {
    let reserved = |services: &str, deployed: &DeployedSpecs| {
        let mut stack = project(&format!("services: {{ {services} }}"));
        stack.reserve_names(deployed);
        spec(&stack, "db").clone()
    };
    let label = |spec: &ServiceSpec| spec.labels.get(skein_common::service::RESERVED_NAMES_LABEL).cloned();
    let none = DeployedSpecs::new();
    for (services, expected) in [
        ("db: *a, db-x: *a", Some("db-1")),
        ("db: *a, db-2: { <<: *a, profiles: [extra] }", Some("db-1,db-2")),
        ("db: { <<: *a, scale: 2 }", None),
    ] {
        assert_eq!(label(&reserved(services, &none)).as_deref(), expected, "{services}");
    }
    for before in [reserved("db: *a", &none), reserved("db: { <<: *a, scale: 2 }", &none)] {
        let deployed = DeployedSpecs::from([(before.name.clone(), before.clone())]);
        assert_eq!(label(&reserved("db: *a", &deployed)), label(&before));
    }
}

#[test]
fn a_port_without_a_number_gets_a_free_one_that_other_machines_cannot_reach() {
    let file = "services: { web: { image: nginx, ports: ['80', '81', '8081:81'], expose: [82] } }";
    let deploy = |mut stack: Stack, before: Option<&ServiceSpec>, used: &[u16]| {
        let deployed = before.map(|spec| (spec.name.clone(), spec.clone())).into_iter().collect();
        stack.choose_ports(&deployed, &used.iter().copied().collect());
        stack.services.remove(0).spec
    };
    let (released, new) = (project(file).services.remove(0).spec, deploy(project(file), None, &[]));
    let number = crate::service::ports::published(&new.ports[0]).unwrap();
    assert_eq!(new.balance.loopback_ports, [number]);
    assert_eq!(new.ports[1..], released.ports[1..]);
    assert_ne!(deploy(project(file), None, &[number]).ports[0], new.ports[0]);
    assert_eq!(deploy(project(file), Some(&new), &[number]), new);
    assert_eq!(deploy(project(file), Some(&released), &[]), new, "it was deployed without a number");
    let script = deploy(project(&file.replace("8081:81", "83")), None, &[]);
    assert!(new.is_declared_server() && !script.is_declared_server());
    let route = "x-skein: { routes: [{ host: a.test, port: 80, allow_from: [10.0.0.0/8] }] }, expose";
    for closed in
        [file.replace("expose", route), format!("{file}\nnetworks: {{ default: {{ internal: true }} }}")]
    {
        assert_eq!(deploy(project(&closed), None, &[]).ports[0], released.ports[0]);
    }
    assert_eq!(deploy(stack(file), None, &[]).ports, released.ports);
}

#[test]
fn only_a_stored_file_with_the_label_leaves_a_loopback_port_open() {
    for (labels, closed) in [("", vec![1]), ("skein.open-ports: '1'", vec![])] {
        let stack = stack(&format!(
            "services: {{ db: {{ image: pg, ports: ['127.0.0.1:1:1'], deploy: {{ labels: {{ {labels} }} }} }} }}"
        ));
        assert_eq!(stack.services[0].spec.balance.loopback_ports, closed);
    }
}

#[test]
fn a_project_opens_no_port_that_docker_keeps_private() {
    use skein_common::service::Protocol::Tcp;
    for (ports, network, limit) in [
        ("'172.17.0.1:1:1'", "default", Some("172.17.0.1")),
        ("{ host_ip: 100.100.0.1, published: 1, target: 1, mode: host }", "default", Some("100.100.0.1")),
        ("'1:1'", "back", Some("127.0.0.1")),
        ("'127.0.0.1:1:1'", "back", Some("127.0.0.1")),
        ("'[::1]:1:1', '127.0.0.1:1:1'", "default", Some("::1")),
        ("'203.0.113.1:1:1'", "default", Some("203.0.113.1")),
        ("'1:1', '127.0.0.1:1:1/udp'", "default", None),
        ("'1:1', '10.0.0.1:1:1/udp'", "default", None),
    ] {
        let mut stack = project(&format!(
            "networks: {{ back: {{ internal: true }} }}
services: {{ db: {{ <<: *a, ports: [{ports}], networks: [{network}] }} }}"
        ));
        stack.limit_ports();
        let address = spec(&stack, "db").balance.address_of(Tcp, 1);
        assert_eq!(address, limit.map(|limit| limit.parse::<std::net::IpAddr>().unwrap()), "{ports}");
    }
}

#[test]
fn a_port_range_has_one_port_for_each_replica_in_any_order() {
    let read =
        |ports: &str| project(&format!("services: {{ db: {{ <<: *a, scale: 2, ports: [{ports}] }} }}"));
    let stack = read("'3-4:10', '1-2:9'");
    let db = spec(&stack, "db");
    assert_eq!(db.replica_behind(&db.ports[1]), Some(2));
    assert_eq!(db, spec(&read("'1-2:9', '3-4:10'"), "db"));
}

#[test]
fn a_port_that_is_moved_to_localhost_is_reported() {
    for (ports, warns) in [
        ("'1:1', '127.0.0.1:1:1/udp'", false),
        ("'127.0.0.2:1:1'", true),
        ("'[::1]:1:1'", false),
        ("'[::1]:1:1', '127.0.0.1:1:1', '2:2'", false),
    ] {
        let stack = project(&format!("services: {{ db: {{ <<: *a, ports: [{ports}] }} }}"));
        assert_eq!(lines(&stack.warnings).contains("open only at 127.0.0.1"), warns, "{ports}");
    }
}

#[test]
fn services_that_share_data_are_labeled_even_through_an_inactive_one() {
    let stack = project(
        "volumes: { db: , cache: }
services:
  db: { <<: *a, volumes: ['db:/db'] }
  web: { <<: *a, volumes: ['/data/media:/media'] }
  cache: { <<: *a, volumes: ['cache:/cache', '/:/host:ro'] }
  backup: { <<: *a, profiles: [tools], volumes: ['db:/db:ro', '/data:/data:ro'] }",
    );
    let shares = ["web", "cache"].map(|key| spec(&stack, "db").shares_project_data_with(spec(&stack, key)));
    assert_eq!(shares, [true, false]);
}

#[test]
fn a_project_is_rejected_if_it_needs_an_unreadable_variable() {
    // The results are whether the name is known, and whether the project can be deployed.
    for (content, expected) in [
        (Some(&b"# f\xfcr\nPASSWORD=a\n"[..]), (true, false)),
        (Some(b"# f\xfcr\nCOMPOSE_PROJECT_NAME=a\n"), (false, false)),
        (Some(b"PASSWORD=\"a\n"), (true, false)),
        (Some(b"PASSWORD=${PART}\nset PART=a\n"), (false, false)),
        (None, (false, false)),
        (Some(b"# PASSWORD=a\nUNUSED=caf\xe9\n"), (true, true)),
        (Some(b"(a line)\nPASSWORD=a\nUNUSED=\"a\n"), (true, true)),
    ] {
        let read_file = |path: &Path| match content {
            _ if !path.ends_with(".env") => Err(io::Error::from(io::ErrorKind::NotFound)),
            Some(bytes) => Ok(bytes.to_vec()),
            None => Err(io::ErrorKind::PermissionDenied.into()),
        };
        let found = with_input("services: { web: { <<: *a, command: '${PASSWORD:-b}' } }", |input| {
            let (input, options) =
                (ComposeInput { read_file: &read_file, ..*input }, ProjectOptions::default());
            (project::name(&input, &options).is_ok(), project::read(&input, &options).is_ok())
        });
        assert_eq!(found, expected, "{:?}", content.map(String::from_utf8_lossy));
    }
}

#[test]
fn labels_override_a_label_file_which_an_export_does_not_need() {
    let stack = project("services: { a: { <<: *a, label_file: app.env, labels: [C=own] } }");
    let labels = &spec(&stack, "a").container.labels;
    assert_eq!([&labels["A"], &labels["C"]], ["tulip", "own"]);
    assert!(stack.export().contains("tulip") && !stack.export().contains("app.env"));
    assert!(
        try_project("services: { a: { <<: *a, label_file: [lost] } }")
            .unwrap_err()
            .contains("/srv/shop/lost")
    );
}

#[test]
fn harmless_keys_cause_no_warning() {
    let stack = project(
        "services: { a: { <<: *a, attach: true, isolation: default, volumes: ['/a:/a:cached'],
  ports: [{ target: 80, published: 80, name: web, app_protocol: http }], healthcheck: { start_interval: 1s } } }",
    );
    assert_eq!(lines(&stack.warnings), "");
}

#[test]
fn watch_rules_neither_change_nor_prevent_a_deployment() {
    let read = |rule: &str| {
        project(&format!("services: {{ web: {{ <<: *a, develop: {{ watch: [{rule}] }} }} }}"))
            .services
            .remove(0)
    };
    let valid = read("{ action: sync+restart, path: ./site, target: app, ignore: tmp }");
    assert_eq!(valid.spec, read("").spec);
    let expected = crate::WatchRule {
        path: "/srv/shop/site".into(),
        target: Some("/app".into()),
        ignore: vec!["tmp".to_owned()],
        restarts: true,
        ..Default::default()
    };
    assert_eq!(valid.watch, Some(vec![expected]));
    for keys in ["sync", "sync, target: ''", "sync+exec, target: /a", "copy", "rebuild, ignores: a"] {
        assert_eq!(read(&format!("{{ path: ., action: {keys} }}")).watch, None, "{keys}");
    }
}

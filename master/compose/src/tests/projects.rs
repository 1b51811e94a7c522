//! Tests of the keys that only `docker compose` supports.

use proptest::{prelude::*, test_runner::RngSeed};

use super::*;

/// The first file is the one that the user specifies.
fn project(files: &[(&str, &str)]) -> Result<Stack, String> {
    let folder = Path::new("/srv/shop");
    let read_file = |path: &Path| match files.iter().find(|(name, _)| folder.join(name).starts_with(path)) {
        Some((name, text)) if folder.join(name) == path => Ok(text.as_bytes().to_vec()),
        Some(_) => Err(io::ErrorKind::IsADirectory.into()),
        None => Err(io::ErrorKind::NotFound.into()),
    };
    let files = &[ComposeSource { name: files[0].0.to_owned(), text: files[0].1.to_owned() }];
    read(&ComposeInput { files, folder, stack: None, environment: &environment(), read_file: &read_file })
        .map_err(|found| lines(&found))
}

fn variables(spec: &ServiceSpec) -> Vec<String> {
    spec.container.environment.iter().map(|(name, value)| format!("{name}={value}")).collect()
}

#[test]
fn an_included_project_has_its_own_directory_and_variables() {
    let db = "name: other\nconfigs: { c: { file: c.conf } }\nservices:\n  db: { image: '$NAME:$TAG', \
        environment: [NAME, A=1], volumes: ['./data:/data'], build: { additional_contexts: [a=b] } }";
    for include in ["db/c.yaml", "{ path: [elsewhere.yaml], project_directory: db, env_file: db/.env }"] {
        let main = format!("include: [{include}]\nservices: {{ db: {{ environment: [A=2$NAME] }} }}");
        let stack = project(&[
            ("c.yaml", &main),
            ("db/c.yaml", db),
            ("elsewhere.yaml", db),
            ("db/.env", "NAME=pg\nTAG=lost"),
            ("db/c.conf", "x"),
        ])
        .unwrap();
        let spec = &stack.services[0].spec;
        assert_eq!(
            [&spec.name, &spec.container.image, &spec.container.mounts[0].source],
            ["shop_db", "pg:1.27", "/srv/shop/db/data"]
        );
        assert_eq!(variables(spec), ["A=2", "NAME=pg"]);
        assert_eq!(stack.document()["services"]["db"]["build"]["context"], "./db");
        assert_eq!(stack.document()["services"]["db"]["build"]["additional_contexts"][0], "a=./db/b");
    }
}

#[test]
fn a_service_overrides_the_services_that_it_extends() {
    let main = "services:\n  web: { extends: { file: lib/b.yaml, service: b }, env_file: e, \
        environment: [D=web], user: !reset null, build: { target: x } }";
    let base = "services:\n  b: { extends: a, environment: [A=b, D=b], volumes: ['../../x:/x'] }\n  \
        a: { image: a, env_file: e, user: a, build: . }";
    let stack =
        project(&[("c.yaml", main), ("lib/b.yaml", base), ("lib/e", "B=a\nC=a"), ("e", "A=web\nB=web")])
            .unwrap();
    let [StackService { spec, .. }] = &stack.services[..] else { panic!("{stack:?}") };
    assert_eq!(variables(spec), ["A=b", "B=web", "C=a", "D=web"]);
    assert_eq!([&spec.container.user, &spec.container.mounts[0].source], ["", "/srv/x"]);
    assert_eq!(stack.document()["services"]["web"]["build"]["context"], "./lib");
}

#[test]
fn errors_name_the_file_that_causes_them() {
    let (include, extends) = ("include: [d/b]", "services: { w: { extends: { file: d/b, service: base } } }");
    for (main, other, expected) in [
        (include, "include: [../a]", "a:1:11: include[0]: cycle: d/b -> a -> d/b"),
        (include, "include: [c]", "d/b:1:11: include[0]: failed to read /srv/shop/d/c"),
        (include, "include: ['oci://x']", "d/b:1:11: include[0]: oci://x is not a local file"),
        (extends, "services: { base: { image: x, usr: y } }", "d/b:1:31: services.w.usr: unknown key"),
        (extends, "services: { base: { extends: base } }", "cycle: base in d/b -> base in d/b"),
        (extends, "services: { bases: {} }", "base is not defined in d/b; did you mean bases?"),
    ] {
        let found = project(&[("a", main), ("d/b", other)]).unwrap_err();
        assert!(found.contains(expected), "{found}");
    }
}

#[test]
fn expansion_is_bounded() {
    let many = |name| format!("include: [{}]", [name; 20].join(","));
    let found = project(&[("a", &many("b")), ("b", &many("c")), ("c", "services: {}")]).unwrap_err();
    assert!(found.contains("limit of 256 files"), "{found}");
    let services = |base: fn(usize) -> usize| {
        (1..700).map(|n| format!("  s{n}: {{ extends: s{} }}\n", base(n))).collect::<String>()
    };
    let large = format!("services:\n  s0: {{ user: {} }}\n", "x".repeat(100_000));
    assert!(findings(&(large.clone() + &services(|_| 0))).contains("more than 64 MiB"));
    assert!(findings(&(large + &services(|n| n - 1))).contains("limit of 32 levels"));
}

#[test]
fn profiles_select_services() {
    let main = "services:\n  a: { image: x, depends_on: { b: { required: false } } }\n  \
        b: { image: x, profiles: [one, two] }\n  c: { image: x, profiles: [three], depends_on: [b] }";
    let with = |active| project(&[("c.yaml", main), (".env", &format!("COMPOSE_PROFILES={active}"))]);
    for (active, inactive) in [("", "bc"), ("two", "c"), ("one,three", ""), ("*", "")] {
        let stack = with(active).unwrap();
        assert_eq!(stack.services.len(), 3 - inactive.len());
        assert_eq!(stack.inactive.into_iter().collect::<String>(), inactive);
    }
    assert!(with("three").unwrap_err().contains("b is not active: add --profile one"));
    assert!(findings(&web("profiles: [x]")).contains("no service is active"));
}

#[test]
fn shorthands_equal_their_deploy_keys() {
    let long = "deploy: { replicas: 3, resources: { limits: { cpus: 0.5, memory: 1g }, reservations: { memory: 8m } } }";
    let short = "scale: 3\ncpus: 0.5\nmem_limit: 1g\nmem_reservation: 8m";
    assert_eq!(only(short), only(long));
    assert_eq!(only(&format!("{short}\n{long}")), only(long));
    for other in ["scale: 1", "cpus: 1", "mem_limit: 2g"] {
        assert!(findings(&web(&format!("{other}\n{long}"))).contains("differs from deploy."), "{other}");
    }
}

#[test]
fn isolation_keys_are_read() {
    let container =
        only("shm_size: 1m\nsecurity_opt: ['no-new-privileges:true']\nprivileged: false").container;
    assert_eq!(
        (container.shm_bytes, container.no_new_privileges, container.host_access),
        (Some(1 << 20), true, None)
    );
    for (key, setting) in [
        ("privileged: true", "privileged"),
        ("pid: host", "pid: host"),
        ("ipc: host", "ipc: host"),
        ("devices: ['/dev/a:r']", "device /dev/a:r"),
        ("devices: [{ source: /dev/a, target: /dev/b }]", "device /dev/a:rwm"),
        ("security_opt: ['label:user:x']", "security_opt label=user:x"),
    ] {
        assert_eq!(only(key).container.host_access.unwrap().settings(), [setting]);
    }
}

#[test]
fn a_health_check_without_a_test_changes_only_the_timing() {
    let check = only("healthcheck: { retries: 9 }").container.healthcheck.unwrap();
    assert_eq!((check.test, check.retries), (HealthTest::Inherited, 9));
}

#[test]
fn steps_override_the_process_of_their_service() {
    let spec = only(
        "user: app\nentrypoint: serve\nenvironment: [A=1, B=1]\n\
        pre_start: [{ command: a 'b c', environment: [B=2] }, { image: tools }]",
    );
    let [first, second] = [0, 1].map(|step| spec.pre_start[step].job(&spec));
    assert_eq!(variables(&first), ["A=1", "B=2"]);
    assert_eq!([first.container.entrypoint, first.container.command].concat(), ["a", "b c"]);
    assert_eq!([first.container.user, second.container.user, second.container.image], ["app", "", "tools"]);
    assert!(findings(&web("pre_start: [{}]")).contains("pre_start[0]: a command or an image is required"));
}

#[test]
fn only_read_only_files_are_sent() {
    let with = |mounts: &str| {
        let main = web(&format!("x-skein: {{ send_files: true }}\nvolumes: [{mounts}]"));
        project(&[
            ("c.yaml", &main),
            ("a/f", "x"),
            ("b/f", "#!/bin/sh"),
            ("key", "-----BEGIN EC PRIVATE KEY-----"),
        ])
    };
    let stack = with(
        "'./a/f:/a:ro', { type: bind, source: b/f, target: /b, read_only: true }, './a:/c:ro', './a/f:/d'",
    )
    .unwrap();
    let container = &stack.services[0].spec.container;
    let sent: Vec<_> = container.configs.iter().map(|one| (one.target.as_str(), one.permissions())).collect();
    assert_eq!(sent, [("/a", 0o444), ("/b", 0o555)]);
    assert_eq!((stack.configs.len(), container.mounts.len(), stack.warnings.len()), (2, 2, 1));
    assert!(with("'./key:/k:ro'").unwrap_err().contains("./key contains a private key"));
    assert!(with("'./gone:/k:ro'").unwrap_err().contains("failed to read ./gone"));
    assert!(findings(&web("volumes: ['./a:/a:ro']")).contains("set x-skein.send_files: true"));
    assert_eq!(findings(&web("volumes: ['./a:/a:ro']\nx-skein: { send_files: false }")), "");
}

#[test]
fn warnings_about_many_variables_are_grouped() {
    let items: String = (100..320).map(|n| format!("  - A{n}\n  - B{n}=$C{n}\n")).collect();
    let warnings = stack(&web(&format!("environment:\n{items}"))).warnings;
    assert_eq!(warnings.len(), 2);
    assert!(
        warnings[1]
            .message
            .starts_with("220 variables are not set and default to an empty string: C100, C101,")
    );
}

fn linked_file() -> impl Strategy<Value = String> {
    let path = r"(\.\./|d/)?[ab]";
    let service = format!(
        r"  [xy]: \{{ image: i(, extends: ([xy]|\{{ file: {path}, service: [xy] \}}))?(, volumes: \['\./v:/[vw]'\])? \}}\n"
    );
    proptest::string::string_regex(&format!(r"(include: \[{path}\]\n)?services:\n{service}")).unwrap()
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), cases: 1024, ..ProptestConfig::default() })]

    #[test]
    fn any_graph_of_files_is_flattened_or_rejected(texts in prop::collection::vec(linked_file(), 4)) {
        let files: Vec<_> = ["a", "b", "d/a", "d/b"].into_iter().zip(texts.iter().map(String::as_str)).collect();
        let specs = |stack: Stack| stack.services.into_iter().map(|one| (one.key, one.spec)).collect::<BTreeMap<_, _>>();
        match project(&files) {
            Ok(stack) => {
                let flat = project(&[("a", &stack.document().to_string())]);
                prop_assert_eq!(flat.map(specs), Ok(specs(stack)));
            }
            Err(found) => prop_assert!(!found.is_empty()),
        }
    }
}

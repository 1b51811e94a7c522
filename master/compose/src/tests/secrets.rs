//! Tests of secrets: their names, content and mounts, and errors with their positions.

use skein_common::config::ConfigRef;

use super::*;

const FORMS: &str = "\
name: shop
services:
  db:
    image: postgres:16
    configs: [app]
    secrets:
      - db_password
      - source: cert
      - { source: cert, target: tls/site.pem, uid: '103', gid: \"104\", mode: 0440 }
      - { source: cert, target: /etc/site.pem }
      - old
      - named
configs: { app: { external: true } }
secrets:
  db_password: { file: ./db_password.txt, labels: { team: data } }
  cert: { external: true }
  old: { external: { name: company-ca } }
  named: { environment: OUTSIDE, name: own-name }
";

#[test]
fn each_form_is_mounted_as_in_docker() {
    let stack = stack(FORMS);
    let mounts = &stack.services[0].spec.container.configs;
    let found: Vec<_> = mounts
        .iter()
        .map(|mount| (mount.config.as_str(), mount.path(), mount.uid, mount.gid, mount.permissions()))
        .collect();
    let plain = |name, path: &str| (name, path.to_owned(), 0, 0, 0o444);
    assert_eq!(
        found,
        [
            plain("app", "/app"),
            plain("shop_db_password", "/run/secrets/db_password"),
            plain("cert", "/run/secrets/cert"),
            ("cert", "/run/secrets/tls/site.pem".to_owned(), 103, 104, 0o440),
            plain("cert", "/etc/site.pem"),
            plain("company-ca", "/run/secrets/old"),
            plain("own-name", "/run/secrets/named"),
        ]
    );
    assert_eq!(mounts.iter().filter(|mount| mount.secret).count(), 6, "all but the config");
    assert_eq!(lines(&stack.warnings), "");
}

#[test]
fn the_stack_defines_those_that_are_not_external() {
    let secrets = stack(FORMS).secrets;
    let found: Vec<_> =
        secrets.iter().map(|secret| (secret.spec.name.as_str(), &secret.spec.content[..])).collect();
    assert_eq!(found, [("shop_db_password", &b"change-me\n"[..]), ("own-name", b"from outside")]);
    let labels: Vec<_> = secrets[0].spec.labels.iter().map(|(k, v)| format!("{k}={v}")).collect();
    assert_eq!(labels, ["skein.stack=shop", "team=data"]);
}

#[test]
fn secret_content_is_never_printed() {
    let stack = stack(FORMS);
    for shown in [format!("{stack:?}"), stack.document().to_string()] {
        assert!(shown.contains("db_password.txt"), "{shown}");
        assert!(!shown.contains("change-me") && !shown.contains("from outside"), "{shown}");
        let bytes = format!("{:?}", b"change-me").replace(['[', ']'], "");
        assert!(!shown.contains(&bytes), "{shown}");
    }
}

#[test]
fn the_key_of_a_route_can_be_a_secret() {
    let text = "services:\n  web:\n    image: x\n    x-skein:\n      routes: [{ port: 80, tls: { certificate: cert, key: key } }]\n\
                configs: { cert: { external: true, name: a }, key: { external: true, name: b } }\n\
                secrets: { key: { external: true, name: c } }\n";
    let route = stack(text).services.remove(0).spec.routes.remove(0);
    let names: Vec<ConfigRef> = route.configs().cloned().collect();
    assert_eq!(names, [ConfigRef::named("a"), ConfigRef::named("c")]);
}

#[test]
fn invalid_declarations_are_reported() {
    for (body, expected) in [
        ("{}", "3:6: secrets.a: exactly one of file, environment or external is required"),
        (
            "{ file: ./db_password.txt, environment: OUTSIDE }",
            "3:6: secrets.a: exactly one of file, environment or external is required",
        ),
        ("{ fil: ./x }", "3:8: secrets.a.fil: unknown key; did you mean file?"),
        ("{ file: ./x }", "3:14: secrets.a.file: failed to read /srv/shop/x: entity not found"),
        ("{ environment: NOT_SET }", "3:21: secrets.a.environment: the variable NOT_SET is not set"),
        ("{ environment: EMPTY }", "3:6: secrets.a: shop_a: a secret cannot be empty"),
        (
            "{ file: large }",
            "3:6: secrets.a: shop_a: the secret is too large: 512001 bytes (the limit is 512000)",
        ),
        (
            "{ content: change-me }",
            "3:8: secrets.a.content: not supported, as in Docker: keep passwords out of the Compose file, and set file or \
             environment",
        ),
        (
            "{ driver: vault }",
            "3:8: secrets.a.driver: not supported: the masters store secrets themselves, so set file or environment instead",
        ),
        (
            "{ template_driver: golang, external: true }",
            "3:8: secrets.a.template_driver: not supported: containers receive a secret unchanged; placeholders are expanded \
             only in configs",
        ),
        (
            "{ external: true, file: ./x }",
            "3:30: secrets.a.file: an external secret already exists, so its content cannot be set here: remove this key",
        ),
        (
            "{ environment: OUTSIDE, name: a/b }",
            "3:6: secrets.a: a/b: \"a/b\" is not a valid name: use at most 64 letters, digits, `_`, `.` or `-`, starting with a letter or digit",
        ),
    ] {
        // An invalid declaration does not cause a second error where the secret is mounted.
        let text = format!("services: {{ web: {{ image: x, secrets: [a] }} }}\nsecrets:\n  a: {body}\n");
        assert_eq!(findings(&text), expected, "{body}");
    }
}

#[test]
fn invalid_mounts_are_reported() {
    for (body, expected) in [
        (
            "secrets: [db_pasword]",
            "4:15: services.web.secrets[0]: the secret db_pasword is not declared under the top-level secrets; did you mean \
             db_password?",
        ),
        (
            "configs: [db_password]",
            "4:15: services.web.configs[0]: the config db_password is not declared under the top-level configs",
        ),
        (
            "secrets: [{ target: x }]",
            "4:15: services.web.secrets[0]: source is required: a secret declared under the top-level secrets",
        ),
        (
            "secrets: [db_password, { source: db_password, target: ../x }]",
            "4:28: services.web.secrets[1]: \"/run/secrets/../x\" is not an absolute file path",
        ),
        (
            "secrets: [{ source: db_password, mode: 99999 }]",
            "4:44: services.web.secrets[0].mode: expected permissions such as 0440, found \"99999\"",
        ),
        ("secrets: db_password", "4:14: services.web.secrets: expected a list, found \"db_password\""),
    ] {
        let text = web(body) + "secrets: { db_password: { external: true } }\n";
        assert_eq!(findings(&text), expected, "{body}");
    }
}

#[test]
fn build_secrets_are_not_mounted() {
    let spec = only("build: { context: ., secrets: [token] }");
    assert!(spec.container.configs.is_empty());
}

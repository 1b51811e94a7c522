//! Tests the model that `skein compose config --canonical` prints.

use serde_json::{Value as Json, json};

use super::{compose_dialect::with_input, *};
use crate::{
    canonical::{CanonicalOptions, model},
    project::ProjectOptions,
};

/// Without `keys`, the model is not checked.
fn with_options(text: &str, keys: &[&str], options: CanonicalOptions) -> Result<Json, String> {
    let services = keys.iter().map(|key| (*key).to_owned()).collect();
    let selection = ProjectOptions {
        services,
        allows_unset_content: options.keeps_env_files,
        ..ProjectOptions::default()
    };
    with_input(text, |input| {
        let mut stack = (!keys.is_empty()).then(|| project::read(input, &selection)).transpose()?;
        stack.iter_mut().for_each(|stack| stack.select(&selection.services, true));
        model(input, &selection, stack.as_ref(), options)
    })
    .map_err(|found| lines(&found))
}

fn canonical(text: &str) -> Json {
    with_options(text, &[], CanonicalOptions::default()).unwrap()
}

#[test]
fn each_key_gets_its_long_syntax() {
    let port = |target, published: &str| json!({ "mode": "ingress", "protocol": "tcp", "target": target, "published": published });
    for (key, written, expected) in [
        (
            "ports",
            "['1-2:3-4', '5-6:7', { target: 8, published: 9 }]",
            json!([port(3, "1"), port(4, "2"), port(7, "5-6"), port(8, "9")]),
        ),
        (
            "ports",
            "['[::1]::53/udp']",
            json!([{ "mode": "ingress", "protocol": "udp", "target": 53, "host_ip": "::1" }]),
        ),
        (
            "volumes",
            "['./a:/a/:ro']",
            json!([{ "type": "bind", "source": "/srv/shop/a", "target": "/a", "read_only": true, "bind": {} }]),
        ),
        (
            "volumes",
            "['v:/v:nocopy']",
            json!([{ "type": "volume", "source": "v", "target": "/v", "volume": { "nocopy": true } }]),
        ),
        (
            "environment",
            "[TAG, NONE, A=$$b, command=, size=1m]",
            json!({ "TAG": "1.27", "NONE": null, "A": "$$b", "command": "", "size": "1m" }),
        ),
        (
            "labels",
            "{ command: a b, memory: 1m, empty: }",
            json!({ "command": "a b", "memory": "1m", "empty": "" }),
        ),
        ("command", "sh -c 'echo $$A'", json!(["sh", "-c", "echo $$A"])),
        ("entrypoint", "''", json!([])),
        ("build", "site", json!({ "context": "/srv/shop/site", "dockerfile": "Dockerfile" })),
        ("secrets", "[s]", json!([{ "source": "s", "target": "/run/secrets/s" }])),
        ("configs", "[{ source: c, mode: 0440 }]", json!([{ "source": "c", "mode": "0440" }])),
        ("depends_on", "[db]", json!({ "db": { "condition": "service_started", "required": true } })),
        ("healthcheck", "{ test: a }", json!({ "test": ["CMD-SHELL", "a"] })),
        ("extra_hosts", "['b:192.0.2.1', 'a=::1']", json!(["b=192.0.2.1", "a=::1"])),
        ("mem_limit", "1m", json!("1048576")),
        (
            "deploy",
            "{ replicas: 0, resources: { limits: { cpus: '0.5' } } }",
            json!({ "replicas": 0, "resources": { "limits": { "cpus": 0.5 } } }),
        ),
        (
            "x-skein",
            "{ send_files: false, sizing: { max: { memory: 1G } } }",
            json!({ "send_files": false, "sizing": { "max": { "memory": "1G" } } }),
        ),
        ("ports", "[nonsense]", json!(["nonsense"])),
    ] {
        assert_eq!(
            canonical(&format!("services: {{ web: {{ {key}: {written} }} }}"))["services"]["web"][key],
            expected
        );
    }
}

const SHOP: &str = "services:
  web: { <<: *a, ports: ['${PORT:-80}:80'], env_file: app.env, links: [db], volumes: ['./site:/site'] }
  db: { <<: *a, volumes: ['data:/data'], networks: [default, edge] }
  mail: { <<: *a, env_file: none.env, profiles: [mail] }
volumes: { data: , unused: }
networks: { edge: { external: { name: public } } }";

#[test]
fn the_model_has_the_selected_services_and_what_they_use() {
    let options = CanonicalOptions::default();
    let whole = with_options(SHOP, &["web"], options).unwrap();
    assert_eq!(whole["volumes"], json!({ "data": { "name": "shop_data" } }));
    let networks =
        json!({ "default": { "name": "shop_default" }, "edge": { "name": "public", "external": true } });
    assert_eq!(whole["networks"], networks);
    let web = &whole["services"]["web"];
    assert_eq!((&web["networks"], &web["environment"]["C"]), (&json!({ "default": null }), &json!("file")));
    assert_eq!(web["depends_on"]["db"]["restart"], true);
    assert_eq!(with_options(SHOP, &["db"], options).unwrap()["services"].as_object().unwrap().len(), 1);
    assert!(with_options(SHOP, &["mail"], options).unwrap_err().contains("none.env"));
    let mail = with_options(SHOP, &["mail"], CanonicalOptions { keeps_env_files: true, ..options }).unwrap();
    assert_eq!(mail["services"]["mail"]["profiles"], json!(["mail"]));
    assert_eq!(mail["services"]["mail"]["env_file"], json!([{ "path": "/srv/shop/none.env" }]));
}

#[test]
fn the_model_yields_the_same_specs_as_the_files() {
    let specs = |text: &str| {
        let mut services = compose_dialect::project(text).services;
        services.sort_by(|one, other| one.key.cmp(&other.key));
        Vec::from_iter(services.into_iter().map(|service| service.spec))
    };
    let mut printed = canonical(SHOP);
    printed.as_object_mut().unwrap().remove("x-a");
    assert_eq!(specs(&skein_text::yaml::render(&printed)), specs(SHOP));
}

#[test]
fn steps_can_be_left_out() {
    let options = CanonicalOptions {
        keeps_variables: true,
        keeps_relative_paths: true,
        omits_defaults: true,
        ..CanonicalOptions::default()
    };
    let raw = with_options(SHOP, &[], options).unwrap();
    let web = &raw["services"]["web"];
    assert_eq!(
        (&web["ports"][0], &web["volumes"][0]["source"]),
        (&json!("$${PORT:-80}:80"), &json!("./site"))
    );
    assert!(web.get("networks").is_none() && raw["services"].get("mail").is_some());
    assert_eq!(raw["volumes"]["unused"], json!({}));
}

#[test]
fn values_of_the_wrong_type_stay_as_they_are() {
    let text = "services: { a: 1, b: [1], c: { links: [a], depends_on: 1, volumes: [[1]], build: [1], secrets: [[]] } }
volumes: { v: 1 }
networks: [1]";
    let options =
        CanonicalOptions { keeps_unused_resources: true, is_json: true, ..CanonicalOptions::default() };
    assert_eq!(with_options(text, &[], options).unwrap()["services"]["b"], json!(["1"]));
}

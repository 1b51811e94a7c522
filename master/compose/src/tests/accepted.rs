//! Tests that values which `docker stack deploy` accepts are read the same way, and that silent changes by Docker cause
//! a warning.

use super::*;
use crate::input::encoding;

#[test]
fn supported_encodings_parse_identically() {
    let text = "services: { web: { image: nginx, environment: { A: caf\u{e9} } } }\r\n";
    let wide: Vec<u8> =
        "\u{feff}".encode_utf16().chain(text.encode_utf16()).flat_map(u16::to_le_bytes).collect();
    for bytes in [text.as_bytes(), format!("\u{feff}{text}").as_bytes(), &wide] {
        let stack = stack(&encoding::decode(bytes).unwrap());
        let environment = &stack.services[0].spec.container.environment;
        assert_eq!(environment.get("A").map(String::as_str), Some("caf\u{e9}"));
    }
}

#[test]
fn questionable_values_are_accepted_with_a_warning() {
    for (body, expected) in [
        (
            "deploy: { rollback_config: { failure_action: rollback } }",
            "4:50: warning: services.web.deploy.rollback_config.failure_action: a failed rollback is not rolled back \
             again: it pauses, as in Swarm",
        ),
        (
            "depends_on: [wbe]",
            "4:18: warning: services.web.depends_on[0]: ignored: the service wbe is not defined in any of the Compose files; did you mean web?",
        ),
        (
            "depends_on: [web]",
            "4:17: warning: services.web.depends_on: dependency cycle: web -> web; the dependency on web is \
             ignored",
        ),
        (
            "healthcheck: { test: [CMD-SHELL, curl, -f, localhost] }",
            "4:26: warning: services.web.healthcheck.test: the shell runs only \"curl\", as in Docker, and treats the rest as \
             $0, $1 and so on: use a single string",
        ),
        (
            "command: 'if [ $? = 1 ]; then echo $TAG; fi'",
            "4:14: warning: services.web.command: a $ that does not start a variable is dropped, as in docker stack deploy: write \
             $$ to keep it",
        ),
        (
            "command: echo nginx:$TAG-alpine",
            "4:14: warning: services.web.command: docker stack deploy treats what follows $TAG as its default value, \
             but Skein treats it as literal text: \
             write ${TAG}",
        ),
        (
            "environment: [GONE]",
            "4:19: warning: services.web.environment[0]: GONE has no value here and is not set in your shell: GONE will be unset \
             in containers, even if the image sets it",
        ),
        (
            "command: !mine [a]",
            "4:20: warning: services.web.command: the tag !mine is ignored: it has no meaning here",
        ),
        ("ports: [{ target: 80, mode: host }]", ""),
        ("deploy: { resources: { limits: { cpus: '0.3333' } } }", ""),
        ("deploy: { placement: { constraints: [node.Labels.a == b, Engine.Labels.c != d] } }", ""),
        ("environment: { HASH: '${NONE:-$2y$05$abc}' }", ""),
        ("env_file: wide.env", ""),
    ] {
        let found = findings(&web(body));
        assert_eq!(found, expected, "{body}");
        stack(&web(body));
    }
    let two = format!("{}---\n[ what follows is not even read", web(""));
    assert!(
        findings(&two).ends_with("a second document starts here: everything from this line on is ignored")
    );
}

#[test]
fn parsed_values_match_docker() {
    let spec = only(
        "environment: { HASH: '${NONE:-$2y$05$abc}', GONE: }\nenv_file: wide.env\nhealthcheck: { test: [CMD-SHELL, a, b] }\n\
         ports: [{ target: 80, mode: host }]\ndeploy: { resources: { limits: { cpus: '0.3333' } } }",
    );
    let container = &spec.container;
    assert_eq!(container.environment.get("HASH").map(String::as_str), Some("$2y$05$abc"));
    assert_eq!(container.environment.get("W").map(String::as_str), Some("\u{e9}"));
    assert!(container.removed_environment.contains("GONE"));
    let words = ["/bin/sh", "-c", "a", "b"].map(str::to_owned).to_vec();
    assert_eq!(container.healthcheck.as_deref().map(|check| &check.test), Some(&HealthTest::Exec(words)));
    assert_eq!(spec.ports[0].publish, PortPublishing::Ingress { port: None });
    assert_eq!(spec.resources.limit.cpu_millis, 333);
}

#[test]
fn dotenv_errors_are_reported_only_if_the_file_is_used() {
    let read_dotenv = |bytes: io::Result<Vec<u8>>, body: &str| {
        let bytes = std::cell::RefCell::new(Some(bytes));
        let found = read(&ComposeInput {
            files: &[ComposeSource { name: "compose.yaml".to_owned(), text: web(body) }],
            folder: Path::new("/srv/shop"),
            stack: None,
            environment: &environment(),
            read_file: &|_| bytes.take().unwrap_or(Err(io::ErrorKind::NotFound.into())),
        });
        found.map_or_else(|found| lines(&found), |stack| lines(&stack.warnings))
    };
    let bad = || Ok(b"A=1\n(bad line)\nCOLOUR=#ff0000\n".to_vec());
    assert_eq!(read_dotenv(bad(), "command: $TAG"), "");
    assert_eq!(
        read_dotenv(bad(), "command: $COLOUR"),
        "/srv/shop/.env:2:1: warning: skipping this line: \"(bad line)\" is not a valid variable name: use NAME=VALUE"
    );
    for (bytes, expected) in [
        (Err(io::ErrorKind::IsADirectory.into()), ""),
        (
            Err(io::ErrorKind::PermissionDenied.into()),
            "failed to read variables from this file: permission denied",
        ),
        (Ok(b"A=caf\xe9".to_vec()), "failed to read variables from this file: line 1 is not UTF-8"),
    ] {
        let found = read_dotenv(bytes, "command: ${A:-x}");
        assert_eq!(found.is_empty(), expected.is_empty(), "{found}");
        assert!(found.contains(expected), "{found}");
    }
}

#[test]
fn invalid_image_references_are_rejected() {
    for (image, expected) in [
        (
            "shop/app:${TAGG}",
            "\"shop/app:\" is not a valid image reference: the tag after the colon is missing (the variable TAGG is not set)",
        ),
        ("Shop/App:1", "\"Shop/App:1\" is not a valid image reference: the name must be lowercase"),
    ] {
        let found = findings(&format!("services: {{ web: {{ image: '{image}' }} }}"));
        assert!(found.contains(expected), "{found}");
    }
}

#[test]
fn config_content_may_be_binary() {
    let text = web("configs: [logo]") + "configs: { logo: { file: logo.png } }\n";
    let stack = stack(&text);
    assert_eq!(&stack.configs[0].spec.content[..], b"\x89PNG\0\xff");
    let found = findings(&web("env_file: latin.env"));
    assert!(found.ends_with("latin.env: line 2 is not UTF-8: save the file as UTF-8"), "{found}");
}

#[test]
fn errors_point_out_invisible_characters() {
    for (text, expected) in [
        (
            "services:\n  web:\n    image:\u{a0}nginx\n    user: a\n",
            "3:11: image: is followed by a no-break space (U+00A0): replace it with a regular space",
        ),
        (
            "services:\n  web:\n    image:\u{a0}nginx\n",
            "3:5: services.web: expected a map of keys and values: image: is followed by a no-break space (U+00A0): \
             replace it with a regular space",
        ),
        (
            "```yaml\nservices: {}\n```\n",
            "1:1: this is a Markdown code fence: remove the lines that start with ```",
        ),
        ("services:\n\tweb: {}\n", "2:1: this line is indented with a tab: YAML requires spaces"),
    ] {
        assert_eq!(findings(text), expected, "{text}");
    }
}

#[test]
fn sorting_and_suggestions_scale_to_thousands_of_services() {
    let chain: String = (0..3000)
        .map(|number| format!("  s{number}: {{ image: x, depends_on: [s{}] }}\n", number + 1))
        .collect();
    let found = stack(&format!("services:\n{chain}  s3000: {{ image: x }}\n")).services;
    let keys: Vec<&str> = found.iter().map(|service| service.key.as_str()).collect();
    assert_eq!((keys.len(), keys[0], keys[3000]), (3001, "s3000", "s0"));
    let unknown = chain.replace("[s", "[x");
    let warnings = stack(&format!("services:\n{unknown}")).warnings;
    assert_eq!(warnings.len(), 3000);
    assert_eq!(warnings.iter().filter(|warning| warning.message.contains("did you mean")).count(), 20);
    let circles = (0..3000).map(|number| format!("  s{number}: {{ image: x, depends_on: [s{number}] }}\n"));
    assert_eq!(stack(&format!("services:\n{}", circles.collect::<String>())).warnings.len(), 3000);
}

#[test]
fn printed_values_have_docker_schema_types() {
    let body = "user: 1000\ntty: $YES\nenvironment: { A: 010, B: '1.10', C: }\nports: [{ target: '80', published: '${P:-8080}' }]\n\
                deploy: { replicas: '${N:-2}', resources: { limits: { cpus: 0.5 } } }\nx-mine: { a: 1, b: '1' }";
    let shown = stack(&web(body).replace("$YES", "${YES:-yes}")).document();
    let expected = serde_json::json!({
        "image": "nginx",
        "user": "1000",
        "tty": true,
        "environment": { "A": "8", "B": "1.10", "C": null },
        "ports": [{ "target": 80, "published": 8080 }],
        "deploy": { "replicas": 2, "resources": { "limits": { "cpus": "0.5" } } },
        "x-mine": { "a": 1, "b": "1" },
    });
    assert_eq!(shown["services"]["web"], expected);
}

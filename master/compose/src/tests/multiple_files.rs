//! Tests of merging several files, and of printing the result.

use super::*;

fn read_both(first: &str, second: &str) -> Result<Stack, Vec<Diagnostic>> {
    let file = |name: &str, text: &str| ComposeSource { name: name.to_owned(), text: text.to_owned() };
    read(&ComposeInput {
        files: &[file("a.yaml", first), file("b.yaml", second)],
        folder: Path::new("/srv/shop"),
        stack: None,
        environment: &environment(),
        read_file: &read_file,
    })
}

#[test]
fn multiple_files_are_merged() {
    let first = web("environment: [A=1, B=$TAG]\nports: ['80:80']\nvolumes: ['data:/d', './x:/x']")
        + "volumes: { data: }\n";
    let second = "services:\n  web:\n    image: other:$TAG\n    environment: { B: 2 }\n    ports: ['80:80', '90:90']\n    \
                  volumes: ['/tmp:/d']\n  extra: { image: x }\n";
    let stack = read_both(&first, second).unwrap_or_else(|found| panic!("{}", lines(&found)));
    let names: Vec<&str> = stack.services.iter().map(|service| service.spec.name.as_str()).collect();
    assert_eq!(names, ["shop_web", "shop_extra"]);
    let spec = &stack.services[0].spec;
    assert_eq!(spec.container.image, "other:1.27");
    let environment: Vec<_> = spec.container.environment.iter().map(|(k, v)| format!("{k}={v}")).collect();
    assert_eq!(environment, ["A=1", "B=2"]);
    assert_eq!(spec.ports.iter().map(|port| port.container_port).collect::<Vec<_>>(), [80, 90]);
    let mounts: Vec<_> =
        spec.container.mounts.iter().map(|m| (m.source.as_str(), m.target.as_str())).collect();
    assert_eq!(mounts, [("/tmp", "/d"), ("/srv/shop/x", "/x")]);
    assert_eq!(stack.document()["services"]["web"]["environment"]["B"], "2");
}

#[test]
fn later_file_overrides_variables_in_any_syntax() {
    let base = web("environment: { A: base, B: base, C: base }\nports: ['80:80']");
    let over = "services:\n  web: { env_file: web.env, environment: { B: last, C: }, ports: ['80:8080'] }\n";
    let stack = read_both(&base, over).unwrap_or_else(|found| panic!("{}", lines(&found)));
    let container = &stack.services[0].spec.container;
    let expected = [("A", "file"), ("B", "last"), ("C", "base"), ("OUTSIDE", "from outside")];
    assert_eq!(
        container.environment,
        expected.map(|(name, value)| (name.to_owned(), value.to_owned())).into()
    );
    let ports: Vec<_> =
        stack.services[0].spec.ports.iter().map(|port| (port.container_port, port.publish)).collect();
    assert_eq!(ports, [(8080, PortPublishing::Ingress { port: Some(80) })]);
    let again = read_as(None, &skein_text::yaml::render(&stack.document())).unwrap();
    assert_eq!(again.services[0].spec, stack.services[0].spec, "the order of the files is not lost");
}

#[test]
fn merging_a_file_with_itself_changes_nothing() {
    let specs = |stack: Stack| stack.services.into_iter().map(|one| (one.key, one.spec)).collect::<Vec<_>>();
    let twice = read_both(FULL, FULL).unwrap_or_else(|found| panic!("{}", lines(&found)));
    assert_eq!(specs(twice), specs(stack(FULL)));
}

#[test]
fn a_later_build_section_keeps_the_earlier_context() {
    let stack = read_both(&web("build: /src"), &web("build: { target: production }")).unwrap();
    let build = stack.services[0].build.as_ref().unwrap();
    assert_eq!([&build.context, &build.options[0]], ["/src", "--target=production"]);
}

#[test]
fn diagnostics_refer_to_the_correct_file() {
    let broken = "services:\n  web:\n    imgae: x\n    x-skien: x\n  db: { image: y,  replicas: 2 }\n";
    let found = read_both(&web("x-skien: x"), broken).unwrap_err();
    assert_eq!(
        lines(&found),
        "b.yaml:3:5: services.web.imgae: unknown key; did you mean image?\n\
         b.yaml:4:5: warning: services.web.x-skien: is ignored: did you mean x-skein?\n\
         b.yaml:5:20: services.db.replicas: unknown key; replicas goes under deploy"
    );
    assert_eq!(lines(&read_both("services: {}", "[").unwrap_err()).split(':').next(), Some("b.yaml"));
    assert_eq!(lines(&read_both("services: {}", "").unwrap_err()), "b.yaml: the file is empty");
}

#[test]
fn printed_stack_round_trips() {
    let shown = stack(FULL).document();
    let text = skein_text::yaml::render(&shown);
    let again = read_as(None, &text).unwrap_or_else(|found| panic!("{text}\n{}", lines(&found)));
    let specs =
        |stack: Stack| stack.services.into_iter().map(|s| (s.key, s.spec)).collect::<BTreeMap<_, _>>();
    assert_eq!(specs(again), specs(stack(FULL)));
}

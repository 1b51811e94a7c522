//! Tests that the result of reading a project stays in proportion to its budget.

use proptest::prelude::{ProptestConfig, prop_assert, proptest};

use super::*;
use crate::{budget::Budget, input::ProjectOptions};

const BUDGET: usize = 1 << 20;

/// A Compose file, and the content of every other file. `LONG` is a long word. What is between `«` and `»` is repeated,
/// with `№` as a counter.
const AMPLIFIERS: &[(&str, &str)] = &[
    ("services: {a: {image: x, user: '«$A»'}}", "A=LONG"),
    ("services: {a: {image: x, user: $B}}", "A=LONG\nB=«$A»"),
    ("services: {a: {image: x, pre_start: [«{command: x, environment: [A]},»]}}", "A=LONG"),
    ("services: {«s№: {image: x, env_file: e},»}", "A=LONG"),
    ("services: {«s№: {image: x, environment: [A]},»}", "A=LONG"),
    ("services: {«s№: {image: x, volumes: ['~/a:/a']},»}", "HOME=/LONG"),
    ("services: {a: {image: x}}\nconfigs: {«c№: {file: e},»}", "A=LONG"),
    ("services: {a: {image: x}}\nx-a: &a LONG\nx-b: [«*a,»]", ""),
    ("services: {a: {image: x, user: LONG}, «s№: {extends: a},»}", ""),
    ("services: {«s№: {image: x, expose: [1-1000]},»}", ""),
    ("services: {a: {image: x, volumes: [«'v:/№',»]}}\nvolumes: {v: {labels: {a: LONG}}}", ""),
    ("services: {a: {image: x, volumes: ['/a:/LONG']}, «s№: {image: x, volumes_from: [a]},»}", ""),
    ("services: {a: {image: x, volumes: ['/a/LONG:/a']}, «s№: {image: x, volumes: ['/a:/a']},»}", ""),
    ("services: {«s№: {image: x},»}\nnetworks: {default: {name: LONG}}", ""),
    (
        "services: {a: {image: x, configs: [«{source: c, target: /№},»]}}\nconfigs: {c: {external: true, name: LONG}}",
        "",
    ),
    (
        "services: {a: {image: x, networks: [«n№,»]}, b: {image: x, links: ['a:LONG']}}\nnetworks: {«n№: {},»}",
        "",
    ),
    ("services: {a: {image: x}}\nname: LONG\nvolumes: {«v№: {},»}", ""),
    ("services: {? LONG : {image: x, «k№: 1,»}}", ""),
    ("%TAG !e! tag:LONG\n---\nservices: {a: {image: x}}\nx-a: [«!e!t№ a,»]", ""),
    (
        "services: {a: {image: x, labels: {traefik.http.routers.r.rule: 'Host(«`h№`,»`h`) && PathPrefix(`/LONG`)'}}}",
        "",
    ),
];

fn expand(template: &str, length: usize, count: usize) -> String {
    let parts = template.split(['«', '»']).enumerate().flat_map(|(position, part)| {
        (0..if position % 2 == 0 { 1 } else { count })
            .map(move |number| part.replace('№', &number.to_string()))
    });
    parts.collect::<String>().replace("LONG", &"y".repeat(length))
}

fn read_within(
    budget: &Budget,
    is_project: bool,
    text: String,
    other: &str,
) -> Result<Stack, Vec<Diagnostic>> {
    let read_file = |path: &Path| match path.starts_with("/srv/shop") {
        true => Ok(other.as_bytes().to_vec()),
        false => Err(io::ErrorKind::NotFound.into()),
    };
    let input = ComposeInput {
        files: &[ComposeSource { name: "compose.yaml".to_owned(), text }],
        folder: Path::new("/srv/shop"),
        stack: None,
        environment: &BTreeMap::new(),
        read_file: &read_file,
    };
    crate::stack::read_as(&input, is_project.then(ProjectOptions::default).as_ref(), budget)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(8))]

    #[test]
    fn no_repetition_outgrows_the_budget(length in 50_000..100_000_usize, count in 70..100_usize, is_project: bool) {
        let oversized = AMPLIFIERS.iter().filter(|(file, other)| {
            let [file, other] = [file, other].map(|template| expand(template, length, count));
            format!("{:?}", read_within(&Budget::new(BUDGET), is_project, file, &other)).len() > 3 * BUDGET
        });
        let oversized: Vec<_> = oversized.collect();
        prop_assert!(oversized.is_empty(), "{oversized:#?}");
    }
}

#[test]
fn modest_repetition_is_accepted() {
    for (file, other) in AMPLIFIERS.iter().filter(|(file, _)| !file.contains("k№")) {
        let result = read_within(&Budget::new(BUDGET), true, expand(file, 5, 2), &expand(other, 5, 2));
        assert_eq!(result.err().map(|found| lines(&found)), None, "{file}");
    }
}

#[test]
fn variables_that_double_yield_one_error() {
    let variables = format!("A=xxxxxxxxxx\n{}", "A=$A$A\n".repeat(23));
    for is_project in [false, true] {
        let found = read_within(&Budget::default(), is_project, web(""), &variables).unwrap_err();
        assert_eq!(lines(&found), format!("compose.yaml: {}", crate::budget::exceeded()));
    }
}

#[test]
fn a_thousand_services_can_share_their_settings() {
    let file = expand("services: {«s№: {image: x, env_file: e, labels: [a=$V1], volumes: [/v]},»}", 0, 1_000);
    let stack = read_within(&Budget::default(), true, file, &expand("«V№=LONG\n»", 40, 50)).unwrap();
    let printed = &stack.document()["services"]["s999"];
    assert_eq!((printed.get("env_file"), &printed["environment"]["V49"]), (None, &"y".repeat(40).into()));
}

#[test]
fn a_chain_of_middlewares_that_contains_itself_is_not_followed_to_its_end() {
    let labels = "labels: {traefik.http.routers.r.rule: 'Host(`a`)', traefik.http.routers.r.middlewares: m, \
        traefik.http.middlewares.m.chain.middlewares: '«m,»m'}";
    let found = findings(&web(&expand(labels, 0, 1_000)));
    assert!(found.contains("routes cannot enforce"), "{found}");
}

//! `build` sections, and the pinning of image names.

use skein_common::service::{ContainerSpec, PullPolicy, ServiceMode, ServiceSpec};

use super::{compose_dialect::project, lines, stack, web};
use crate::{
    BuildSecret,
    stack::image_pins::{DeployedSpecs, ResolveWhen, ResolvedImage, apply, pin, pinned_name, query},
};

#[test]
fn a_build_section_becomes_docker_options() {
    let read = stack(
        "name: shop\nservices:\n  Web:\n    build: { context: /src/app/.., dockerfile: ci/Dockerfile, target: --push, \
         pull: true, args: [A=b c, NOT_SET], extra_hosts: { db: 10.0.0.1 }, secrets: [{ source: npm, target: rc }] }",
    );
    assert_eq!(lines(&read.warnings), "");
    assert_eq!(read.services[0].spec.container.image, format!("{}-web", read.name));
    let build = read.services[0].build.as_ref().unwrap();
    assert_eq!((build.context.as_str(), build.is_unnamed), ("/src", true));
    assert_eq!(
        build.options,
        [
            "--build-arg=A=b c",
            "--add-host=db:10.0.0.1",
            "--file=/src/ci/Dockerfile",
            "--target=--push",
            "--pull"
        ]
    );
    assert_eq!(build.secrets, [("rc".to_owned(), "npm".to_owned())]);
}

#[test]
fn a_secret_that_only_builds_use_is_neither_read_nor_deployed() {
    let read = stack(
        "services: { web: { build: { secrets: [absent, unset, token, both] }, secrets: [both] } }\n\
         secrets: { absent: { file: absent }, unset: { environment: UNSET }, token: { environment: TAG }, \
         both: { file: db_password.txt } }",
    );
    assert_eq!(Vec::from_iter(read.secrets.iter().map(|secret| secret.path.as_str())), ["secrets.both"]);
    assert_eq!(
        Vec::from_iter(read.build_secrets.sources.values().cloned()),
        [
            BuildSecret::File("/srv/shop/absent".into()),
            BuildSecret::File("/srv/shop/db_password.txt".into()),
            BuildSecret::Value("1.27".to_owned())
        ]
    );
    assert!(stack(&read.export()).secrets.is_empty());
}

#[test]
fn an_invalid_build_section_prevents_only_the_build() {
    let read = stack(&web("build: { contxt: . }"));
    assert_eq!(read.warnings.len(), 1);
    let errors = &read.services[0].build.as_ref().unwrap().errors;
    assert_eq!(errors, &["services.web.build.contxt: unknown key; did you mean context?"]);
}

#[test]
fn one_build_yields_one_image_for_all_that_name_it() {
    let mut read = stack(
        "services:\n  web: { image: app, build: . }\n  other: { image: 'app:2' }\n  \
         worker: { image: 'app:latest', pre_start: [{ image: app, command: [migrate] }] }",
    );
    let built = format!("skein.invalid/app@sha256:{}", "a".repeat(64));
    read.pin_built(&[("app:latest".to_owned(), built.clone())].into());
    let specs = read.services.iter().map(|service| &service.spec);
    let images: Vec<_> = specs.map(|spec| &spec.container.image).collect();
    assert_eq!(images, [&built, "app:2", &built]);
    assert_eq!(read.services[2].spec.pre_start[0].image, built);
}

fn spec(image: &str, pull: PullPolicy) -> ServiceSpec {
    ServiceSpec::new("web", ContainerSpec { pull, ..ContainerSpec::new(image) })
}

#[test]
fn a_local_image_that_only_some_nodes_have_is_reported() {
    for missing_on_nodes in [false, true] {
        let result = ResolvedImage { on_nodes: true, missing_on_nodes, ..ResolvedImage::default() };
        let notice = apply(&mut spec("web:1", PullPolicy::ByTag), None, &result);
        assert_eq!(notice.is_some_and(|notice| notice.is_warning), missing_on_nodes);
    }
}

#[test]
fn the_registry_is_queried_only_when_its_digest_is_wanted() {
    use PullPolicy::*;
    let (unpinned, mut pinned) = (spec("web", ByTag), spec("web", ByTag));
    pin(&mut pinned, "web:latest@sha256:1");
    for (image, pull, deployed, expected, keeps_pin) in [
        ("web", ByTag, None, Some(true), false),
        ("web", ByTag, Some(&pinned), Some(true), true),
        ("web", ByTag, Some(&unpinned), Some(false), false),
        ("web:2", ByTag, Some(&unpinned), Some(true), false),
        ("web", Missing, Some(&pinned), Some(false), true),
        ("web:2", Missing, Some(&pinned), Some(true), false),
        ("web", Never, Some(&pinned), Some(false), false),
        ("web", Always, None, None, false),
        ("web@sha256:2", ByTag, Some(&pinned), None, false),
    ] {
        let mut spec = spec(image, pull);
        let queries_registry = query(&spec, deployed, ResolveWhen::Always).map(|query| !query.pushed_only);
        apply(&mut spec, deployed, &ResolvedImage::default());
        let found = (queries_registry, spec.container.image == pinned.container.image);
        assert_eq!(found, (expected, keeps_pin), "{image} {pull:?}");
    }
    pinned.container.image = "other:latest@sha256:1".to_owned();
    assert_eq!(pinned_name(&pinned), None);
}

#[test]
fn a_leftover_build_is_rejected_unless_a_single_replica_already_runs_the_name() {
    let result = ResolvedImage { on_nodes: true, differs_on_nodes: true, ..ResolvedImage::default() };
    let single = spec("team/web:1", PullPolicy::ByTag);
    let global = ServiceSpec { mode: ServiceMode::Global, ..single.clone() };
    for (own, deployed, is_error) in
        [(&single, None, true), (&global, Some(&global), true), (&single, Some(&single), false)]
    {
        assert_eq!(apply(&mut own.clone(), deployed, &result).unwrap().is_error, is_error);
    }
}

#[test]
fn several_pulled_versions_are_rejected_only_for_a_service_with_data() {
    let reference = "db:latest@sha256:1".to_owned();
    let result =
        ResolvedImage { reference, on_nodes: true, differs_on_nodes: true, ..ResolvedImage::default() };
    for (volumes, is_error) in [("[]", false), ("['data:/data']", true)] {
        let text =
            format!("services: {{ db: {{ image: db, volumes: {volumes} }} }}\nvolumes: {{ data: {{}} }}");
        let notice = apply(&mut project(&text).services[0].spec, None, &result);
        assert_eq!(notice.is_some_and(|notice| notice.is_error), is_error);
    }
}

#[test]
fn a_project_reuses_a_known_digest_unless_the_service_has_its_own() {
    let new = project("services: { db: { image: db } }").services[0].spec.clone();
    let (mut pinned, mut changed, mut respelled) = (new.clone(), new.clone(), new.clone());
    changed.container.labels.insert("a".to_owned(), "b".to_owned());
    respelled.container.image = "db:latest".to_owned();
    pin(&mut pinned, "db:latest@sha256:1");
    pin(&mut respelled, "db:latest@sha256:1");
    let idle = ServiceSpec { mode: ServiceMode::Replicated { replicas: 0 }, ..pinned.clone() };
    for (deployed, expected) in [
        (None, true),
        (Some(&changed), true),
        (Some(&respelled), false),
        (Some(&idle), true),
        (Some(&pinned), false),
        (Some(&new), false),
    ] {
        assert_eq!(
            query(&new, deployed, ResolveWhen::Changed).unwrap().reuse_known,
            expected,
            "{deployed:?}"
        );
        assert!(!query(&new, deployed, ResolveWhen::Always).unwrap().reuse_known);
    }
}

#[test]
fn a_service_with_data_keeps_its_digest_while_it_has_no_replicas() {
    let read = project("services: { db: { image: db, volumes: ['data:/data'] } }\nvolumes: { data: {} }");
    let spec = &read.services[0].spec;
    let mut stopped = ServiceSpec { mode: ServiceMode::Replicated { replicas: 0 }, ..spec.clone() };
    pin(&mut stopped, "db:latest@sha256:1");
    let asked = query(spec, Some(&stopped), ResolveWhen::Changed).unwrap();
    assert!(asked.pushed_only && !asked.reuse_known);
}

#[test]
fn a_service_does_not_switch_to_the_result_of_another_build() {
    let pushed = ["skein.internal/shop/app:a", "skein.internal/shop/app:b"];
    for (target, expected) in [("b", pushed[0]), ("a", pushed[1])] {
        let mut read = project(&format!(
            "services:\n  a: {{ image: app, build: {{ target: a }} }}\n  b: {{ image: app, build: {{ target: {target} }} }}"
        ));
        let mut deployed = DeployedSpecs::new();
        for (service, reference) in read.services.iter().zip(pushed) {
            pin(deployed.entry(service.spec.name.clone()).or_insert_with(|| service.spec.clone()), reference);
        }
        read.select(&["a".to_owned()], false);
        let latest = ResolvedImage { reference: pushed[1].to_owned(), ..ResolvedImage::default() };
        let queries = read.image_queries(&deployed, ResolveWhen::Changed);
        let results = queries.into_iter().map(|query| (query, latest.clone())).collect();
        read.pin_images(&deployed, ResolveWhen::Changed, &results);
        assert_eq!(read.services[0].spec.container.image, expected);
    }
}

#[test]
fn a_setting_that_a_stored_spec_lacks_does_not_upgrade_its_image() {
    let read =
        project("services: { db: { image: postgres, volumes: ['/srv/db:/data'], tmpfs: ['/run:exec'] } }");
    let spec = &read.services[0].spec;
    let mut stored = spec.clone();
    stored.container.mounts.iter_mut().for_each(|mount| mount.options.tmpfs_flags.clear());
    assert!(!stored.can_reuse_instances(spec));
    assert!(query(spec, Some(&stored), ResolveWhen::Always).unwrap().pushed_only);
}

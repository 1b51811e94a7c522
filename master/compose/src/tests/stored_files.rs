//! Tests the stored files of stacks whose history version 0.4 has written.

use std::sync::Arc;

use skein_master_state::{
    CommandKind,
    testing::Cluster,
    workloads::deployments::{DeployStack, DeploymentInfo},
};

use super::compose_dialect::project;
use crate::{Stack, stack::stored_file};

fn command(stack: &Stack) -> DeployStack {
    DeployStack {
        stack: stack.name.clone(),
        services: stack.services.iter().map(|service| Arc::new(service.spec.clone())).collect(),
        info: DeploymentInfo { compose_file: stack.export().into(), ..DeploymentInfo::default() },
        ..DeployStack::default()
    }
}

fn deploy(cluster: &mut Cluster, stack: &Stack) {
    let deploy = DeployStack { id_seed: cluster.bits(), ..command(stack) };
    cluster.accept(CommandKind::DeployStack(Arc::new(deploy)));
}

#[test]
fn a_partial_file_gets_the_other_services_as_they_were_deployed() {
    let mut cluster = Cluster::new(1);
    for (key, user) in [("db", "old"), ("web", "new")] {
        let mut stack = project(&format!(
            "services: {{ db: {{ <<: *a, user: {user}, volumes: ['./data:/d'] }}, cache: *a, \
             web: {{ <<: *a, user: {user}, depends_on: [db, cache] }} }}"
        ));
        stack.select(&[key.to_owned()], false);
        stack.set_files("shop_project.data", "");
        deploy(&mut cluster, &stack);
    }
    let whole =
        super::stack(&stored_file::of_deployment(&cluster.state, &cluster.state.deployments("shop")[1]));
    let services = whole.services.iter().map(|one| (one.spec.container.user.as_str(), one.depends_on.len()));
    assert_eq!(Vec::from_iter(services), [("old", 0), ("new", 1)]);
    assert_eq!(whole.paths[0].reference.as_deref(), Some(""));
}

#[test]
fn a_secret_that_a_deployment_withholds_is_still_stored_as_external() {
    let mut stack =
        project("services: { web: { <<: *a, secrets: [key] } }\nsecrets: { key: { file: app.env } }");
    let whole = stack.export();
    stack.secrets.clear();
    assert_eq!(stack.export(), whole);
}

#[test]
fn only_a_small_mounted_config_keeps_its_content() {
    let stack = project(&format!(
        "services: {{ web: {{ <<: *a, configs: [small, large] }} }}
configs: {{ small: {{ content: $$a }}, large: {{ content: {} }}, unused: {{ content: b }} }}",
        "c".repeat(40_000)
    ));
    let stored = super::stack(&stack.export());
    assert_eq!(Vec::from_iter(stored.configs.iter().map(|one| one.path.as_str())), ["configs.small"]);
    assert_eq!(stored.services[0].spec.container.configs, stack.services[0].spec.container.configs);
}

#[test]
fn viewers_get_the_variables_of_a_config_but_not_of_a_secret() {
    let stack = project(
        "services: { web: { <<: *a, configs: [key], secrets: [key] } }
configs: { key: { content: v$TAG, x-note: $OUTSIDE } }
secrets: { key: { environment: OUTSIDE } }",
    );
    let stored = stack.export();
    // `GetConfig` returns this spec to every viewer of the stack.
    assert_eq!(super::stack(&stored).configs[0].spec, stack.configs[0].spec);
    assert!(stored.contains("v1.27") && !stored.contains("from outside"), "{stored}");
}

//! Calls every rpc as users who may not change a stack, and searches the replies for the value of its variable.

use std::collections::BTreeSet;

use futures_util::future::join_all;
use serde_json::json;
use skein_proto::{
    Method,
    v1::{self, Access, Role, stack_service_client::StackServiceClient},
};
use tonic::Code;

use super::{
    CLOSED,
    client::{call, methods},
    fixture::{Fixture, OWN, VAULT},
    is_in, request,
};
use crate::cluster::harness::until;

const VALUE: &str = "hunter2";
const VALUE_IN_BASE64: &str = "aHVudGVyMg==";
/// An admin must find the value in these, so that the search cannot pass for lack of data.
const WITH_VALUES: &str =
    "GetService ListServices ListServiceGenerations WatchServices WatchCluster GetDeployment GetConfig";
const COMPOSE: &str = "
services:
  safe:
    image: safe:1
    environment: { PASSWORD: '${KEY}' }
  everywhere:
    image: safe:1
    entrypoint: [run, '${KEY}']
    command: --password ${KEY}
    labels: { key: '${KEY}' }
    deploy: { labels: { key: '${KEY}' } }
    healthcheck: { test: 'check ${KEY}' }
    logging: { driver: json-file, options: { tag: '${KEY}' } }
    pre_start: [{ command: 'migrate ${KEY}', environment: { PASSWORD: '${KEY}' } }]
    post_start: [{ command: 'greet ${KEY}' }]
    pre_stop: [{ command: 'leave ${KEY}' }]
    ports: ['8003:80']
    volumes: ['data:/data', 'remote:/remote']
    x-skein:
      probes:
        startup: { exec: [check, '${KEY}'] }
        readiness: { http: { port: 80, path: '/${KEY}', headers: { X-Key: '${KEY}' } } }
      routes: [{ host: safe.example, port: 80, headers: { request: { X-Key: '${KEY}' } } }]
      backup: { schedule: '@yearly', dump: 'dump ${KEY}', load: 'load ${KEY}' }
volumes:
  data: {}
  remote: { driver_opts: { type: cifs, o: 'password=${KEY}', device: //files/share } }
";

/// Deploys the stack, and then changes and extends it, so that it has a history and has drifted.
async fn plant(fixture: &Fixture) {
    let compose = Some(v1::ReadComposeRequest {
        files: [("compose.yaml".to_owned(), COMPOSE.into())].into(),
        compose_files: vec!["compose.yaml".to_owned()],
        variables: [("KEY".to_owned(), VALUE.to_owned())].into(),
        ..Default::default()
    });
    let deploy = v1::DeployStackRequest { stack: VAULT.stack.to_owned(), compose, ..Default::default() };
    StackServiceClient::new(fixture.cluster.root()).deploy_stack(deploy).await.unwrap();
    let (name, labels) = (VAULT.name(), json!({ "skein.stack": VAULT.stack }));
    let added = json!({
        "name": "vault_added", "labels": labels,
        "replicated": { "replicas": 1 }, "container": { "image": "safe:1", "command": [VALUE] },
    });
    let update = json!({ "service": name, "spec": added, "update_mask": "container.command" });
    let config = json!({ "name": name, "labels": labels, "content": VALUE_IN_BASE64 });
    fixture.write("ServiceService/CreateService", json!({ "spec": added })).await;
    fixture.write("ServiceService/UpdateService", update).await;
    fixture.write("ConfigService/CreateConfig", json!({ "spec": config })).await;
    until("an instance", async || {
        let state = fixture.store().snapshot();
        state.instances_of(state.service_by_name(&name)?.id).next().map(drop)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_rpc_shows_a_value_to_a_user_who_may_not_change_its_stack() {
    let fixture = Box::pin(Fixture::start()).await;
    Box::pin(plant(&fixture)).await;
    let user = async |name, role, stacks| {
        fixture.cluster.channel(0, &fixture.cluster.user(name, role, stacks).await)
    };
    let viewer = user("vera", Role::Viewer, &[][..]).await;
    let neighbor = user("ned", Role::Deployer, &[OWN.stack]).await;
    let owner = user("olga", Role::Deployer, &[VAULT.stack]).await;
    let mut with_values = BTreeSet::new();
    for (name, method) in methods() {
        let Some(access) = Method::at(&format!("/skein.v1.{name}")).map(|one| one.access) else { continue };
        let mut requests = vec![json!({})];
        if matches!(access, Access::Viewer | Access::Deployer) && !is_in(CLOSED, &name) {
            requests.push(request(&fixture.store().snapshot(), &method, VAULT));
        }
        let replies = |user| join_all(requests.iter().map(|one| call(user, &name, one)).collect::<Vec<_>>());
        for reply in join_all([&viewer, &neighbor].map(replies)).await.iter().flatten() {
            assert!(!reply.text.contains(VALUE), "{name}: {}", reply.text);
        }
        if is_in(WITH_VALUES, &name) {
            for all in join_all([&fixture.admin, &owner].map(replies)).await {
                assert!(all.iter().any(|reply| reply.text.contains(VALUE)), "{name}: {all:?}");
            }
            with_values.insert(method.name().to_owned());
        }
    }
    assert_eq!(with_values.len(), WITH_VALUES.split(' ').count());

    let shown = call(&viewer, "ServiceService/GetService", &json!({ "service": VAULT.name() })).await;
    assert!(shown.text.contains("PASSWORD") && shown.text.contains("<redacted>"), "{}", shown.text);
    let container = json!({ "image": "safe:1", "environment": { "PASSWORD": "<redacted>" } });
    let update =
        json!({ "service": VAULT.name(), "spec": { "container": container }, "update_mask": "container" });
    let written = call(&fixture.admin, "ServiceService/UpdateService", &update).await;
    assert!(written.code == Code::InvalidArgument && written.text.contains("<redacted>"), "{written:?}");

    for (user, is_told) in [(&fixture.admin, true), (&viewer, false)] {
        let findings = call(user, "ClusterService/Diagnose", &json!({})).await.text;
        assert_eq!(findings.contains("skein user add ned --role deployer"), is_told, "{findings}");
    }
    fixture.cluster.stop().await;
}

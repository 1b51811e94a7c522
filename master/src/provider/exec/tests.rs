//! Tests working provider executables, and all the ways in which they can fail.

use std::{fs, os::unix::fs::PermissionsExt as _};

use skein_common::{
    PoolId, Resources, Timestamp,
    pool::{NodeTemplate, PoolLimits, PoolPace, ProviderSpec},
};
use skein_master_planner::node_pools::NodeOperation;

use super::*;
use crate::provider::MAX_CONCURRENT;

fn exec(script: &str) -> (tempfile::TempDir, ExecutableProvider) {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("provider");
    fs::write(&path, format!("#!/bin/sh\n{script}\n")).unwrap();
    fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).unwrap();
    let words = |verb: &str| vec!["provider".to_owned(), verb.to_owned()];
    let commands = ExecProvider {
        create: words("create"),
        delete: words("delete"),
        list: words("list"),
        ..ExecProvider::default()
    };
    let capacity = Resources { cpu_millis: 2_000, memory_bytes: 1 << 30 };
    let spec = PoolSpec {
        name: "burst".to_owned(),
        provider: ProviderSpec::Exec(commands.clone()),
        min: 0,
        max: 3,
        template: NodeTemplate { capacity, ..NodeTemplate::default() },
        priority: 0,
        cost_milli: 0,
        exact_cost: None,
        package: None,
        limits: PoolLimits::default(),
        pace: PoolPace { call_timeout: Some(Duration::from_mins(1)), ..PoolPace::default() },
    };
    let context = ProviderContext {
        folder: Some(folder.path().to_owned()),
        masters: vec!["h:1".to_owned(), "h:2".to_owned()],
        ..ProviderContext::default()
    };
    let exec = ExecutableProvider::new(&spec, &commands, &context);
    (folder, exec)
}

fn permit(call: &ProviderCall) -> DeletionPermit {
    DeletionPermit::unchecked(call.pool, call.nodes.clone(), call.wanted)
}

fn call(verb: NodeOperation, nodes: u32) -> ProviderCall {
    let node = |number| PoolNode {
        provider_id: (verb == NodeOperation::Delete).then(|| "id 1".to_owned()),
        ..PoolNode::asked(format!("burst-{number}"), Timestamp::default(), String::new())
    };
    ProviderCall { pool: PoolId::from_random(1), verb, nodes: (1..=nodes).map(node).collect(), wanted: nodes }
}

#[tokio::test]
async fn the_executable_receives_json_input_and_environment_variables() {
    let (folder, exec) =
        exec("cat > \"$1.json\"; echo \"$SKEIN_POOL $SKEIN_ACTION $SKEIN_NODE $SKEIN_MASTERS\" > \"$1.env\"");
    assert_eq!(exec.create(&call(NodeOperation::Create, 1)).await, NodeFailures::new());
    assert_eq!(exec.delete(permit(&call(NodeOperation::Delete, 1))).await, NodeFailures::new());
    let wrote = |name: &str| fs::read_to_string(folder.path().join(name)).unwrap();
    let json: serde_json::Value = serde_json::from_str(&wrote("create.json")).unwrap();
    assert_eq!(
        json,
        serde_json::json!({"action": "create", "pool": "burst", "name": "burst-1", "node": {"cpu_millis": 2000,
            "memory_bytes": 1073741824, "labels": {}, "resources": [], "masters": ["h:1", "h:2"]}})
    );
    let json: serde_json::Value = serde_json::from_str(&wrote("delete.json")).unwrap();
    assert_eq!(
        json,
        serde_json::json!({"action": "delete", "pool": "burst", "name": "burst-1", "id": "id 1"})
    );
    assert_eq!(wrote("create.env"), "burst create burst-1 h:1,h:2\n");
}

/// The nodes that failed, ordered by name.
fn names(failures: &NodeFailures) -> Vec<&str> {
    failures.keys().map(String::as_str).collect()
}

#[tokio::test]
async fn failures_are_reported_per_node() {
    let script =
        "case $SKEIN_NODE in burst-[26]) echo 'no quota' >&2; exit 1;; esac; touch \"$1-$SKEIN_NODE\"";
    let (folder, exec) = exec(script);
    for verb in [NodeOperation::Create, NodeOperation::Delete] {
        let (call, word) = (call(verb, 9), if verb == NodeOperation::Create { "create" } else { "delete" });
        let failures = if verb == NodeOperation::Create {
            exec.create(&call).await
        } else {
            exec.delete(permit(&call)).await
        };
        assert_eq!(names(&failures), ["burst-2", "burst-6"]);
        assert!(failures["burst-2"].ends_with("exit status: 1: no quota"), "{failures:?}");
        assert!(folder.path().join(format!("{word}-burst-9")).exists(), "the others are done");
    }
}

#[tokio::test]
async fn creation_stops_after_a_whole_batch_fails() {
    let (folder, exec) = exec("touch \"$SKEIN_NODE\"; exit 1");
    let failures = exec.create(&call(NodeOperation::Create, 20)).await;
    assert_eq!(failures.len(), 20);
    let tried = fs::read_dir(folder.path()).unwrap().count() - 1;
    assert_eq!(tried, MAX_CONCURRENT);
}

#[tokio::test]
async fn list_output_is_parsed() {
    let (_folder, exec) = exec(
        r#"echo '{"nodes": [{"id": "1", "name": "burst-1"}, {"id": "2", "state": "creating"}, {"id": "3", "state": "failed", "message": "no quota"}, {"id": "4", "state": "deleting"}], "more": 1}'"#,
    );
    let machines = exec.list().await.unwrap().machines;
    let states: Vec<_> = machines.iter().map(|machine| machine.state.clone()).collect();
    let failed = MachineState::Failed("no quota".to_owned());
    assert_eq!(states, [MachineState::Running, MachineState::Creating, failed, MachineState::Deleting]);
    assert_eq!((machines[0].provider_id.as_str(), machines[0].name.as_str()), ("1", "burst-1"));
}

#[test]
fn a_listing_can_report_a_size_a_price_and_an_interruption() {
    let listing = read(
        r#"{"nodes": [{"id": "1", "state": "interrupted"}], "cost": 0.0056,
            "template": {"cpu_millis": 2000, "memory_bytes": 9, "arch": "arm64"}}"#,
    )
    .unwrap();
    assert_eq!(listing.machines[0].state, MachineState::Interrupted);
    assert_eq!((listing.cost.unwrap().0, listing.template.unwrap().platform.arch.as_str()), (5_600, "arm64"));
    assert!(read(r#"{"nodes": [], "cost": -1}"#).is_err());
}

#[tokio::test]
async fn executable_failures_and_invalid_output_are_reported() {
    for (script, said) in [
        ("exit 3", "provider failed with exit status: 3"),
        ("echo first >&2; echo 'no quota' >&2; exit 1", "no quota"),
        ("kill -9 $$", "signal: 9"),
        ("", "is invalid"),
        ("echo nonsense", "is invalid"),
        ("echo '{}'", "nodes"),
        (r#"echo '{"nodes": [{"name": "x"}]}'"#, "id"),
        (r#"echo '{"nodes": [{"id": "a b"}]}'"#, "without whitespace"),
        (r#"echo '{"nodes": [{"id": "a"}, {"id": "a"}]}'"#, "twice"),
        (r#"echo '{"nodes": [{"id": "a", "state": "happy"}]}'"#, "happy"),
        (r#"printf '\377\376{'"#, "is invalid"),
        ("yes", "more than 1048576 bytes"),
    ] {
        let (_folder, exec) = exec(script);
        let error = exec.list().await.unwrap_err().to_string();
        assert!(error.contains(said), "{script}: {error}");
    }
}

#[tokio::test]
async fn a_hanging_executable_times_out() {
    for script in ["sleep 600", "sleep 600 & wait"] {
        let (_folder, mut exec) = exec(script);
        Arc::make_mut(&mut exec.spec).pace.call_timeout = Some(Duration::from_secs(1));
        let error = exec.list().await.unwrap_err().to_string();
        assert!(error.contains("did not exit within 1s"), "{script}: {error}");
    }
}

#[tokio::test]
async fn background_processes_do_not_block_the_call() {
    // The background process runs until the end of the test deletes the script.
    let (_folder, exec) = exec(r#"while [ -e "$0" ]; do sleep 0.1; done & echo '{"nodes": []}'"#);
    assert_eq!(exec.list().await.unwrap().machines, []);
}

#[tokio::test]
async fn a_missing_executable_or_provider_directory_is_an_error() {
    let (_folder, mut exec) = exec("echo '{\"nodes\": []}'");
    exec.commands.list = vec!["absent".to_owned()];
    let error = exec.list().await.unwrap_err().to_string();
    assert!(error.starts_with("failed to run ") && error.ends_with("absent"), "{error}");
    exec.context.folder = None;
    assert!(exec.list().await.unwrap_err().to_string().contains("--provider-dir"));
}

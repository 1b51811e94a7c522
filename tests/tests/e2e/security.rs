//! Tests a secured cluster with real processes and real Docker: secrets, users, clients in other languages, and nodes
//! that are removed.
//!
//! Invariant tested: the content of a secret is in the memory of the nodes that need it and in no file, log or
//! response.
//! See `master/tests/cluster` for every call with every role, and for securing a plaintext cluster.

use std::{fs, path::Path, process::Output, sync::Arc, time::Duration};

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;
use skein_tests::{
    client::watch::{Watcher, is_ready},
    deployment::{Deployment, DeploymentSetup},
    process::warnings,
    tools,
    traffic::{Traffic, TrafficShape},
    wait,
};
use tempfile::TempDir;
use tokio::process::Command;

const LIMIT: Duration = Duration::from_secs(40);
/// Masters need 10 s to notice an unresponsive node, so what happens within this time has another cause.
const AT_ONCE: Duration = Duration::from_secs(5);
const SECRETS: &str = "services:
  web:
    image: skein-sample:v1
    user: '1000'
    ports: ['8080:8080']
    stop_grace_period: 2s
    healthcheck: { test: [CMD, /skein-sample, --healthcheck], interval: 1s }
    secrets:
      - password
      - { source: key, target: tls.key, uid: '1000', mode: 0400 }
    deploy:
      replicas: 2
      update_config: { parallelism: 1, order: start-first, monitor: 500ms }
secrets:
  password: { file: ./password }
  key: { file: ./key }
";
const SMALL: &str = "services: { web: { image: 'skein-sample:v1', stop_grace_period: 1s } }\n";
const WITH_FOLDER: &str = "services: { web: { image: 'skein-sample:v1', volumes: ['/etc:/node'] } }\n";
const EXTERNAL: &str = "services:
  web:
    image: skein-sample:v1
    stop_grace_period: 1s
    secrets: [token]
    deploy: { replicas: 2 }
secrets:
  token: { external: true }
";
/// Why the masters reject the agent of a removed node.
const REMOVED: &str = "this node was removed from the cluster";
/// All that a machine has written to its disk, including Docker's data, and the logs.
const DISKS: &str = "/.disk /mnt";
const AUDIT_LOG: &str = "/var/lib/skein/master/audit.jsonl";
const GET_CALLER: &str = "skein.v1.AccessService/GetCaller";

async fn start(masters: usize, agents: usize) -> Result<Deployment> {
    Deployment::start(masters, agents, &DeploymentSetup::default()).await
}

fn write(folder: &Path, name: &str, text: &str) -> Result<String> {
    let file = folder.join(name);
    fs::write(&file, text)?;
    Ok(file.to_str().context("a path in UTF-8")?.to_owned())
}

async fn reads(cluster: &Deployment, stack: &str, file: &str, content: &str) -> Result<()> {
    wait::until(&format!("every instance reads {file}"), LIMIT, async || {
        for slot in [1, 2] {
            let target = format!("{stack}_web.{slot}");
            let cat = ["exec", &target, "--", "/skein-sample", "cat", file];
            let read = cluster.skein(&cat).await.map_err(|error| format!("{error:#}"))?;
            wait::expect(read == content, || format!("{target} reads {read:?}"))?;
        }
        Ok(())
    })
    .await
}

/// Returns the files that contain this text below these directories of all machines.
async fn files_with(cluster: &Deployment, directories: &str, text: &str) -> Result<String> {
    let mut found = String::new();
    for master in &cluster.masters {
        // The exit code is not checked: masters replace files, and agents remove them.
        let grep = format!("grep --recursive --devices=skip --files-with-matches {text} {directories}");
        found += &String::from_utf8_lossy(&master.machine.output(&grep).await?.stdout);
    }
    Ok(found)
}

/// Returns everything that the cluster and Docker report about the service and its secrets.
async fn all_inspect_output(cluster: &Deployment) -> Result<String> {
    let mut told = String::new();
    for command in [
        &["events", "-n", "1000", "-o", "json"][..],
        &["explain", "instance", "shop_web.1", "-o", "json"],
        &["service", "inspect", "shop_web", "-o", "json"],
        &["secret", "ls", "-o", "json"],
    ] {
        told += &cluster.skein(command).await?;
    }
    for container in cluster.containers().await? {
        told += &cluster.node(&container.machine)?.run(&format!("docker inspect {}", container.id)).await?;
    }
    for part in ["SecretSet", "shop_password", "/run/secrets/tls.key", "\"Mounts\""] {
        ensure!(told.contains(part), "{part} is missing: {told}");
    }
    Ok(told)
}

pub async fn a_secret_is_only_in_the_memory_of_its_nodes() -> Result<()> {
    let cluster = start(3, 2).await?;
    let sources = TempDir::new()?;
    let marked = format!("hunter2-{:020}", rand::random::<u64>());
    let [old, new, key] = ["old", "new", "key"].map(|end| format!("{marked}-{end}"));
    write(sources.path(), "password", &old)?;
    write(sources.path(), "key", &key)?;
    let file = write(sources.path(), "compose.yaml", SECRETS)?;
    cluster.skein(&["stack", "deploy", "-c", &file, "shop"]).await?;
    reads(&cluster, "shop", "/run/secrets/password", &old).await?;
    reads(&cluster, "shop", "/run/secrets/tls.key", &key).await?;
    let before = cluster.containers().await?;

    // A new version replaces the instances one at a time.
    let edges = cluster.published(8080).await?;
    let watcher = Watcher::start(Arc::clone(&cluster.client), 3, 0, "shop_web");
    wait::until("the watch has begun", LIMIT, async || {
        let ready = watcher.instances().values().filter(|instance| is_ready(instance)).count();
        wait::expect(ready == 2, || format!("{ready} ready"))
    })
    .await?;
    let traffic = Traffic::start(&edges, TrafficShape { kept: 0, per_second: 0, fresh_per_second: 100 });
    write(sources.path(), "password", &new)?;
    cluster.skein(&["stack", "deploy", "-c", &file, "shop"]).await?;
    reads(&cluster, "shop", "/run/secrets/password", &new).await?;
    reads(&cluster, "shop", "/run/secrets/tls.key", &key).await?;
    let asked = traffic.stop().await;
    ensure!(
        asked.answered > 100 && asked.failed == 0,
        "of {} requests: {:#?}",
        asked.answered,
        asked.reasons
    );
    ensure!(watcher.fewest_ready(2) == 2, "never fewer than two, saw {}", watcher.fewest_ready(2));
    drop(watcher);
    let now = cluster.ready("shop_web", 2, LIMIT).await?;
    let containers = cluster.containers().await?;
    ensure!(!containers.iter().any(|one| before.contains(one)), "all are new: {now:?}");

    let told = all_inspect_output(&cluster).await?;
    ensure!(!told.contains(&marked), "it is told: {told}");
    let audited = files_with(&cluster, DISKS, "StackService/DeployStack").await?;
    ensure!(audited.contains(AUDIT_LOG), "{audited:?}");
    ensure!(!files_with(&cluster, "/run/skein", &marked).await?.is_empty(), "the nodes have it");
    let found = files_with(&cluster, DISKS, &marked).await?;
    ensure!(found.is_empty(), "it is on the disk: {found:?}");

    cluster.skein(&["stack", "rm", "shop"]).await?;
    cluster.no_containers(LIMIT).await?;
    wait::until("no node has it", LIMIT, async || {
        let left = files_with(&cluster, "/run/skein", &marked).await.map_err(|error| error.to_string())?;
        wait::expect(left.is_empty(), || format!("{left:?}"))
    })
    .await?;
    cluster.finish(&[warnings::STOPPED_MASTERS]).await
}

/// Returns the lines of all audit logs with this user.
fn audited(cluster: &Deployment, user: &str) -> Vec<Value> {
    let logs = cluster.masters.iter().map(|master| master.machine.read(AUDIT_LOG).unwrap_or_default());
    let lines = logs.flat_map(|log| log.lines().map(ToOwned::to_owned).collect::<Vec<_>>());
    lines
        .filter_map(|line| serde_json::from_str(&line).ok())
        .filter(|line: &Value| line["user"] == user)
        .collect()
}

pub async fn roles_are_enforced_and_calls_are_audited() -> Result<()> {
    let cluster = start(3, 1).await?;
    cluster.log_in("vera", &["--role", "viewer"]).await?;
    cluster.log_in("dana", &["--role", "deployer", "--stack", "shop"]).await?;
    let small = write(cluster.directory(), "small.yaml", SMALL)?;
    let with_folder = write(cluster.directory(), "with-folder.yaml", WITH_FOLDER)?;
    for (user, file, stack, reason) in [
        ("vera", &small, "shop", "vera is not allowed to make this call: it requires the role deployer"),
        ("dana", &small, "bank", "dana may not deploy a stack other than shop"),
        ("dana", &with_folder, "shop", "by adding --allow bind-mounts to skein user add"),
    ] {
        let refused = cluster.skein_as(user, &["stack", "deploy", "-c", file, stack]).await;
        let refused = format!("{:#}", refused.err().with_context(|| format!("{user} deploys {stack}"))?);
        ensure!(refused.contains(reason), "{refused}");
    }
    ensure!(cluster.skein(&["service", "ls", "-o", "name"]).await?.is_empty(), "nothing was deployed");
    cluster.skein_as("dana", &["stack", "deploy", "-c", &small, "shop"]).await?;
    let seen = cluster.skein_as("vera", &["service", "ls", "-o", "name"]).await?;
    ensure!(seen.trim() == "shop_web", "{seen}");

    let events = cluster.skein(&["events", "-o", "json"]).await?;
    let events: Value = serde_json::from_str(&events)?;
    let events = events.as_array().context("a list")?;
    let created = events.iter().find(|event| event["reason"] == "ServiceCreated");
    ensure!(created.is_some_and(|event| event["actor"] == "dana"), "{events:#?}");
    wait::until("the audit logs name both users", LIMIT, async || {
        let (vera, dana) = (audited(&cluster, "vera"), audited(&cluster, "dana"));
        let is_refused = vera.iter().any(|line| line["result"] == "ROLE_REQUIRED");
        let is_done = dana.iter().any(|line| line["object"] == "stack shop" && line["result"] == "Ok");
        let is_denied = dana.iter().any(|line| line["result"] == "PermissionDenied");
        wait::expect(is_refused && is_done && is_denied, || format!("{vera:#?}\n{dana:#?}"))
    })
    .await?;
    cluster.skein_as("dana", &["stack", "rm", "shop"]).await?;
    cluster.no_containers(LIMIT).await?;
    cluster.finish(&[warnings::STOPPED_MASTERS]).await
}

/// Runs a program in the directory of the cluster, with this token in its environment.
async fn run(cluster: &Deployment, program: impl AsRef<Path>, words: &[&str], token: &str) -> Result<Output> {
    let mut command = Command::new(program.as_ref());
    command.args(words).env("SKEIN_TOKEN", token).current_dir(cluster.directory());
    command.stdin(std::process::Stdio::null()).kill_on_drop(true);
    let output = tokio::time::timeout(LIMIT, command.output()).await;
    output.with_context(|| format!("{command:?} ends"))?.with_context(|| format!("{command:?} starts"))
}

fn text(output: &Output) -> String {
    format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr))
}

/// Returns the manual's Python example for these masters.
fn python_example(masters: &str) -> Result<String> {
    let manual = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/operate/security.md");
    let manual = fs::read_to_string(manual)?;
    let example = manual.split("```python\n").nth(1).and_then(|rest| rest.split("```").next());
    let example = example.context("an example in Python")?;
    let addresses = "10.0.0.1:7070,10.0.0.2:7070,10.0.0.3:7070";
    ensure!(example.contains(addresses), "{example}");
    Ok(example.replace(addresses, masters))
}

/// A Python script that makes calls in a loop, each over a new connection, until the file `enough` exists.
fn busy_python(example: &str) -> String {
    let example = example.replace('\n', "\n    ");
    format!(
        "import grpc, os, pathlib
while not pathlib.Path('enough').exists():
    {example}
    print(channel.unary_unary('/{GET_CALLER}')(b'', timeout=20), flush=True)
    channel.close()
    pathlib.Path('begun').touch()
"
    )
}

/// Calls the masters like a client that has only `ca.pem` and a token.
async fn serves_standard_clients(cluster: &Deployment, masters: &[String], token: &str) -> Result<()> {
    let openssl = tools::find("openssl", "docker")?;
    let connect = ["s_client", "-connect", &masters[0], "-verify_return_error", "-alpn", "h2"];
    let stranger = run(cluster, &openssl, &connect, "").await?;
    ensure!(!stranger.status.success(), "no other authority vouches for it: {}", text(&stranger));
    for name in [&["-verify_hostname", "api.skein"], &["-verify_ip", "10.0.0.1"]] {
        let words = [&connect[..], &["-CAfile", "ca.pem"], name].concat();
        let known = run(cluster, &openssl, &words, "").await?;
        let said = text(&known);
        ensure!(known.status.success() && said.contains("ALPN protocol: h2"), "{said}");
    }
    let header = format!("authorization: Bearer {token}");
    let buf = tools::unpacked("python/bin/buf", "clients")?;
    let url = format!("https://{}/{GET_CALLER}", masters[2]);
    let call = ["curl", "--protocol", "grpc", "--cacert", "ca.pem", &url];
    let refused = run(cluster, &buf, &call, "").await?;
    ensure!(text(&refused).contains("unauthenticated"), "{}", text(&refused));
    let answer = run(cluster, &buf, &[&call[..], &["-H", &header]].concat(), "").await?;
    ensure!(answer.status.success() && text(&answer).contains("\"robot\""), "{}", text(&answer));
    if let Ok(grpcurl) = tools::find("grpcurl", "clients") {
        let words = ["-cacert", "ca.pem", "-H", &header, &masters[1], GET_CALLER];
        let answer = run(cluster, &grpcurl, &words, "").await?;
        ensure!(text(&answer).contains("\"name\": \"robot\""), "{}", text(&answer));
    }
    Ok(())
}

pub async fn standard_clients_need_only_the_certificate_and_a_token() -> Result<()> {
    let cluster = start(3, 0).await?;
    cluster.skein(&["user", "add", "robot", "--role", "viewer"]).await?;
    let token = cluster.skein(&["token", "create", "robot"]).await?.trim().to_owned();
    write(cluster.directory(), "ca.pem", &cluster.skein(&["cluster", "ca"]).await?)?;
    let masters = cluster.api_addresses();
    serves_standard_clients(&cluster, &masters, &token).await?;

    // The clients keep working with the same file while the cluster key is rotated.
    let python = tools::unpacked("python/bin/python", "clients")?;
    let program = busy_python(&python_example(&masters.join(","))?);
    let words = ["-c", &program];
    let replaced = async {
        let begun = cluster.directory().join("begun");
        wait::until("the program has begun", LIMIT, async || {
            wait::expect(begun.exists(), || "no answer".to_owned())
        })
        .await?;
        let rotation = cluster.skein(&["cluster", "rotate-key"]);
        tokio::try_join!(rotation, serves_standard_clients(&cluster, &masters, &token))?;
        fs::remove_file(&begun)?;
        serves_standard_clients(&cluster, &masters, &token).await?;
        wait::until("the program goes on", LIMIT, async || {
            wait::expect(begun.exists(), || "no answer".to_owned())
        })
        .await?;
        write(cluster.directory(), "enough", "")
    };
    let (answer, replaced) = tokio::join!(run(&cluster, &python, &words, &token), replaced);
    let answer = answer?;
    ensure!(answer.status.success() && text(&answer).contains("robot"), "{}", text(&answer));
    replaced?;
    fs::remove_file(cluster.directory().join("enough"))?;
    let refused = run(&cluster, &python, &words, "skt_invented").await?;
    ensure!(text(&refused).contains("UNAUTHENTICATED"), "{}", text(&refused));
    cluster.finish(&[warnings::STOPPED_MASTERS]).await
}

pub async fn killed_processes_rejoin_but_a_removed_node_needs_a_new_token() -> Result<()> {
    let cluster = start(3, 2).await?;
    let content = write(cluster.directory(), "token", "a token")?;
    let file = write(cluster.directory(), "compose.yaml", EXTERNAL)?;
    cluster.skein(&["secret", "set", "token", &content]).await?;
    cluster.skein(&["stack", "deploy", "-c", &file, "app"]).await?;
    reads(&cluster, "app", "/run/secrets/token", "a token").await?;
    let before = cluster.containers().await?;
    ensure!(before.len() == 2, "{before:?}");

    for agent in &cluster.agents {
        agent.kill().await?;
    }
    for master in &cluster.masters {
        master.kill().await?;
    }
    for master in &cluster.masters {
        master.start().await?;
    }
    for agent in &cluster.agents {
        agent.start().await?;
    }
    cluster.leader().await?;
    cluster.all_nodes_ready().await?;
    cluster.ready("app_web", 2, LIMIT).await?;
    reads(&cluster, "app", "/run/secrets/token", "a token").await?;
    cluster.check_untouched(&before).await?;

    cluster.skein(&["node", "rm", "n2", "--force"]).await?;
    refused(&cluster, 1, AT_ONCE).await?;
    // The agent retries its used token, and all masters give the same reason.
    wait::throughout("the node stays out, and its log is short", Duration::from_secs(2), async || {
        let nodes =
            cluster.skein(&["node", "ls", "-o", "name"]).await.map_err(|error| format!("{error:#}"))?;
        let said = refusals(&cluster);
        wait::expect(nodes.trim() == "n1" && said <= 2, || format!("{said} refusals; nodes: {nodes}"))
    })
    .await?;
    cluster.agents[1].stop().await?;
    let before = refusals(&cluster);
    cluster.agents[1].start().await?;
    refused(&cluster, before + 1, LIMIT).await?;

    cluster.agents[1].stop().await?;
    cluster.give_token(&cluster.agents[1]).await?;
    cluster.agents[1].start().await?;
    cluster.all_nodes_ready().await?;
    cluster.ready("app_web", 2, LIMIT).await?;
    cluster.skein(&["stack", "rm", "app"]).await?;
    cluster.no_containers(LIMIT).await?;
    cluster.finish(&[warnings::STOPPED_MASTERS, warnings::REFUSED_AGENT]).await
}

/// Returns how often the second agent has logged that the masters reject it.
fn refusals(cluster: &Deployment) -> usize {
    cluster.agents[1].output().lines().filter(|line| line.contains("WARN") && line.contains(REMOVED)).count()
}

async fn refused(cluster: &Deployment, times: usize, limit: Duration) -> Result<()> {
    wait::until("the masters refuse the removed node", limit, async || {
        wait::expect(refusals(cluster) >= times, || cluster.agents[1].tail())
    })
    .await
}

//! Tests with real processes and real Docker that the examples do what their comments say.
//!
//! Invariant: the files in `examples/` are deployed as they are, and the tests check the statements in their comments.
//! See `e2e/stack` for `shop`, and `e2e/configs` for `configs`.

use std::{collections::BTreeSet, net::Ipv4Addr, time::Duration};

use anyhow::{Context as _, Result, ensure};
use skein_proto::v1::{Desired, Instance, JobPhase, RolloutPhase};
use skein_tests::{
    client::{
        status::show_instances,
        watch::{Watcher, is_ready},
    },
    deployment::{Deployment, DeploymentSetup},
    http, wait,
};
use tokio::{net::UdpSocket, time::timeout};

const LIMIT: Duration = Duration::from_secs(40);

async fn end(cluster: Deployment, stack: &str) -> Result<()> {
    cluster.skein(&["stack", "rm", stack]).await?;
    cluster.no_containers(LIMIT).await?;
    cluster.finish(&[]).await
}

/// Waits until this job has completed.
async fn completed(cluster: &Deployment, job: &str) -> Result<()> {
    wait::until(&format!("{job} is completed"), LIMIT, async || {
        let service = cluster.client.service(job).await.map_err(|status| status.to_string())?;
        let phase = service.job.as_ref().map(|job| job.phase());
        wait::expect(phase == Some(JobPhase::Completed), || format!("{:?}", service.job))
    })
    .await
}

pub async fn jobs_complete_before_their_dependents_start() -> Result<()> {
    let cluster = Deployment::start(1, 3, &DeploymentSetup::default()).await?;
    let file = cluster.example("job.yaml", "v1")?;
    cluster.skein(&["stack", "deploy", "-c", &file, "job"]).await?;
    wait::until("who needs the job waits for its end", LIMIT, async || {
        let web = cluster.client.instances("job_web").await.map_err(|status| status.to_string())?;
        // Read after the instances: if one of them is placed, the job must have completed by now.
        let migrate = cluster.client.service("job_migrate").await.map_err(|status| status.to_string())?;
        let is_done = migrate.job.is_some_and(|job| job.phase() == JobPhase::Completed);
        let placed = web.iter().filter(|instance| !instance.node_id.is_empty()).count();
        assert!(is_done || placed == 0, "too early: {}", show_instances(&web));
        wait::expect(web.iter().filter(|instance| is_ready(instance)).count() == 2, || show_instances(&web))
    })
    .await?;
    completed(&cluster, "job_migrate").await?;
    completed(&cluster, "job_clean").await?;
    let everywhere = cluster.client.instances("job_clean").await?;
    let places: BTreeSet<_> = everywhere.iter().map(|instance| &instance.node_name).collect();
    ensure!(
        places.len() == 3 && everywhere.len() == 3,
        "once on every node: {}",
        show_instances(&everywhere)
    );
    let migrated = cluster.client.instances("job_migrate").await?;
    let [migrated] = migrated.as_slice() else { anyhow::bail!("ran {} times", migrated.len()) };
    let story = cluster.skein(&["instance", "events", &migrated.id]).await?;
    // The job may finish before it was ever seen as ready.
    for step in ["assigned", "exit code 0"] {
        ensure!(story.contains(step), "no {step} in\n{story}");
    }
    end(cluster, "job").await
}

pub async fn a_scheduled_job_can_be_listed_triggered_and_suspended() -> Result<()> {
    let cluster = Deployment::start(1, 2, &DeploymentSetup::default()).await?;
    cluster.skein(&["backup", "disable"]).await?;
    let file = cluster.example("cron.yaml", "v1")?;
    cluster.skein(&["stack", "deploy", "-c", &file, "cron"]).await?;
    let listed = cluster.skein(&["job", "ls"]).await?;
    ensure!(listed.contains("cron_backup") && listed.contains("cron_report"), "{listed}");
    for job in ["cron_backup", "cron_report"] {
        cluster.skein(&["job", "run", job]).await?;
        wait::until("its run is completed", LIMIT, async || {
            let runs = cluster.client.runs(job).await.map_err(|status| status.to_string())?;
            let phases: Vec<_> =
                runs.iter().filter_map(|run| run.job.as_ref().map(|job| job.phase())).collect();
            wait::expect(phases == [JobPhase::Completed], || format!("{phases:?}"))
        })
        .await?;
    }
    let history = cluster.skein(&["job", "history", "cron_backup"]).await?;
    ensure!(history.to_lowercase().contains("completed"), "{history}");
    let written = cluster.skein(&["logs", "cron_backup"]).await?;
    ensure!(written.contains("exiting with 0 as told"), "{written}");
    cluster.skein(&["job", "suspend", "cron_backup"]).await?;
    let suspended = cluster.client.service("cron_backup").await?;
    ensure!(suspended.schedule.is_some_and(|schedule| schedule.next.is_none()), "nothing is due");
    cluster.skein(&["job", "resume", "cron_backup"]).await?;
    let resumed = cluster.client.service("cron_backup").await?;
    ensure!(resumed.schedule.is_some_and(|schedule| schedule.next.is_some()), "due again");
    end(cluster, "cron").await
}

pub async fn probes_control_readiness_and_restarts() -> Result<()> {
    let cluster = Deployment::start(1, 2, &DeploymentSetup::default()).await?;
    let file = cluster.example("probes.yaml", "v1")?;
    cluster.skein(&["stack", "deploy", "-c", &file, "probes"]).await?;
    let ready = cluster.ready("probes_web", 2, LIMIT).await?;
    let victim = ready.first().context("two are ready")?;
    cluster.get_from(victim, "/health?set=fail").await?;
    let look = async |wanted: &dyn Fn(&Instance) -> bool| {
        let all = cluster.client.instances("probes_web").await.map_err(|status| status.to_string())?;
        let is_so = all.iter().any(|instance| instance.id == victim.id && wanted(instance));
        wait::expect(is_so, || show_instances(&all))
    };
    wait::until("its readiness fails first", LIMIT, async || look(&|instance| !is_ready(instance)).await)
        .await?;
    // The liveness probe uses the same path, so the instance is restarted and becomes healthy again.
    let restarted = |instance: &Instance| {
        is_ready(instance) && instance.observed.as_ref().is_some_and(|observed| observed.attempt == 2)
    };
    wait::until("it is restarted and ready", LIMIT, async || look(&restarted).await).await?;
    let story = cluster.skein(&["instance", "events", &victim.id]).await?;
    ensure!(story.contains("liveness"), "{story}");
    end(cluster, "probes").await
}

pub async fn a_rollout_starts_with_a_canary_and_can_be_rolled_back() -> Result<()> {
    let cluster = Deployment::start(1, 3, &DeploymentSetup::default()).await?;
    let deploy = async |tag: &str| {
        let file = cluster.example("rollout.yaml", tag)?;
        cluster.skein(&["stack", "deploy", "-c", &file, "rollout"]).await
    };
    deploy("v1").await?;
    cluster.ready("rollout_web", 6, LIMIT).await?;
    let watcher = Watcher::start(cluster.client.clone(), 1, 0, "rollout_web");
    wait::until("the watch has begun", LIMIT, async || {
        let ready = watcher.instances().values().filter(|instance| is_ready(instance)).count();
        wait::expect(ready == 6, || format!("{ready} ready"))
    })
    .await?;
    let all_run = async |image: &str| {
        wait::until(&format!("all run {image}"), LIMIT, async || {
            let all = cluster.client.instances("rollout_web").await.map_err(|status| status.to_string())?;
            let good = all.iter().filter(|instance| is_ready(instance) && instance.image == image).count();
            wait::expect(good == 6, || show_instances(&all))
        })
        .await
    };
    deploy("v2").await?;
    all_run("skein-sample:v2").await?;
    let history = cluster.skein(&["service", "history", "rollout_web"]).await?;
    ensure!(history.lines().count() >= 3, "two revisions under a head: {history}");
    cluster.skein(&["service", "rollback", "rollout_web"]).await?;
    all_run("skein-sample:v1").await?;
    ensure!(watcher.fewest_ready(6) >= 5, "max_unavailable is 1, saw {}", watcher.fewest_ready(6));
    drop(watcher);
    end(cluster, "rollout").await
}

pub async fn placement_follows_constraints_and_preferences() -> Result<()> {
    let agent = "resources = ['gpu=1']\ndevices = ['gpu:0=/dev/zero']";
    let cluster = Deployment::start(1, 3, &DeploymentSetup { agent, ..DeploymentSetup::default() }).await?;
    for (node, zone) in [("n1", "zone=a"), ("n2", "zone=b"), ("n3", "zone=b")] {
        cluster.skein(&["node", "label", node, zone, "disk=ssd"]).await?;
    }
    let file = cluster.example("placement.yaml", "v1")?;
    cluster.skein(&["stack", "deploy", "-c", &file, "placement"]).await?;
    let web = cluster.ready("placement_web", 4, LIMIT).await?;
    let in_a = web.iter().filter(|instance| instance.node_name == "n1").count();
    ensure!(in_a == 2, "spread over zones: {}", show_instances(&web));
    cluster.ready("placement_cache", 2, LIMIT).await?;
    let trainer = cluster.ready("placement_trainer", 1, LIMIT).await?;
    let why = cluster.skein(&["explain", "instance", &trainer[0].name]).await?;
    for node in ["n1", "n2", "n3"] {
        ensure!(why.contains(node), "{node} is not in\n{why}");
    }
    end(cluster, "placement").await
}

/// Waits until instances run on exactly these nodes, and the others are pending for this reason.
async fn placed(cluster: &Deployment, service: &str, nodes: &[&str], reason: &str) -> Result<()> {
    wait::until(&format!("{service} is on {nodes:?}"), LIMIT, async || {
        let all = cluster.client.instances(service).await.map_err(|status| status.to_string())?;
        let wanted = all.iter().filter(|instance| instance.desired() == Desired::Run);
        let (ready, waiting): (Vec<_>, Vec<_>) = wanted.partition(|instance| is_ready(instance));
        let mut places: Vec<_> = ready.iter().map(|instance| instance.node_name.as_str()).collect();
        places.sort_unstable();
        let is_so = places == nodes && waiting.iter().all(|instance| instance.explanation.contains(reason));
        wait::expect(is_so, || show_instances(&all))
    })
    .await
}

pub async fn required_placement_rules_are_enforced() -> Result<()> {
    let cluster = Deployment::start(1, 3, &DeploymentSetup::default()).await?;
    for (node, labels) in
        [("n1", &["zone=a"][..]), ("n2", &["zone=b"]), ("n3", &["zone=b", "io.skein.exclusive=database"])]
    {
        cluster.skein(&[&["node", "label", node], labels].concat()).await?;
    }
    let file = cluster.example("rules.yaml", "v1")?;
    // One instance stays pending, so the command would never finish waiting.
    cluster.skein(&["stack", "deploy", "--detach", "-c", &file, "rules"]).await?;
    placed(&cluster, "rules_api", &["n1", "n1", "n2", "n2"], "").await?;
    placed(&cluster, "rules_database", &["n3"], "").await?;
    placed(&cluster, "rules_cache", &["n1", "n2"], "exclusive to database").await?;
    let why = cluster.skein(&["explain", "instance", "rules_cache.3"]).await?;
    ensure!(why.contains("exclusive to database"), "{why}");
    end(cluster, "rules").await
}

pub async fn preemption_respects_the_disruption_budget() -> Result<()> {
    let agent = "resources = ['licence=1']";
    let cluster = Deployment::start(1, 3, &DeploymentSetup { agent, ..DeploymentSetup::default() }).await?;
    let file = cluster.example("disruption.yaml", "v1")?;
    cluster.skein(&["stack", "deploy", "-c", &file, "disruption"]).await?;
    cluster.ready("disruption_batch", 3, LIMIT).await?;
    cluster.skein(&["service", "scale", "disruption_urgent=2"]).await?;
    cluster.ready("disruption_urgent", 2, LIMIT).await?;
    let left = cluster.client.instances("disruption_batch").await?;
    ensure!(left.iter().filter(|instance| is_ready(instance)).count() == 1, "{}", show_instances(&left));
    cluster.skein(&["service", "scale", "disruption_urgent=0"]).await?;
    cluster.ready("disruption_batch", 3, LIMIT).await?;

    let web = cluster.ready("disruption_web", 4, LIMIT).await?;
    let watcher = Watcher::start(cluster.client.clone(), 1, 0, "disruption_web");
    wait::until("the watch has begun", LIMIT, async || {
        let ready = watcher.instances().values().filter(|instance| is_ready(instance)).count();
        wait::expect(ready == web.len(), || format!("{ready} ready"))
    })
    .await?;
    let on_n2 = async || {
        let all = cluster.client.instances("disruption_web").await.map_err(|status| status.to_string())?;
        let ready: Vec<_> = all.iter().filter(|instance| is_ready(instance)).collect();
        let there = ready.iter().filter(|instance| instance.node_name == "n2").count();
        if ready.len() == 4 { Ok(there) } else { Err(show_instances(&all)) }
    };
    cluster.skein(&["node", "drain", "--detach", "n2"]).await?;
    wait::until("n2 is empty", LIMIT, async || {
        let there = on_n2().await?;
        wait::expect(there == 0, || format!("{there} are left"))
    })
    .await?;
    let settings = ["scheduling.rebalance.enabled=true", "scheduling.rebalance.max_moves=1"];
    cluster.skein(&["cluster", "config", "--set", settings[0], "--set", settings[1]]).await?;
    cluster.skein(&["node", "activate", "n2"]).await?;
    wait::until("n2 is filled again", LIMIT, async || {
        let there = on_n2().await?;
        wait::expect(there > 0, || "it is empty".to_owned())
    })
    .await?;
    ensure!(watcher.fewest_ready(4) >= 3, "min_available is 3, saw {}", watcher.fewest_ready(4));
    drop(watcher);
    end(cluster, "disruption").await
}

pub async fn requests_are_balanced_by_the_configured_algorithm() -> Result<()> {
    let cluster = Deployment::start(1, 2, &DeploymentSetup::default()).await?;
    let file = cluster.example("balance.yaml", "v1")?;
    cluster.skein(&["stack", "deploy", "-c", &file, "balance"]).await?;
    for (service, count) in [("balance_shop", 3), ("balance_carts", 2), ("balance_store", 2)] {
        cluster.ready(service, count, LIMIT).await?;
    }
    for node in cluster.ingresses() {
        for (port, instances) in [(8081, 3), (8083, 2)] {
            let edge = format!("{node}:{port}");
            wait::until(&format!("{edge} leads to all"), LIMIT, async || {
                let mut seen = BTreeSet::new();
                for _ in 0..12 {
                    seen.insert(who(&edge).await?);
                }
                wait::expect(seen.len() == instances, || format!("{seen:?}"))
            })
            .await?;
        }
    }
    // Each user must reach the same instance through every node, and the users must not all share one instance.
    let edges: Vec<String> = cluster.ingresses().iter().map(|node| format!("{node}:8082")).collect();
    wait::until("each user has one instance", LIMIT, async || {
        let mut all = BTreeSet::new();
        for user in 0..16 {
            let (cookie, mut seen) = (format!("Cookie: a=b; user={user}\r\n"), BTreeSet::new());
            for edge in edges.iter().cycle().take(6) {
                seen.insert(who_for(edge, &cookie).await?);
            }
            wait::expect(seen.len() == 1, || format!("user {user}: {seen:?}"))?;
            all.append(&mut seen);
        }
        wait::expect(all.len() == 2, || format!("{all:?}"))
    })
    .await?;
    end(cluster, "balance").await
}

/// Sends one request, and returns the host name of the instance that responds.
async fn who(edge: &str) -> Result<String, String> {
    who_for(edge, "").await
}

async fn who_for(edge: &str, head: &str) -> Result<String, String> {
    let answer = http::get_with(edge, "/", head).await.map_err(|error| format!("{error:#}"))?;
    let who: serde_json::Value = serde_json::from_str(&answer).map_err(|error| error.to_string())?;
    Ok(who["hostname"].to_string())
}

pub async fn balancers_prefer_the_local_node_or_zone() -> Result<()> {
    let agent = "access-log = '/var/log/skein/access.log'";
    let cluster = Deployment::start(1, 3, &DeploymentSetup { agent, ..DeploymentSetup::default() }).await?;
    for (node, zone) in [("n1", "zone=a"), ("n2", "zone=b"), ("n3", "zone=b")] {
        cluster.skein(&["node", "label", node, zone]).await?;
    }
    let file = cluster.example("near.yaml", "v1")?;
    cluster.skein(&["stack", "deploy", "-c", &file, "near"]).await?;
    for service in ["near_web", "near_api"] {
        cluster.ready(service, 3, LIMIT).await?;
    }
    let nodes = cluster.ingresses();
    // On each node, or in each zone, the same instances always respond.
    for (port, sizes) in [(8086, [1, 1, 1]), (8087, [1, 2, 2])] {
        for (node, size) in nodes.iter().zip(sizes) {
            let edge = format!("{node}:{port}");
            wait::until(&format!("{edge} leads to who is near"), LIMIT, async || {
                let mut seen = BTreeSet::new();
                for _ in 0..24 {
                    seen.insert(who(&edge).await?);
                }
                wait::expect(seen.len() == size, || format!("{seen:?}"))
            })
            .await?;
        }
    }
    wait::until("requests are written down", LIMIT, async || {
        let logs = cluster.agents.iter().map(|agent| agent.machine.read("/var/log/skein/access.log"));
        let text = logs.collect::<Result<String>>().map_err(|error| format!("{error:#}"))?;
        let lines = text.lines().map(serde_json::from_str::<serde_json::Value>);
        let lines: Vec<_> = lines.collect::<Result<_, _>>().map_err(|error| error.to_string())?;
        let of_web = lines.iter().filter(|line| line["service"] == "near_web" && line["status"] == 200);
        wait::expect(of_web.count() >= 72 && lines.iter().all(|line| line["service"] == "near_web"), || text)
    })
    .await?;
    end(cluster, "near").await
}

pub async fn a_canary_gets_its_share_until_it_is_promoted() -> Result<()> {
    let cluster = Deployment::start(1, 2, &DeploymentSetup::default()).await?;
    let file = cluster.example("canary.yaml", "v1")?;
    cluster.skein(&["stack", "deploy", "-c", &file, "canary"]).await?;
    cluster.ready("canary_web", 4, LIMIT).await?;
    let file = cluster.example("canary.yaml", "v2")?;
    cluster.skein(&["stack", "deploy", "--detach", "-c", &file, "canary"]).await?;
    let edge = format!("{}:8084", cluster.ingresses().first().context("a node")?);
    wait::until("the canary has its twentieth", LIMIT, async || {
        let service = cluster.client.service("canary_web").await.map_err(|status| status.to_string())?;
        let phase = service.rollout.map(|rollout| rollout.phase());
        wait::expect(phase == Some(RolloutPhase::AwaitingPromotion), || format!("{phase:?}"))?;
        let mut of_canary = 0;
        for _ in 0..200 {
            let answer = http::get(&edge, "/").await.map_err(|error| format!("{error:#}"))?;
            let who: serde_json::Value = serde_json::from_str(&answer).map_err(|error| error.to_string())?;
            of_canary += usize::from(who["version"] == "v2");
        }
        // With slow start, the canary receives fewer requests at first.
        wait::expect((8..=12).contains(&of_canary), || format!("{of_canary} of 200"))
    })
    .await?;
    let told = cluster.skein(&["balance", "canary_web"]).await?;
    ensure!(told.lines().count() >= 5, "the instances under a head: {told}");
    cluster.skein(&["service", "promote", "canary_web"]).await?;
    wait::until("all are of the new image", LIMIT, async || {
        let all = cluster.client.instances("canary_web").await.map_err(|status| status.to_string())?;
        let good = all.iter().filter(|each| is_ready(each) && each.image == "skein-sample:v2").count();
        wait::expect(good == 4, || show_instances(&all))
    })
    .await?;
    end(cluster, "canary").await
}

/// Sends a datagram from a new source port, and returns the instance that responds. Lost datagrams are retried.
async fn ask(edge: &str) -> Result<String, String> {
    let asking = async {
        let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).await?;
        socket.connect(edge).await?;
        socket.send(b"hello").await?;
        let mut answer = [0; 128];
        let length = socket.recv(&mut answer).await?;
        Ok::<_, std::io::Error>(String::from_utf8_lossy(&answer[..length]).into_owned())
    };
    let answer = timeout(Duration::from_secs(1), asking).await.map_err(|_| format!("{edge} is silent"))?;
    answer.map_err(|error| error.to_string())
}

pub async fn udp_reaches_all_instances_through_every_node() -> Result<()> {
    let cluster = Deployment::start(1, 2, &DeploymentSetup::default()).await?;
    let file = cluster.example("udp.yaml", "v1")?;
    cluster.skein(&["stack", "deploy", "-c", &file, "udp"]).await?;
    cluster.ready("udp_echo", 2, LIMIT).await?;
    for node in cluster.ingresses() {
        let edge = format!("{node}:8053");
        let mut seen = BTreeSet::new();
        wait::until(&format!("{edge} leads to both"), LIMIT, async || {
            seen.insert(ask(&edge).await?);
            let both =
                ["echo-1: hello", "echo-2: hello"].map(|end| seen.iter().any(|who| who.ends_with(end)));
            wait::expect(both == [true, true], || format!("{seen:?}"))
        })
        .await?;
    }
    cluster.skein(&["service", "scale", "udp_echo=1"]).await?;
    let left = cluster.ready("udp_echo", 1, LIMIT).await?;
    ensure!(left.len() == 1, "{}", show_instances(&left));
    for node in cluster.ingresses() {
        let edge = format!("{node}:8053");
        for _ in 0..6 {
            let who = wait::until("a datagram is answered", LIMIT, async || ask(&edge).await).await?;
            ensure!(who.ends_with("echo-1: hello"), "{who} has left");
        }
    }
    end(cluster, "udp").await
}

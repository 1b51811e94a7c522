//! Tests metrics with real processes: a real Prometheus (Debian's) scrapes masters and agents without errors, and has
//! the same values as `skein metrics query` and `skein top`.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;
use skein_common::Timestamp;
use skein_tests::{
    deployment::{Deployment, DeploymentSetup},
    http,
    process::warnings,
    tools, wait,
};

/// Metrics are recorded every 15 s.
const LIMIT: Duration = Duration::from_secs(60);
/// In the test's own network namespace.
const PROMETHEUS: &str = "127.0.0.1:9090";

/// Queries for both systems. Their results have at most one label.
const QUESTIONS: &[&str] = &[
    "sum by (service) (skein_service_ready)",
    "sum by (deployment) (kube_deployment_spec_replicas)",
    "sum by (phase) (kube_pod_status_phase)",
    "sum by (condition) (kube_pod_status_ready)",
    "max by (node) (skein_node_disk_size_bytes)",
    "count by (service) (skein_instance_memory_working_set_bytes)",
    "sum(skein_nodes{liveness=\"ready\"}) + sum(skein_raft_members)",
    "sum(skein_raft_is_leader)",
    "avg by (node) (avg_over_time(kube_node_status_capacity{resource=\"memory\"}[30s]))",
];

pub async fn prometheus_scrapes_all_masters_and_agents() -> Result<()> {
    let cluster =
        Deployment::start(3, 2, &DeploymentSetup { metrics: true, ..DeploymentSetup::default() }).await?;
    let (masters, agents) = (cluster.master_metrics(), cluster.metrics());
    let prometheus =
        Prometheus::start(cluster.directory(), &[("masters", &masters), ("agents", &agents)], "").await?;
    let file = cluster.example("balance.yaml", "v1")?;
    cluster.skein(&["stack", "deploy", "-c", &file, "balance"]).await?;

    wait::until("every target is read", LIMIT, async || {
        let up = prometheus
            .ask("sum by (job) (up{job!=\"prometheus\"})")
            .await
            .map_err(|error| format!("{error:#}"))?;
        let wanted = [("agents".to_owned(), 2.0), ("masters".to_owned(), 3.0)].into();
        wait::expect(up == wanted, || format!("{up:?}"))
    })
    .await?;
    for question in QUESTIONS {
        wait::until(&format!("both have the same of {question}"), LIMIT, async || {
            let ours = of_skein(&cluster, question).await.map_err(|error| format!("{error:#}"))?;
            let theirs = prometheus.ask(question).await.map_err(|error| format!("{error:#}"))?;
            wait::expect(!ours.is_empty() && ours == theirs, || format!("{ours:?} and {theirs:?}"))
        })
        .await?;
    }
    // If Prometheus could not scrape a target within a second, the values are missing until the next scrape.
    wait::until("it has the same as skein top", LIMIT, async || {
        same_as_top(&cluster, &prometheus).await.map_err(|error| format!("{error:#}"))
    })
    .await?;
    prometheus.check()?;
    for bad in ["out_of_order", "duplicate_timestamp", "out_of_bounds"] {
        let counted = format!("sum(prometheus_target_scrapes_sample_{bad}_total)");
        wait::until(&format!("it counts no {bad}"), LIMIT, async || {
            let count = prometheus.ask(&counted).await.map_err(|error| format!("{error:#}"))?;
            wait::expect(count.get("") == Some(&0.0), || format!("{count:?}"))
        })
        .await?;
    }

    cluster.skein(&["stack", "rm", "balance"]).await?;
    cluster.no_containers(LIMIT).await?;
    cluster.finish(&[warnings::STOPPED_MASTERS]).await
}

const LABELED: &str = "
services:
  web:
    image: skein-sample:v1
    deploy: { labels: { prometheus.io/port: '8080', prometheus.io/path: /healthz } }
";

pub async fn stored_metrics_agree_with_prometheus_and_survive_the_leader() -> Result<()> {
    let cluster =
        Deployment::start(3, 2, &DeploymentSetup { metrics: true, ..DeploymentSetup::default() }).await?;
    let masters = cluster.master_metrics();
    let urls: String =
        masters.iter().map(|at| format!("{{url: 'http://{at}/targets', refresh_interval: 2s}},")).collect();
    let discovery = format!("  - {{job_name: skein, http_sd_configs: [{urls}]}}\n");
    let prometheus = Prometheus::start(cluster.directory(), &[("masters", &masters)], &discovery).await?;
    cluster.skein(&["cluster", "config", "--set", "monitoring.agent_port=7160"]).await?;
    cluster.deploy("shop", LABELED).await?;
    for replicas in [1, 4, 1, 1] {
        cluster.client.scale("shop_web", replicas).await?;
        wait::let_pass(Duration::from_secs(30)).await;
    }
    let end = current_second()?;

    ensure!(prometheus.ask("sum by (job) (up)").await?.get("skein-agents") == Some(&2.0));
    // This Prometheus is outside the cluster's network, so a node connects to the discovered instance.
    let found = prometheus.ask("count by (instance) (up{job='shop_web', stack='shop'})").await?;
    ensure!(found.len() == 1, "{found:?}");
    for address in found.keys() {
        cluster.node("n1")?.run(&format!("exec 3<>/dev/tcp/{}", address.replace(':', "/"))).await?;
    }

    cluster.skein(&["stack", "rm", "shop"]).await?;
    // Followers fetch the last sample within five seconds.
    wait::let_pass(Duration::from_secs(15)).await;
    cluster.masters[cluster.leader().await?].machine.power_off().await?;
    wait::until("the new leader has the same history as Prometheus", LIMIT, async || {
        same_history(&cluster, &prometheus, &end).await.map_err(|error| format!("{error:#}"))
    })
    .await?;
    cluster.machines.passed();
    Ok(())
}

/// Skein has 8 samples in two minutes and Prometheus 120, so the means of a changing value differ by up to one sample.
async fn same_history(cluster: &Deployment, prometheus: &Prometheus, end: &str) -> Result<()> {
    for (metric, step, function, tolerance) in [
        ("skein_service_desired", "2m", "avg", 0.25),
        ("skein_service_desired", "2m", "max", 0.0),
        ("skein_service_ready", "10m", "max", 0.0),
        ("skein_service_memory_working_set_bytes", "2m", "max", 0.25),
        ("skein_node_disk_size_bytes", "10m", "avg", 1e-9),
        ("skein_node_memory_used_bytes", "2m", "avg", 0.1),
    ] {
        same_point(cluster, prometheus, &format!("max({metric})"), (function, step, end), tolerance).await?;
    }
    Ok(())
}

/// Compares one point of a chart with the equivalent subquery.
async fn same_point(
    cluster: &Deployment,
    prometheus: &Prometheus,
    expression: &str,
    (function, step, end): (&str, &str, &str),
    tolerance: f64,
) -> Result<()> {
    let mut command =
        vec!["metrics", "query", expression, "--since", end, "--until", end, "--step", step, "-o", "json"];
    command.extend((function == "max").then_some("--peak"));
    let response: Value = serde_json::from_str(&cluster.skein(&command).await?)?;
    let question = format!("{function}_over_time({expression}[{step}:1s])");
    let ours = response["curves"][0]["values"][0].as_f64().with_context(|| question.clone())?;
    let theirs = *prometheus.ask_at(&question, end).await?.get("").with_context(|| question.clone())?;
    ensure!((ours - theirs).abs() <= theirs * tolerance, "{question}: {ours} instead of {theirs}");
    eprintln!("{question}: Skein {ours}, Prometheus {theirs}");
    Ok(())
}

fn current_second() -> Result<String> {
    Ok(Timestamp::from_unix_ms(SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs() * 1_000).to_string())
}

/// Each run and each generation is a series of its own. The longer steps are read from five-minute summaries.
pub async fn charts_of_short_runs_and_a_rollout_agree_with_prometheus() -> Result<()> {
    let cluster =
        Deployment::start(1, 1, &DeploymentSetup { metrics: true, ..DeploymentSetup::default() }).await?;
    let prometheus =
        Prometheus::start(cluster.directory(), &[("masters", &cluster.master_metrics())], "").await?;
    for version in 1..=3 {
        let web = format!("{{ image: 'skein-sample:v1', command: --port 808{version} }}");
        cluster.deploy("shop", &format!("services: {{ web: {web} }}")).await?;
        cluster.skein(&["run", "shop_web", "--", "--exit-after-ms", "35000", "--exit-code", "0"]).await?;
    }
    let end = current_second()?;
    // Skein has about ten samples, and may see each run in one more or less.
    for (expression, tolerance) in [
        ("sum(skein_service_desired)", 0.25),
        ("sum(skein_service_running)", 0.25),
        ("count(skein_service_memory_working_set_bytes{service!=\"shop_web\"})", 0.0),
        ("count(skein_service_info{service=\"shop_web\"})", 0.0),
    ] {
        for step in ["4m", "10m", "3h"] {
            same_point(&cluster, &prometheus, expression, ("avg", step, &end), tolerance).await?;
            same_point(&cluster, &prometheus, expression, ("max", step, &end), 0.0).await?;
        }
    }
    cluster.machines.passed();
    Ok(())
}

/// Returns the latest values by their only label.
async fn of_skein(cluster: &Deployment, question: &str) -> Result<BTreeMap<String, f64>> {
    let answer = cluster.skein(&["metrics", "query", question, "-o", "json"]).await?;
    let answer: Value = serde_json::from_str(&answer)?;
    let curves = answer["curves"].as_array().into_iter().flatten();
    let newest = curves.filter_map(|curve| {
        let value = curve["values"].as_array()?.last()?.as_f64()?;
        Some((only_label(&curve["labels"]), value))
    });
    Ok(newest.collect())
}

fn only_label(labels: &Value) -> String {
    let value = labels.as_object().and_then(|labels| labels.values().next());
    value.and_then(Value::as_str).unwrap_or_default().to_owned()
}

async fn same_as_top(cluster: &Deployment, prometheus: &Prometheus) -> Result<()> {
    let top: Value = serde_json::from_str(&cluster.skein(&["top", "-o", "json"]).await?)?;
    let ready = prometheus.ask("sum by (service) (skein_service_ready)").await?;
    for service in top["services"].as_array().context("services")? {
        let name = service["serviceName"].as_str().context("a name")?;
        ensure!(service["status"]["ready"].as_f64() == ready.get(name).copied(), "{service} {ready:?}");
    }
    let disks = prometheus.ask("max by (node) (skein_node_disk_size_bytes)").await?;
    for node in top["nodes"].as_array().context("nodes")? {
        let name = node["nodeName"].as_str().context("a name")?;
        let size: f64 = node["usage"]["diskTotalBytes"].as_str().context("a size")?.parse()?;
        ensure!(disks.get(name) == Some(&size), "{node} {disks:?}");
    }
    ensure!(ready.len() == 3 && disks.len() == 2, "{ready:?} {disks:?}");
    Ok(())
}

/// A real Prometheus, with its data in the directory of the test.
struct Prometheus {
    child: Child,
    log: PathBuf,
}

impl Drop for Prometheus {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

impl Prometheus {
    async fn start(folder: &Path, jobs: &[(&str, &[String])], more_jobs: &str) -> Result<Self> {
        let (file, log) = (folder.join("prometheus.yml"), folder.join("prometheus.log"));
        let own = [PROMETHEUS.to_owned()];
        let jobs = jobs.iter().copied().chain([("prometheus", own.as_slice())]);
        let jobs: String = jobs
            .map(|(name, targets)| {
                format!("  - {{job_name: {name}, static_configs: [{{targets: {targets:?}}}]}}\n")
            })
            .collect();
        fs::write(&file, format!("global: {{scrape_interval: 1s}}\nscrape_configs:\n{jobs}{more_jobs}"))?;
        let written = fs::File::create(&log)?;
        let child = Command::new(tools::find("prometheus", "prometheus")?)
            .arg(format!("--config.file={}", file.display()))
            .arg(format!("--storage.tsdb.path={}", folder.join("prometheus").display()))
            .arg(format!("--web.listen-address={PROMETHEUS}"))
            .stdin(Stdio::null())
            .stdout(written.try_clone()?)
            .stderr(written)
            .spawn()?;
        let this = Self { child, log };
        wait::until("Prometheus answers", LIMIT, async || {
            let answer = http::get(PROMETHEUS, "/-/ready").await;
            answer.map(drop).map_err(|error| format!("{error:#}"))
        })
        .await?;
        Ok(this)
    }

    /// Returns the current values by the only label of the result.
    async fn ask(&self, question: &str) -> Result<BTreeMap<String, f64>> {
        self.ask_at(question, "").await
    }

    async fn ask_at(&self, question: &str, time: &str) -> Result<BTreeMap<String, f64>> {
        let encoded: String = question.bytes().map(|byte| format!("%{byte:02X}")).collect();
        let answer = http::get(PROMETHEUS, &format!("/api/v1/query?query={encoded}&time={time}")).await?;
        let answer: Value = serde_json::from_str(&answer).with_context(|| answer.clone())?;
        let mut found = BTreeMap::new();
        for one in answer["data"]["result"].as_array().context("a vector")? {
            let value = one["value"][1].as_str().context("a value")?.parse()?;
            found.insert(only_label(&one["metric"]), value);
        }
        Ok(found)
    }

    /// Checks that Prometheus reported no errors in the scraped metrics.
    fn check(&self) -> Result<()> {
        let log = fs::read_to_string(&self.log)?;
        let complaints: Vec<&str> =
            log.lines().filter(|line| line.contains("level=warn") || line.contains("level=error")).collect();
        ensure!(complaints.is_empty(), "{complaints:#?}");
        Ok(())
    }
}

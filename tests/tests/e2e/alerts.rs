//! Tests alerts with real processes: a real Alertmanager (Debian's) and a webhook each receive one notification when a
//! node goes down, even if the leader changes, and one when it returns, even if the receiver was unavailable.

use std::{
    fs,
    path::Path,
    process::{Child, Command, Stdio},
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;
use skein_tests::{
    deployment::{Deployment, DeploymentSetup},
    http,
    process::warnings,
    tools, wait,
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
};

/// Metrics are recorded every 15 s.
const LIMIT: Duration = Duration::from_secs(60);
/// Long enough for a new leader to record and evaluate twice.
const QUIET: Duration = Duration::from_secs(35);

pub async fn node_down_alert_fires_and_resolves_exactly_once() -> Result<()> {
    let options = DeploymentSetup { master: "node-down-after = '3s'", ..DeploymentSetup::default() };
    let cluster = Deployment::start(3, 3, &options).await?;
    let hook = RecordingWebhook::start(&cluster.machines.test_address()).await?;
    let alertmanager = Alertmanager::start(cluster.directory(), &cluster.machines.test_address()).await?;
    let file = cluster.directory().join("alerts.yaml");
    fs::write(&file, config(&hook.url, &alertmanager.url()))?;
    let file = file.display().to_string();
    cluster.skein(&["alert", "apply", "-f", &file]).await?;
    cluster.skein(&["alert", "test", "hook"]).await?;
    ensure!(hook.notification_count("SkeinTest", "", "firing") == 1);
    refused(&cluster).await?;

    let number = |cluster: &Deployment, name: &str| {
        cluster.agents.iter().position(|agent| agent.name() == name).context("that agent")
    };
    let n2 = number(&cluster, "n2")?;
    cluster.agents[n2].kill().await?;
    hook.until("NodeDown", "n2", "firing").await?;
    alertmanager.until("n2", true).await?;
    // Silences n1 for a later step. Once this write is in the log, so is the webhook's response. Without that, the next
    // leader would notify again.
    let made = cluster.skein(&["alert", "silence", "add", "node=n1", "--for", "10m", "-o", "name"]).await?;

    // A new leader must neither forget the alert nor notify again.
    let leader = cluster.leader().await?;
    cluster.masters[leader].kill().await?;
    cluster.leader().await?;
    cluster.masters[leader].start().await?;
    wait::throughout("told once", QUIET, async || {
        let told = hook.notification_count("NodeDown", "n2", "firing")
            + hook.notification_count("NodeDown", "n2", "resolved");
        wait::expect(told == 1, || format!("told {told} times: {:?}", hook.all()))
    })
    .await?;
    let listed = cluster.skein(&["alert", "ls", "alertname=NodeDown"]).await?;
    ensure!(listed.contains("firing") && listed.contains("Node n2 is down"), "{listed}");

    // The alert for n1 fires, but is silenced.
    let n1 = number(&cluster, "n1")?;
    cluster.agents[n1].kill().await?;
    until_n1(&cluster, "is listed as silenced", |listed| listed.contains("firing, silenced")).await?;
    cluster.agents[n1].start().await?;
    ensure!(hook.notification_count("NodeDown", "n1", "firing") == 0);

    // The alert for n2 is resolved while the webhook is down.
    hook.is_down.store(true, Ordering::Relaxed);
    cluster.agents[n2].start().await?;
    alertmanager.until("n2", false).await?;
    wait::until("the webhook is known to fail", LIMIT, async || {
        let rules = cluster.skein(&["alert", "rules"]).await.map_err(|error| error.to_string())?;
        wait::expect(rules.contains("HTTP status 503"), || rules)
    })
    .await?;
    ensure!(hook.notification_count("NodeDown", "n2", "resolved") == 0);
    hook.is_down.store(false, Ordering::Relaxed);
    hook.until("NodeDown", "n2", "resolved").await?;
    // The alert for n1 fires until the next recording, and would be sent without the silence.
    until_n1(&cluster, "is no longer listed as down", |listed| !listed.contains("firing")).await?;
    cluster.skein(&["alert", "silence", "expire", made.trim()]).await?;
    wait::throughout("resolved once", Duration::from_secs(5), async || {
        let told = hook.notification_count("NodeDown", "n2", "resolved");
        wait::expect(told == 1, || format!("told {told} times: {:?}", hook.all()))
    })
    .await?;
    ensure!(
        hook.notification_count("NodeDown", "n2", "firing") == 1
            && hook.notification_count("NodeDown", "n1", "firing") == 0
    );
    let events = cluster.skein(&["events", "-n", "1000"]).await?;
    let count = |reason: &str| {
        events.lines().filter(|line| line.contains(reason) && line.contains("NodeDown (node=n2)")).count()
    };
    ensure!((count("AlertFiring"), count("AlertResolved")) == (1, 1), "{events}");
    cluster.all_nodes_ready().await?;
    cluster.finish(&[warnings::STOPPED_MASTERS, warnings::UNCOMMITTED_ALERTS]).await
}

/// Waits until the listed alert of n1 meets the condition.
async fn until_n1(cluster: &Deployment, what: &str, is_so: impl Fn(&str) -> bool) -> Result<()> {
    wait::until(&format!("n1 {what}"), LIMIT, async || {
        let listed = cluster.skein(&["alert", "ls", "alertname=NodeDown", "node=n1"]).await;
        let listed = listed.map_err(|error| error.to_string())?;
        wait::expect(is_so(&listed), || listed)
    })
    .await
}

fn config(hook: &str, alertmanager: &str) -> String {
    format!(
        "route:
  receiver: hook
  group_by: [alertname, node]
  group_wait: 0s
  group_interval: 1s
  repeat_interval: 1h
  routes:
    - {{matchers: ['alertname=~\".+\"'], receiver: am, continue: true}}
    - {{matchers: ['alertname=~\".+\"'], receiver: hook}}
disabled: [Heartbeat]
receivers:
  - name: hook
    webhook: {{url: '{hook}'}}
  - name: am
    alertmanager: {{urls: ['{alertmanager}']}}
"
    )
}

/// An invalid file is rejected with the place of the error, and changes nothing.
async fn refused(cluster: &Deployment) -> Result<()> {
    let file = cluster.directory().join("wrong.yaml");
    fs::write(&file, "rules:\n  - alert: A\n    expr: up >\n")?;
    let error =
        cluster.skein(&["alert", "apply", "-f", &file.display().to_string()]).await.unwrap_err().to_string();
    ensure!(error.contains("wrong.yaml:3:11: rules[0].expr: line 1, column 5"), "{error}");
    let set = cluster.skein(&["alert", "config"]).await?;
    ensure!(set.contains("receiver: hook"), "{set}");
    Ok(())
}

/// A webhook that records its notifications, or responds with 503.
struct RecordingWebhook {
    url: String,
    taken: Arc<Mutex<Vec<Value>>>,
    is_down: Arc<AtomicBool>,
}

impl RecordingWebhook {
    async fn start(host: &str) -> Result<Self> {
        let listener = TcpListener::bind((host, 0)).await?;
        let url = format!("http://{}/hook", listener.local_addr()?);
        let (taken, is_down) = (Arc::<Mutex<Vec<Value>>>::default(), Arc::<AtomicBool>::default());
        let (kept, down) = (taken.clone(), is_down.clone());
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let _ = Self::serve(stream, &kept, &down).await;
            }
        });
        Ok(Self { url, taken, is_down })
    }

    async fn serve(mut stream: TcpStream, taken: &Mutex<Vec<Value>>, down: &AtomicBool) -> Result<()> {
        let mut asked = Vec::new();
        let body = loop {
            ensure!(stream.read_buf(&mut asked).await? > 0);
            let text = String::from_utf8_lossy(&asked).into_owned();
            let Some((head, body)) = text.split_once("\r\n\r\n") else { continue };
            let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")).unwrap_or("0");
            if body.len() >= length.parse::<usize>()? {
                break body.to_owned();
            }
        };
        let status = if down.load(Ordering::Relaxed) {
            "503 Down"
        } else {
            taken.lock().unwrap().push(serde_json::from_str(&body)?);
            "200 OK"
        };
        let answer = format!("HTTP/1.1 {status}\r\nContent-Length: 0\r\nConnection: close\r\n\r\n");
        Ok(stream.write_all(answer.as_bytes()).await?)
    }

    fn all(&self) -> Vec<Value> {
        self.taken.lock().unwrap().clone()
    }

    /// Returns how often the webhook was notified of this alert with this status.
    fn notification_count(&self, alert: &str, node: &str, status: &str) -> usize {
        let all = self.all();
        let alerts = all.iter().flat_map(|message| message["alerts"].as_array().into_iter().flatten());
        let is_it = |one: &&Value| {
            let labels = &one["labels"];
            let is_node = node.is_empty() || labels["node"] == node;
            labels["alertname"] == alert && is_node && one["status"] == status
        };
        alerts.filter(is_it).count()
    }

    async fn until(&self, alert: &str, node: &str, status: &str) -> Result<()> {
        wait::until(&format!("{alert} of {node} is told as {status}"), LIMIT, async || {
            wait::expect(self.notification_count(alert, node, status) > 0, || format!("{:?}", self.all()))
        })
        .await
    }
}

/// A real Alertmanager, with its data in the directory of the test.
struct Alertmanager {
    child: Child,
    address: String,
}

impl Drop for Alertmanager {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

impl Alertmanager {
    async fn start(folder: &Path, host: &str) -> Result<Self> {
        let file = folder.join("alertmanager.yml");
        fs::write(&file, "route: {receiver: nobody}\nreceivers:\n  - name: nobody\n")?;
        let log = fs::File::create(folder.join("alertmanager.log"))?;
        let address = format!("{host}:9093");
        let child = Command::new(tools::find("prometheus-alertmanager", "alertmanager")?)
            .arg(format!("--config.file={}", file.display()))
            .arg(format!("--storage.path={}", folder.join("alertmanager").display()))
            .arg(format!("--web.listen-address={address}"))
            .arg("--cluster.listen-address=")
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .spawn()?;
        let this = Self { child, address };
        wait::until("Alertmanager answers", LIMIT, async || {
            let answer = http::get(&this.address, "/-/ready").await;
            answer.map(drop).map_err(|error| format!("{error:#}"))
        })
        .await?;
        Ok(this)
    }

    fn url(&self) -> String {
        format!("http://{}", self.address)
    }

    /// Waits until it has, or no longer has, an active alert for a node that is down.
    async fn until(&self, node: &str, is_active: bool) -> Result<()> {
        wait::until(&format!("Alertmanager says of {node}: {is_active}"), LIMIT, async || {
            let answer = http::get(&self.address, "/api/v2/alerts?active=true").await;
            let answer = answer.map_err(|error| format!("{error:#}"))?;
            let is_there =
                answer.contains("\"NodeDown\"") && answer.contains(&format!("\"node\":\"{node}\""));
            wait::expect(is_there == is_active, || answer)
        })
        .await
    }
}

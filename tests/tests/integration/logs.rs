//! Tests `skein logs`, as a process, against real masters and agents.
//!
//! Invariant tested: every line is printed once and in order, or the command names what is missing and fails.

use std::{collections::BTreeMap, process::Stdio, time::Duration};

use anyhow::{Context as _, Result, ensure};
use skein_proto::v1::{Instance, RestartCondition};
use skein_tests::{client::spec::service, cluster::InProcessCluster, process, wait};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, BufReader, Lines},
    process::{Child, ChildStderr, ChildStdout, Command},
    time::timeout,
};

const LIMIT: Duration = Duration::from_secs(60);

/// For each instance, the number of lines. A line consists of the instance's ID and its own number.
type LineCounts = BTreeMap<String, usize>;

/// A cluster with the service `web`.
struct Site {
    cluster: InProcessCluster,
    masters: usize,
    instances: Vec<Instance>,
    written: LineCounts,
}

impl Site {
    async fn start(masters: usize, replicas: u32, restart_delay: Duration) -> Result<Self> {
        let cluster = InProcessCluster::start(masters, 1).await?;
        cluster
            .client
            .apply(service("web").replicas(replicas).restart(RestartCondition::Any, restart_delay, None))
            .await?;
        let instances = cluster.ready("web", replicas as usize).await?;
        Ok(Self { cluster, masters, instances, written: LineCounts::new() })
    }

    /// Writes a burst to each instance, so that many lines have the same time.
    fn write(&mut self, lines: usize) -> Result<()> {
        for Instance { id, .. } in &self.instances {
            let count = self.written.entry(id.clone()).or_default();
            for _ in 0..lines {
                *count += 1;
                ensure!(
                    self.cluster.engine("n1")?.write_log_line(id.parse()?, &format!("{id} {count:0200}"))
                );
            }
        }
        Ok(())
    }

    fn logs(&self, flags: &[&str]) -> Result<Reader> {
        let masters: Vec<_> = (0..self.masters).map(|index| self.cluster.api_address(index)).collect();
        let mut child = Command::new(process::binary("skein")?)
            .args(["logs", "web", "--no-prefix"])
            .args(flags)
            .env_clear()
            .env("SKEIN_MASTERS", masters.join(","))
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true)
            .spawn()?;
        let lines = BufReader::new(child.stdout.take().context("stdout")?).lines();
        let errors = BufReader::new(child.stderr.take().context("stderr")?);
        Ok(Reader { child, lines, errors, seen: LineCounts::new() })
    }

    /// Returns a reader that has received a first line of each instance.
    async fn follower(&mut self) -> Result<Reader> {
        self.write(1)?;
        let mut reader = self.logs(&["-f"])?;
        reader.catch_up(self).await?;
        Ok(reader)
    }

    async fn kill_leader(&mut self) -> Result<()> {
        self.cluster.kill_master(self.cluster.leader().await?).await
    }

    async fn containers_are(&self, attempts: &[u32]) -> Result<()> {
        let engine = self.cluster.engine("n1")?;
        wait::until("the next container runs", LIMIT, async || {
            let mut found: Vec<_> = engine.containers().iter().map(|one| one.identity.attempt).collect();
            found.sort_unstable();
            wait::expect(found == attempts && engine.running() == 1, || format!("{found:?}"))
        })
        .await
    }

    /// Deletes the service, after which its followers must exit without another line.
    async fn finish(self, followers: impl IntoIterator<Item = Reader>) -> Result<()> {
        self.cluster.client.delete("web").await?;
        for follower in followers {
            follower.succeeds(&self).await?;
        }
        self.cluster.stop().await
    }
}

struct Reader {
    child: Child,
    lines: Lines<BufReader<ChildStdout>>,
    errors: BufReader<ChildStderr>,
    seen: LineCounts,
}

impl Reader {
    /// Fails if a line is repeated or skipped. Returns `false` at the end of the output.
    async fn read_line(&mut self) -> Result<bool> {
        let next = timeout(LIMIT, self.lines.next_line()).await;
        let Some(line) = next.with_context(|| format!("no output after {:?}", self.seen))?? else {
            return Ok(false);
        };
        let (instance, number) = line.split_once(' ').context("a numbered line")?;
        let (count, number) = (self.seen.entry(instance.to_owned()).or_default(), number.parse::<usize>()?);
        *count += 1;
        ensure!(number == *count, "line {number} of {instance} instead of {count}");
        Ok(true)
    }

    async fn catch_up(&mut self, site: &Site) -> Result<()> {
        while self.seen != site.written {
            ensure!(self.read_line().await?, "exited early: {:?}", self.exit().await?);
        }
        Ok(())
    }

    /// Returns the exit code and the standard error.
    async fn exit(&mut self) -> Result<(Option<i32>, String)> {
        while self.read_line().await? {}
        let mut errors = String::new();
        self.errors.read_to_string(&mut errors).await?;
        Ok((self.child.wait().await?.code(), errors))
    }

    async fn succeeds(mut self, site: &Site) -> Result<()> {
        let (code, errors) = self.exit().await?;
        ensure!(code == Some(0) && self.seen == site.written, "{code:?} after {:?}: {errors}", self.seen);
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn logs_are_followed_into_a_socket_as_in_a_systemd_unit() -> Result<()> {
    let mut site = Site::start(1, 1, Duration::ZERO).await?;
    let (journal, stdout) = tokio::net::UnixStream::pair()?;
    let _follower = Command::new(process::binary("skein")?)
        .args(["logs", "web", "-f"])
        .env_clear()
        .env("SKEIN_MASTERS", site.cluster.api_address(0))
        .stdout(std::os::fd::OwnedFd::from(stdout.into_std()?))
        .kill_on_drop(true)
        .spawn()?;
    let mut lines = BufReader::new(journal).lines();
    for number in ['1', '2'] {
        site.write(1)?;
        let line = timeout(LIMIT, lines.next_line()).await??.context("the command has exited")?;
        assert!(line.ends_with(number), "{line}");
    }
    site.cluster.stop().await
}

#[tokio::test]
async fn lines_appear_once_across_a_deployment_and_restarts_of_the_agent_the_engine_and_the_leader()
-> Result<()> {
    let mut site = Site::start(3, 2, Duration::ZERO).await?;
    site.write(300)?;
    let skipped = site.written.clone();
    site.write(3)?;
    let mut reader = Reader { seen: skipped, ..site.logs(&["-f", "--tail", "3"])? };
    reader.catch_up(&site).await?;

    site.cluster.stop_agent("n1").await?;
    site.write(300)?;
    site.cluster.start_agent("n1").await?;
    reader.catch_up(&site).await.context("the agent")?;

    let engine = site.cluster.engine("n1")?.clone();
    let listings = engine.calls().list;
    engine.set_faults(|faults| faults.unavailable = Some("restarting".to_owned()));
    site.write(300)?;
    wait::until("a retry", LIMIT, async || wait::expect(engine.calls().list > listings, String::new)).await?;
    engine.set_faults(|faults| faults.unavailable = None);
    reader.catch_up(&site).await.context("the engine")?;

    site.write(300)?;
    site.kill_leader().await?;
    site.write(300)?;
    site.cluster.client.apply(service("web").replicas(2).variable("VERSION", "2")).await?;
    site.instances = wait::until("both instances are replaced", LIMIT, async || {
        let ready = site.cluster.ready("web", 2).await.map_err(|error| error.to_string())?;
        wait::expect(ready.iter().all(|one| !site.written.contains_key(&one.id)), String::new).map(|()| ready)
    })
    .await?;
    site.write(300)?;
    reader.catch_up(&site).await.context("the leader and the deployment")?;
    site.finish([reader]).await
}

#[tokio::test]
async fn containers_that_come_and_go_without_a_leader_are_read_from_their_archives() -> Result<()> {
    let mut site = Site::start(1, 1, Duration::from_millis(10)).await?;
    let mut reader = site.follower().await?;
    site.kill_leader().await?;
    for attempt in 1..=3 {
        site.write(300)?;
        site.cluster.end_container(&site.instances[0], 1).await?;
        site.containers_are(&[attempt, attempt + 1]).await?;
    }
    site.cluster.start_master(0).await?;
    reader.catch_up(&site).await?;
    site.finish([reader]).await
}

#[tokio::test]
async fn a_long_log_is_complete_or_the_command_fails() -> Result<()> {
    let mut site = Site::start(1, 1, Duration::ZERO).await?;
    // More than all buffers between the agent and the reader hold.
    site.write(60_000)?;
    let mut reader = site.logs(&[])?;
    reader.read_line().await?;
    site.cluster.stop_agent("n1").await?;
    site.cluster.start_agent("n1").await?;
    reader.succeeds(&site).await?;

    let mut reader = site.logs(&[])?;
    reader.read_line().await?;
    site.cluster.stop_agent("n1").await?;
    let (code, errors) = reader.exit().await?;
    ensure!(code == Some(1) && errors.contains("failed to read the logs for web.1"), "{code:?} {errors}");
    // Only the node knows whether it has archives.
    let (code, errors) = site.logs(&["-p"])?.exit().await?;
    ensure!(code == Some(1) && errors.contains("failed to read the logs for node n1"), "{code:?} {errors}");
    site.cluster.stop().await
}

#[tokio::test]
async fn an_outage_and_the_lines_that_rotation_deleted_during_it_are_reported() -> Result<()> {
    let mut site = Site::start(1, 1, Duration::ZERO).await?;
    let mut reader = site.follower().await?;
    let engine = site.cluster.engine("n1")?.clone();
    engine.set_faults(|faults| faults.unavailable = Some("restarting".to_owned()));
    let mut notice = String::new();
    timeout(LIMIT, reader.errors.read_line(&mut notice)).await??;
    ensure!(notice.starts_with("node n1: the container engine is not responding"), "{notice}");
    ensure!(engine.rotate_log(site.instances[0].id.parse()?));
    site.write(1)?;
    engine.set_faults(|faults| faults.unavailable = None);
    reader.catch_up(&site).await?;
    site.cluster.client.delete("web").await?;
    let (code, errors) = reader.exit().await?;
    ensure!(code == Some(1) && errors.contains("web.1: lines between"), "{code:?} {errors}");
    site.cluster.stop().await
}

#[tokio::test]
async fn ten_readers_follow_a_hundred_containers_on_one_node() -> Result<()> {
    let mut site = Site::start(1, 100, Duration::ZERO).await?;
    site.write(1)?;
    let mut readers = Vec::new();
    for _ in 0..10 {
        let mut reader = site.logs(&["-f"])?;
        reader.catch_up(&site).await?;
        readers.push(reader);
    }
    site.write(1)?;
    for reader in &mut readers {
        reader.catch_up(&site).await?;
    }
    site.logs(&["--all"])?.succeeds(&site).await?;
    site.finish(readers).await
}

#[tokio::test]
async fn previous_shows_the_latest_crash_during_the_backoff() -> Result<()> {
    let mut site = Site::start(1, 1, Duration::from_secs(120)).await?;
    site.write(3)?;
    site.cluster.end_container(&site.instances[0], 1).await?;
    wait::until("the backoff", LIMIT, async || {
        let instances = site.cluster.client.instances("web").await.map_err(|status| status.to_string())?;
        wait::expect(instances[0].observed.as_ref().is_some_and(|one| one.attempt == 2), String::new)
    })
    .await?;
    site.logs(&["-p"])?.succeeds(&site).await?;
    site.logs(&[])?.succeeds(&site).await?;
    site.cluster.stop().await
}

#[tokio::test]
async fn the_omission_of_a_crashed_container_is_reported() -> Result<()> {
    let mut site = Site::start(1, 1, Duration::from_millis(10)).await?;
    site.cluster.end_container(&site.instances[0], 1).await?;
    site.containers_are(&[1, 2]).await?;
    site.write(1)?;
    let (code, errors) = site.logs(&[])?.exit().await?;
    ensure!(code == Some(0) && errors.contains("add --all"), "{code:?} {errors}");
    site.cluster.stop().await
}

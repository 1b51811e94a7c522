//! Runs `skein cluster upgrade` from a laptop, on servers that the earlier release has set up from its package.
//!
//! Invariant: whatever happens to the command, no container is touched, and no request on a new connection fails.
//! `a`, `b` and `c` each have a master and a node. `d` has only a node, and is off until the last step.

use std::{
    fs,
    path::Path,
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, ensure};

use super::{
    LIMIT, PORT, REPLICAS, SAMPLE_PORT, UPGRADE_DELAY, UpgradeReport, UpgradeStep, WEB, level_rises, serves,
    use_new_feature,
};
use crate::{
    client::{RetryingClient, writer::BackgroundWriter},
    machines::{Machine, MachineSet, docker::InspectedContainer, ssh},
    traffic::{Traffic, TrafficShape},
    wait,
};

const ABC: &str = "root@a root@b root@c";
const D: &str = "root@10.0.0.4";
const OLD: &str = "/opt/packages/old.deb";
const NEW: &str = "/opt/packages/new.deb";
const WITH_KEY: &str = "</mnt/unlock-key";
/// The output of a command that runs in the background, in the shared directory.
const LOG: &str = "upgrade.log";
const COMMAND_LIMIT: Duration = Duration::from_mins(8);
const NEW_CONNECTIONS: TrafficShape = TrafficShape { kept: 0, per_second: 0, fresh_per_second: 20 };
/// Returns while dpkg unpacks the binaries.
const UNPACKING: &str = "until test -e /usr/bin/skein.dpkg-new; do sleep 0.02; done";
/// From now on, no other build of the master starts on this machine.
const FAULT: &str = r"
cp /usr/bin/skein-master /usr/lib/earlier-master
mkdir -p /etc/systemd/system/skein-master.service.d
printf '[Service]\nExecStartPre=/usr/bin/cmp /usr/bin/skein-master /usr/lib/earlier-master\n' \
    >/etc/systemd/system/skein-master.service.d/fault.conf
systemctl daemon-reload";
const REPAIR: &str = "rm /etc/systemd/system/skein-master.service.d/fault.conf; systemctl daemon-reload";
const PROCESSES: &str = "systemctl show -p MainPID skein-master skein-agent";
const DIAGNOSIS: &str = "set +e; exec 2>&1
dpkg-query --show --showformat '${Status} ${Version}\\n' skein; tail -n 8 /var/log/dpkg.log
systemctl show -p Id,ActiveState,StatusText skein-master skein-agent
for unit in master agent; do journalctl --no-pager --lines 40 --unit skein-$unit; done; true";

struct PackageRun {
    machines: MachineSet,
    laptop: Machine,
    servers: [Machine; 3],
    worker: Machine,
}

/// Runs the test. `earlier` has the earlier `skein`, and `packages` has `old.deb` and `new.deb`.
///
/// # Errors
/// When a step does not complete. Failed requests, lost writes and touched containers are in the report.
pub async fn run(earlier: &Path, packages: &Path) -> Result<UpgradeReport> {
    let machines = MachineSet::new()?;
    machines.provide("earlier", earlier)?;
    machines.provide("packages", packages)?;
    let (laptop, servers) = ssh::laptop_and_servers(&machines).await?;
    let worker = ssh::empty_server(&machines, "d", 4).await?;
    let run = PackageRun { machines, laptop, servers, worker };
    let report = Box::pin(run.steps()).await;
    if !report.as_ref().is_ok_and(UpgradeReport::is_clean) {
        for machine in run.servers.iter().chain([&run.worker]).filter(|machine| machine.is_on()) {
            let text = machine.run(DIAGNOSIS).await.unwrap_or_else(|error| format!("{error:#}"));
            eprintln!("--- {}\n{text}", machine.name());
        }
    }
    report
}

impl PackageRun {
    async fn steps(&self) -> Result<UpgradeReport> {
        let traffic = self.create().await?;
        let (mut report, containers) = (UpgradeReport::default(), self.containers().await?);
        ensure!(containers.len() == REPLICAS, "{containers:?}");
        for name in ["checks", "interruptions", "revert", "three machines", "the last node"] {
            let (began, before) = (Instant::now(), traffic.counts());
            match name {
                "checks" => self.checks().await,
                "interruptions" => self.interruptions().await,
                "revert" => self.revert(&mut report).await,
                "three machines" => self.three_machines().await,
                _ => self.last_node().await,
            }
            .context(name)?;
            traffic.wait_for_open_requests().await?;
            let (took, now) = (began.elapsed(), traffic.counts());
            let (answered, failed) = (now.answered - before.answered, now.failed - before.failed);
            if failed > 0 || answered == 0 {
                let reasons = now.reasons.get(before.reasons.len()..).unwrap_or_default();
                report.breaches.push(format!("{name}: {answered} responses, {failed} failures: {reasons:?}"));
            }
            let later = self.containers().await?;
            if !containers.iter().all(|old| later.iter().any(|now| old.is_untouched(now))) {
                report.breaches.push(format!("{name}: {containers:?} have become {later:?}"));
            }
            println!("{took:>8.1?} {name}");
            report.steps.push(UpgradeStep { program: name.to_owned(), took, answered, failed, refused: 0 });
        }
        traffic.stop().await;
        Ok(report)
    }

    /// Uses only the earlier release. Returns the clients of [`WEB`].
    async fn create(&self) -> Result<Traffic> {
        let [a, b, c] = &self.servers;
        let create = format!("/opt/earlier/skein cluster create {ABC} {D} --package {OLD}");
        self.command(&create, true, &[]).await?;
        tokio::try_join!(a.load_images("sample"), b.load_images("sample"), c.load_images("sample"))?;
        a.run(&format!(
            "SKEIN_WAIT_MONITOR=0s skein stack deploy -c - shop <<'END'
services:
  web:
    image: skein-sample:v1
    ports: ['{PORT}:{SAMPLE_PORT}']
    deploy: {{ replicas: {REPLICAS}, placement: {{ constraints: ['node.hostname != d'] }} }}
    x-skein: {{ balance: {{ mode: http }} }}
END"
        ))
        .await?;
        self.worker.run("sync -f /").await?;
        self.worker.power_off().await?;
        let edges = self.servers.each_ref().map(|server| format!("{}:{PORT}", server.address()));
        for edge in &edges {
            serves(edge).await?;
        }
        Ok(Traffic::start(&edges, NEW_CONNECTIONS))
    }

    /// Neither a dry run nor a run that would cost the quorum changes anything.
    async fn checks(&self) -> Result<()> {
        let [.., c] = &self.servers;
        let plan = ["root@a will get", "root@b will get", "root@c will get", "not reached: node d"];
        self.upgrade(&format!("{ABC} --dry-run"), true, &plan).await?;
        c.run("systemctl stop skein-master").await?;
        self.upgrade("root@a root@b", false, &["would cost the quorum", "masters: c"]).await?;
        c.run("systemctl start skein-master").await?;
        self.laptop.run("! ls before-upgrade-*").await?;
        self.all_run(&self.servers, OLD).await
    }

    /// Upgrades `a` and `b` in several attempts. Each lists its machines, so that elections do not change the course.
    async fn interruptions(&self) -> Result<()> {
        let [a, b, _] = &self.servers;
        self.interrupt_at("root@a", "checking the package").await?;
        self.interrupt("root@a", a, &format!("{UNPACKING}; kill -KILL $(pidof dpkg)")).await?;
        println!("dpkg has left: {}", a.run("dpkg-query --show --showformat '${Status}' skein").await?);
        self.interrupt_at(&format!("{D} root@a"), "root@a: waiting until it is ready").await?;
        // The installation continues without the connection.
        self.interrupt("root@a root@b", b, UNPACKING).await?;
        let expected = ["root@a already has", "now run", "not reached: master c", "10.0.0.4: cannot connect"];
        self.upgrade(&format!("{D} root@a root@b"), false, &expected).await?;
        self.all_run(&self.servers[..2], NEW).await
    }

    /// The last master does not start, so all three return to the earlier release, without losing a write.
    async fn revert(&self, report: &mut UpgradeReport) -> Result<()> {
        let [.., c] = &self.servers;
        c.run(FAULT).await?;
        wait::until("c is the leader", LIMIT, async || {
            let output = self.laptop.run("skein cluster transfer-leadership c").await;
            let output = output.map_err(|error| format!("{error:#}"))?;
            wait::expect(output.contains("c is the leader"), || output.clone())
        })
        .await?;
        self.interrupt_at("root@c", "transferring the leadership").await?;
        let expected = ["root@c: starting Skein failed", "root@c failed, and was reverted"];
        let writer = BackgroundWriter::start(Arc::new(self.client()), "write");
        self.upgrade(&format!("{ABC} --previous {OLD}"), false, &expected).await?;
        let (writes, lost) = writer.stop().await?;
        report.writes = writes;
        report.breaches.extend(lost);
        c.run(REPAIR).await?;
        self.all_run(&self.servers, OLD).await
    }

    /// Upgrades locked masters with one command.
    async fn three_machines(&self) -> Result<()> {
        self.servers[0].run("skein cluster lock >/mnt/unlock-key").await?;
        for server in &self.servers {
            server.run("until grep -q LOCKED /var/lib/skein/master/cluster.key; do sleep 0.1; done").await?;
            server.master().set("upgrade-delay", UPGRADE_DELAY)?;
        }
        self.upgrade("root@a", false, &["the masters are locked"]).await?;
        let began = Instant::now();
        self.upgrade(&format!("{ABC} {WITH_KEY}"), true, &["saved", "not reached: node d"]).await?;
        println!("one command upgraded three machines in {:.1?}", began.elapsed());
        self.all_run(&self.servers, NEW).await?;
        level_rises(&self.client()).await?;
        use_new_feature(&self.client(), 0).await.context("a new feature after the upgrade")
    }

    /// The machine that was off follows without a restart of the others, and it is too late for a downgrade.
    async fn last_node(&self) -> Result<()> {
        for server in &self.servers {
            server.run(&format!("{PROCESSES} >before")).await?;
        }
        self.worker.boot().await?;
        self.worker.run("systemctl start ssh docker").await?;
        self.interrupt_at(D, "installing the package").await?;
        let output = self.upgrade(&format!("{ABC} {D} {WITH_KEY}"), true, &["root@c already has"]).await?;
        ensure!(!output.contains("not reached"), "a member was omitted");
        self.all_run([&self.worker], NEW).await?;
        let downgrade = format!("skein cluster upgrade {D} --package {OLD}");
        self.command(&downgrade, false, &["has enabled the features"]).await?;
        for server in &self.servers {
            server.run(&format!("{PROCESSES} | diff before -")).await?;
        }
        Ok(())
    }

    async fn upgrade(&self, arguments: &str, succeeds: bool, expected: &[&str]) -> Result<String> {
        self.command(&format!("skein cluster upgrade --package {NEW} {arguments}"), succeeds, expected).await
    }

    /// Runs a command on the laptop, and returns both streams of its output, which must contain all of `expected`.
    async fn command(&self, command: &str, succeeds: bool, expected: &[&str]) -> Result<String> {
        let began = Instant::now();
        let script = format!("set -o pipefail; {command} 2>&1 | tee /mnt/{LOG}");
        let output = self.laptop.output_within(COMMAND_LIMIT, &script).await;
        let text = self.print_log(command, began);
        let status = output?.status;
        ensure!(status.success() == succeeds, "{command}: unexpected {status}");
        for part in expected {
            ensure!(text.contains(part), "{command}: the output lacks {part:?}");
        }
        Ok(text)
    }

    async fn interrupt_at(&self, hosts: &str, progress: &str) -> Result<()> {
        let script = format!("until grep -qsF '{progress}' /mnt/{LOG}; do sleep 0.02; done");
        self.interrupt(hosts, &self.laptop, &script).await
    }

    /// Starts an upgrade, and kills it and its connections once the script has finished on that machine.
    async fn interrupt(&self, hosts: &str, machine: &Machine, script: &str) -> Result<()> {
        let (command, began) = (format!("skein cluster upgrade {hosts} --package {NEW}"), Instant::now());
        let unit =
            format!("--unit upgrade -p KillSignal=KILL -p User=root -p StandardOutput=file:/mnt/{LOG}");
        let start = format!("rm -f /mnt/{LOG}; systemd-run --collect --remain-after-exit {unit} {command}");
        self.laptop.run(&start).await?;
        let reached = machine.run(script).await;
        // The unit is gone if the command has failed.
        self.laptop.output("systemctl stop upgrade").await?;
        self.print_log(&format!("{command} (interrupted)"), began);
        reached.map(drop)
    }

    fn print_log(&self, command: &str, began: Instant) -> String {
        let text = fs::read_to_string(self.machines.shared().join(LOG)).unwrap_or_default();
        println!("$ {command} [{:.1?}]\n{text}", began.elapsed());
        text
    }

    /// Checks that the package is installed, and that the enabled units run its binaries.
    async fn all_run(&self, servers: impl IntoIterator<Item = &Machine>, package: &str) -> Result<()> {
        let script = format!(
            r#"set -x; installed=$(dpkg-query --show --showformat '${{Status}} ${{Version}}' skein)
            test "$installed" = "install ok installed $(dpkg-deb --field {package} Version)"
            for unit in skein-master skein-agent; do
                systemctl is-enabled $unit || continue
                test "$(readlink /proc/$(systemctl show --value -p MainPID $unit)/exe)" = /usr/bin/$unit
            done"#
        );
        for server in servers {
            server.run(&script).await?;
        }
        Ok(())
    }

    fn client(&self) -> RetryingClient {
        RetryingClient::new(self.servers.iter().map(|server| server.master().socket()))
    }

    async fn containers(&self) -> Result<Vec<InspectedContainer>> {
        let mut all = Vec::new();
        for server in &self.servers {
            all.extend(server.docker().await?.with_labels(&[("io.skein.service-name", WEB)]).await?);
        }
        Ok(all)
    }
}

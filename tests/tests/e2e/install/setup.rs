//! `skein init`, `join`, `leave` and `doctor` on machines with the Debian package.

use std::{
    process::Command,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, ensure};
use skein_tests::{
    machines::{Machine, MachineSet, configure_join, join_token, voters},
    process::binary,
    wait,
};

const LIMIT: Duration = Duration::from_secs(90);
const BUILD: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../packaging/build.sh");
const DEPLOY: &str = "SKEIN_WAIT_MONITOR=0s skein stack deploy -c - shop <<'END'
services:
  web:
    image: skein-sample:v1
    ports: ['8080:8080']
    stop_grace_period: 1s
    deploy: { placement: { constraints: [node.hostname == b] } }
END";

/// Runs a script that must fail with this explanation.
pub async fn fails(machine: &Machine, script: &str, expected: &str) -> Result<()> {
    let output = machine.output(&format!("exec 2>&1; {script}")).await?;
    let text = String::from_utf8_lossy(&output.stdout);
    ensure!(!output.status.success() && text.contains(expected), "{script}: {}: {text}", output.status);
    Ok(())
}

/// Repeats a script until its output contains this string.
pub async fn shows(machine: &Machine, script: &str, expected: &str) -> Result<()> {
    wait::until(&format!("{script} shows {expected}"), LIMIT, async || {
        let text = machine.run(&format!("{script} 2>&1 || true")).await.map_err(|error| error.to_string())?;
        wait::expect(text.contains(expected), || text.clone())
    })
    .await
}

/// Builds a `deb` or a `dist` tarball in the shared directory.
pub fn build_package(machines: &MachineSet, kind: &str) -> Result<()> {
    let mut build = Command::new(BUILD);
    build.arg(kind).arg(binary("skein")?.with_file_name("")).arg(machines.shared());
    ensure!(build.env("COMPRESSION", "none").status()?.success(), "{BUILD} failed");
    Ok(())
}

/// Returns the commands that `skein init` prints for masters and for nodes.
async fn init(machine: &Machine) -> Result<[String; 2]> {
    let output = machine.run("skein init").await?;
    let commands: Vec<_> =
        output.lines().filter(|line| line.contains("skein join")).map(str::to_owned).collect();
    commands.try_into().ok().context(output)
}

pub async fn three_installs_one_init_and_two_joins_form_a_cluster() -> Result<()> {
    let machines = MachineSet::new()?;
    build_package(&machines, "deb")?;
    let add = |name, number| machines.add_without_skein(name, number);
    let (a, b, c) = &tokio::try_join!(add("a", 1), add("b", 2), add("c", 3))?;
    tokio::try_join!(a.docker(), b.load_images("sample"), c.docker())?;

    let started = Instant::now();
    for machine in [a, b, c] {
        ensure!(machine.run("dpkg --install /mnt/skein_*.deb").await?.contains("skein init"));
        machine
            .run("(skein doctor --master 127.0.0.1:7079 --timeout 1s || true) | grep 'only a client'")
            .await?;
    }
    let [join, _] = init(a).await?;
    b.run(&join).await?;
    c.run(&join).await?;
    println!("three installs, one init and two joins took {:.1?}", started.elapsed());
    let nodes = c.run("skein node ls").await?;
    ensure!(nodes.matches(" ready ").count() == 3, "{nodes}");
    voters(c, 3).await?;

    let state = "systemctl show -p MainPID skein-master skein-agent; grep -v '^#' /etc/skein/*.toml";
    for (machine, command) in [(a, "skein init"), (b, &join)] {
        let before = machine.run(state).await?;
        ensure!(!before.contains("skj_") && !before.contains("new ="), "{before}");
        machine.run(command).await?;
        ensure!(machine.run(state).await? == before, "{command} is not idempotent");
    }
    a.run(DEPLOY).await?;
    shows(a, "curl -so /dev/null -w '%{http_code}' http://10.0.0.1:8080/", "200").await?;
    shows(b, "skein doctor", "reaches every other").await?;
    // Pool providers inherit the master's environment and mounts.
    a.run(
        r#"pid=$(systemctl show --value -p MainPID skein-master)
        home=$(tr '\0' '\n' </proc/$pid/environ | sed -n 's/^HOME=//p')
        nsenter -t $pid -m setpriv --reuid skein touch "$home/written""#,
    )
    .await?;

    a.run("skein leave; skein leave; ! systemctl is-enabled skein-master skein-agent").await?;
    voters(b, 2).await?;
    ensure!(b.run("skein node ls -q").await?.split_whitespace().eq(["b", "c"]));

    // Mistakes in settings that are edited by hand: a loopback address, and the name of another master.
    c.agent().set("advertise-address", "127.0.0.1")?;
    c.run("systemctl restart skein-agent").await?;
    let join = b.run("skein cluster join-token master").await?;
    configure_join(a, &join_token(&join)?)?;
    a.master().configure("name = 'b'\naddress = '10.0.0.1'")?;
    a.run("systemctl start skein-master").await?;
    shows(a, "systemctl show -p StatusText skein-master", "another name").await?;
    a.master().set("name", "a")?;
    a.run(&format!("systemctl restart skein-master; {join}")).await?;
    voters(b, 3).await?;
    let log = a.run("journalctl --no-pager -u skein-master").await?;
    ensure!(!log.contains("Scheduled restart"), "the master crashed: {log}");
    shows(a, "skein node ls | grep '^c .* degraded '", "loopback").await?;
    machines.passed();
    Ok(())
}

pub async fn a_repeated_init_restarts_only_an_agent_that_needs_a_token() -> Result<()> {
    let machines = MachineSet::new()?;
    let a = &machines.add("a", 1).await?;
    a.docker().await?;
    a.run("cp /opt/packaging/*.toml /etc/skein/; skein init").await?;
    let agent = "systemctl show -p MainPID skein-agent";
    let before = a.run(agent).await?;
    a.run(
        "nft 'table ip own { chain input { type filter hook input priority 0; tcp dport 7070 reject with tcp reset; }; }'",
    )
    .await?;
    shows(a, "systemctl show -p StatusText skein-agent", "not connected").await?;
    tokio::try_join!(a.run("skein init 2>progress"), async {
        shows(a, "cat progress", "waiting: skein-agent").await?;
        a.run("nft delete table ip own").await
    })?;
    ensure!(a.run(agent).await? == before, "the agent was restarted");

    a.run("skein node rm a --force").await?;
    shows(a, "systemctl show -p StatusText skein-agent", "not authenticated").await?;
    a.run("skein init --timeout 1h; skein node inspect a").await?;
    machines.passed();
    Ok(())
}

pub async fn setup_mistakes_are_rejected_or_explained() -> Result<()> {
    let machines = MachineSet::new()?;
    let add = async |name, number| {
        let machine = machines.add(name, number).await?;
        machine.run("cp /opt/packaging/*.toml /etc/skein/").await?;
        machine.run("rm -r /etc/systemd/system/skein-.service.d; systemctl daemon-reload").await?;
        machine.load_images("sample").await.map(|()| machine)
    };
    let (a, b, c) = &tokio::try_join!(add("a", 1), add("b", 2), add("c", 3))?;
    fails(c, "ip address add 10.0.1.3/24 dev eth0; skein init </dev/null", "several addresses").await?;
    let [as_master, as_node] = init(a).await?;
    fails(b, &format!("{as_master} --name a"), "already has a master named a").await?;
    fails(b, &format!("{as_node} --name a"), "already has a node named a").await?;
    fails(b, &format!("{as_node} --address 127.0.0.1"), "loopback").await?;
    fails(b, &format!("{as_node} --master-only"), "requires a master token").await?;
    b.run("for file in master agent; do cmp {/opt/packaging,/etc/skein}/$file.toml; done").await?;
    let once = a.run("skein cluster join-token node --uses 1").await?;
    b.run(&once).await?;
    b.run(&once).await?;
    fails(c, &once, "no uses left").await?;
    fails(b, "skein init", "already a node").await?;
    fails(a, "skein leave", "only master").await?;
    let id = a.run("skein node ls | awk '$1 == \"b\" { print $2 }'").await?;
    b.run(&format!("docker volume create --label io.skein.node={} rows", id.trim())).await?;
    fails(b, "skein leave", "these volumes: rows").await?;
    a.run(DEPLOY).await?;
    fails(b, "skein leave", "skein node drain b").await?;
    shows(b, "skein doctor", "responds to containers").await?;

    b.run("mkdir /mnt/agent; cp -a /var/lib/skein/agent/{identity,membership,node.key} /mnt/agent/").await?;
    c.write("/etc/skein/agent.toml", b.read("/etc/skein/agent.toml")?)?;
    c.run("mkdir -p /var/lib/skein; cp -a /mnt/agent /var/lib/skein/; systemctl start skein-agent").await?;
    b.run("nft 'table ip own { chain input { type filter hook input priority 0; udp dport { 53, 7072 } drop; }; }'").await?;
    fails(b, "skein doctor", "no response from the name server").await?;
    shows(a, "skein node ls | grep '^b .* degraded '", "unreachable from a").await?;
    fails(a, "skein doctor", "7072").await?;
    shows(a, "skein alert ls", "NodeDegraded").await?;
    b.run("nft delete table ip own").await?;
    shows(a, "skein node ls | grep '^b .* ready '", "a copy of its data directory").await?;
    shows(c, "systemctl is-active skein-agent", "failed").await?;
    fails(c, "skein doctor", "cloning a VM").await?;
    c.run(&format!("skein leave --force; {as_node}")).await?;

    ensure!(b.run("skein leave --force >&2; docker ps -aq").await?.trim().is_empty(), "a container is left");
    let left = b.run("docker network ls; ip link; nft list tables").await?;
    ensure!(!left.contains("skein"), "{left}");
    a.run("skein leave --force; test -s /var/lib/skein/master/left-*/cluster.key").await?;
    fails(c, &init(a).await?[1], "another cluster").await?;
    machines.passed();
    Ok(())
}

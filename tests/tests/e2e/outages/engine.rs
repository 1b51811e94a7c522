//! Tests what depends on Docker's configuration and on the agent's privileges.

use std::time::Duration;

use anyhow::{Result, ensure};
use skein_tests::{
    machines::{Machine, MachineSet},
    wait,
};

const LIMIT: Duration = Duration::from_secs(60);
const STACK: &str = "
services:
  web:
    image: skein-sample:v1
    user: '70'
    tty: true
    stdin_open: true
    tmpfs: [/scratch]
    environment: { UDP_PORT: 5353 }
    ports: ['8080:8080', '5353:5353/udp']
    configs: [motto]
    secrets: [{ source: key, uid: '70', mode: 0400 }]
    deploy: { update_config: { monitor: 500ms } }
configs:
  motto: { content: hello }
secrets:
  key: { file: /etc/hostname }
";
const CRASHING: &str = "
services:
  web:
    image: skein-sample:v1
    healthcheck: { disable: true }
    environment: { SAMPLE_EXIT_AFTER_MS: 700 }
    deploy: { restart_policy: { delay: 100ms }, update_config: { monitor: 1m } }
";

/// Deploys [`STACK`] with the command `skein`, and checks that the container can read its files.
async fn deploy(machine: &Machine, skein: &str) -> Result<()> {
    machine.write("/tmp/shop.yaml", STACK)?;
    machine.run(&format!("{skein} stack deploy -c /tmp/shop.yaml shop --wait-timeout 90s")).await?;
    for (file, expected) in [("/motto", "hello"), ("/run/secrets/key", machine.name())] {
        let content = machine.run(&format!("{skein} exec shop_web /skein-sample cat {file}")).await?;
        ensure!(content.trim() == expected, "{file}: {content}");
    }
    Ok(())
}

async fn eventually(machine: &Machine, script: &str) -> Result<String> {
    wait::until(script, LIMIT, async || machine.run(script).await.map_err(|error| format!("{error:#}"))).await
}

pub async fn an_ordinary_user_deploys_copies_and_attaches() -> Result<()> {
    let machine = MachineSet::new()?.add("laptop", 1).await?;
    machine.load_images("sample").await?;
    let skein = "runuser -u ordinary -- env -C /srv/ordinary HOME=/srv/ordinary skein";
    machine.run(&format!("useradd -m -b /srv --groups docker ordinary; {skein} up")).await?;
    deploy(&machine, skein).await?;
    for name in ["web", "web.shop", "shop_web"] {
        machine.run(&format!("{skein} exec shop_web /skein-sample get http://{name}:8080/")).await?;
    }
    eventually(&machine, &format!("{skein} doctor | grep 'its agent lacks root'")).await?;

    machine
        .run(&format!("mkdir -p /tmp/links; ln -s /scratch /tmp/links/a; {skein} cp /tmp/links shop_web:/"))
        .await?;
    for copy in ["/etc/hosts shop_web:/scratch/", "/etc/hosts shop_web:/links/a/new", "shop_web:/scratch out"]
    {
        let output = machine.output(&format!("{skein} cp {copy}")).await?;
        let error = String::from_utf8_lossy(&output.stderr);
        ensure!(!output.status.success() && error.contains("file system at /scratch"), "{copy}: {error}");
    }

    machine
        .run(&format!("setsid --fork {skein} attach --no-stdin shop_web </dev/null >/tmp/attached 2>&1"))
        .await?;
    for line in ["first", "second"] {
        eventually(
            &machine,
            &format!("curl -fsS '127.0.0.1:8080/log?line={line}'; grep {line} /tmp/attached"),
        )
        .await?;
    }

    machine.write("/tmp/crashing.yaml", CRASHING)?;
    let output = machine.output(&format!("{skein} stack deploy -c /tmp/crashing.yaml bad")).await?;
    let error = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.code() == Some(2) && error.contains("bad_web.1 keeps exiting"), "{error}");
    Ok(())
}

pub async fn services_run_with_another_data_root_systemd_cgroups_and_ipv6() -> Result<()> {
    let machine = MachineSet::new()?.add("server", 1).await?;
    machine.write(
        "/etc/docker/daemon.json",
        r#"{"data-root": "/.disk/other", "exec-opts": ["native.cgroupdriver=systemd"]}"#,
    )?;
    machine.run("systemctl restart docker").await?;
    machine.load_images("sample").await?;
    machine
        .run(&format!("SKEIN_MASTER_NETWORK_MODE=host-ports skein up --address {}", machine.address()))
        .await?;
    deploy(&machine, "skein").await?;

    let cgroups =
        machine.run("cat /proc/$(docker inspect -f '{{.State.Pid}}' $(docker ps -q))/cgroup").await?;
    ensure!(cgroups.contains(":/skein.slice/docker-"), "{cgroups}");

    let has_ipv6 = machine.run("ip address show lo").await?.contains("::1");
    for address in ["127.0.0.1"].into_iter().chain(has_ipv6.then_some("::1")) {
        for (port, request) in [("tcp/$a/8080", r"GET / HTTP/1.0\r\n\r\n"), ("udp/$a/5353", "hello")] {
            let script =
                format!("a={address}; exec 3<>/dev/{port}; printf '{request}' >&3; read -r -t 2 -n 1 <&3");
            eventually(&machine, &script).await?;
        }
    }
    Ok(())
}

//! Follows `docs/deploy/grpcurl.md` on machines without the package. `grpcurl.sh` makes and checks the calls.

use std::fs;

use anyhow::Result;
use futures_util::future::try_join_all;
use skein_tests::{
    machines::{BINARIES, MachineSet, SHARED, manual::ManualPage},
    tools,
};

const START: &str = "Start the masters and agents";
const CHECKS: &str = include_str!("grpcurl.sh");

pub async fn three_masters_serve_every_call_of_the_page() -> Result<()> {
    let machines = MachineSet::new()?;
    fs::copy(tools::unpacked("grpcurl/bin/grpcurl", "clients")?, machines.shared().join("grpcurl"))?;
    let servers =
        [("n1", 1), ("n2", 2), ("n3", 3)].map(|(name, number)| machines.add_without_skein(name, number));
    let servers = try_join_all(servers).await?;
    let install = format!("ln -sf {BINARIES}/skein{{,-master,-agent,-volumes}} {SHARED}/grpcurl /usr/bin/");
    try_join_all(servers.iter().map(|server| server.run(&install))).await?;
    try_join_all(servers.iter().map(|server| server.load_images("sample"))).await?;
    let first = &servers[0];

    let mut page = ManualPage::open("deploy/grpcurl.md")?;
    page.replace("nginx:1.28", "skein-sample:v1");
    page.replace(r#""container_port": 80,"#, r#""container_port": 8080,"#);
    page.replace("https://hooks.example.com", "http://10.0.0.1:8000");
    page.follow(START, first).await?;
    first.run(&format!("mv cluster.key {SHARED}")).await?;
    let daemons = page.next(START)?;
    let provider = page.next("A node pool")?.replace("/var/log", SHARED);
    for (number, server) in (1..).zip(&servers) {
        server.run(&format!("cp -p {SHARED}/cluster.key .")).await?;
        let own = daemons
            .replace("--name m1", &format!("--name m{number}"))
            .replace("--name n1", &format!("--name n{number}"))
            .replace("address 10.0.0.1", &format!("address {}", server.address()));
        own.run(server).await?;
        provider.run(server).await?;
    }

    page.export(&machines.shared().join("page"))?;
    first.write("checks.sh", CHECKS)?;
    for step in
        ["connect", "check_web", "check_files", "check_alert_and_pool", "check_cluster", "check_backups"]
    {
        first.run(&format!(". ./checks.sh; {step}")).await?;
    }
    for server in &servers {
        server.run("pid=$(pidof skein-master); kill $pid; tail --pid $pid -f /dev/null").await?;
    }
    first.run(". ./checks.sh; check_restore").await?;
    machines.passed();
    Ok(())
}

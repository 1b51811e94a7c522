//! Follows `docs/deploy/api.md` with grpcurl, and checks the containers and volumes after each call.

use std::fs;

use anyhow::{Result, ensure};
use skein_tests::{
    machines::{MachineSet, SHARED, manual::ManualPage},
    tools,
};

use super::LIMIT;
use crate::projects::laptop;

const PAGE: &str = "deploy/api.md";
const DEPLOY: &str = "Deploy a Compose file";
const CONTROL: &str = "Stop, start and remove a stack";

/// The worker needs its database, and more than its grace period, to save its results.
const PROJECT: &str = r#"
services:
  db: { image: "box:1", init: true, command: httpd -f, secrets: [key] }
  worker:
    image: box:1
    depends_on: [db]
    stop_grace_period: 1s
    volumes: ["data:/data"]
    healthcheck: { test: "test -e /tmp/ready", interval: 1s, retries: 60 }
    command:
      - sh
      - -c
      - trap 'sleep 3; wget -O /data/saved db/bin/sh; exit' TERM; touch /tmp/ready; sleep 9999 & wait
volumes: { data: }
secrets: { key: { file: compose.yaml } }
"#;

pub async fn grpcurl_deploys_stops_and_removes_a_project() -> Result<()> {
    let machines = MachineSet::new()?;
    fs::copy(tools::unpacked("grpcurl/bin/grpcurl", "clients")?, machines.shared().join("grpcurl"))?;
    let server = laptop(&machines).await?;
    server.write("compose.yaml", PROJECT)?;
    server.run("skein init && skein cluster ca >ca.pem").await?;
    server.run("skein user add robot --role operator && skein token create robot >token").await?;

    let (mut deploy, mut control) = (ManualPage::section(PAGE, DEPLOY)?, ManualPage::section(PAGE, CONTROL)?);
    let function = deploy.next(DEPLOY)?.replace("10.0.0.1", &server.address().to_string()).text;
    let follow = async |block: String, expected: &str, containers: usize| {
        let script = format!("set -e; PATH={SHARED}:$PATH SKEIN_TOKEN=$(cat token)\n{function}{block}");
        let output = server.output_within(LIMIT * 5, &script).await?;
        let text = String::from_utf8([output.stdout, output.stderr].concat())?;
        ensure!(output.status.success() && text.contains(expected), "{block}: {text}");
        let running = server.run("docker ps -q --filter ancestor=box:1").await?;
        ensure!(running.lines().count() == containers, "{block}: {running}");
        Ok(())
    };
    let settled = r#""settled": true"#;
    follow(deploy.next(DEPLOY)?.text, "DEPLOYMENT_OUTCOME_SUCCEEDED", 2).await?;
    follow(control.next(CONTROL)?.text, settled, 0).await?;
    server.run("test -s $(docker volume inspect -f '{{.Mountpoint}}' shop_data)/saved").await?;
    follow(control.next(CONTROL)?.text, settled, 2).await?;
    let removal = control.next(CONTROL)?.text;
    follow(removal.clone(), "secret shop_key removed", 0).await?;
    follow(removal, settled, 0).await?;
    server.run("! docker volume inspect shop_data").await?;
    deploy.finish()?;
    control.finish()?;
    machines.passed();
    Ok(())
}

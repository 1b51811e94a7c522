//! Runs seeded sequences of commands and edits with both Docker Compose and `skein compose`.
//!
//! Invariant tested: after each step, both tools have succeeded or both have failed, have restarted the same containers,
//! and run the same versions with the same data. They have also kept the same containers, with the same names and files.
//! Containers are observed through each machine's Docker.

use std::{fs, ops::Range};

use anyhow::{Context as _, Result, ensure};
use skein_common::random::SplitMix64;
use skein_tests::{
    deployment::{Deployment, DeploymentSetup},
    machines::Machine,
    tools, wait,
};

use super::{LIMIT, laptop, log_in};

const SEEDS: Range<u64> = 0..5;
const RANDOM_STEPS: usize = 10;
const SERVICES: [&str; 3] = ["store", "api", "mailer"];
const COMMANDS: &[&str] = &[
    "up -d",
    "up -d SERVICE",
    "up -d --no-recreate",
    "up -d --force-recreate mailer",
    "create",
    "pull",
    "scale mailer=2",
    "stop",
    "stop --timeout 1 SERVICE",
    "kill SERVICE",
    "start",
    "restart SERVICE",
    "rm --force --stop SERVICE",
    "down",
    "down --volumes",
    "--dry-run down --volumes",
    "run --rm -T --no-deps SERVICE printenv ROLE",
    "exec -T SERVICE printenv ROLE",
    "cp compose.yaml store:/data/copy",
    "cp compose.yaml store:/file-copy",
    "restart mailer",
];

#[derive(Debug)]
struct SequenceStep {
    /// The service whose settings change before the command.
    edited: Option<&'static str>,
    command: String,
}

fn generate(seed: u64) -> Vec<SequenceStep> {
    let mut random = SplitMix64::new(seed);
    let fixed = |command: &str| SequenceStep { edited: None, command: command.to_owned() };
    let mut steps = vec![fixed("up -d")];
    for _ in 0..RANDOM_STEPS {
        let edited = SERVICES.get(random.index(3 * SERVICES.len())).copied();
        let service = SERVICES[random.index(SERVICES.len())];
        let command = COMMANDS[random.index(COMMANDS.len())].replace("SERVICE", service);
        steps.push(SequenceStep { edited, command });
    }
    steps.extend(["up -d", "down --volumes"].map(fixed));
    steps
}

/// One tool's copy of the project.
struct ComparedProject<'a> {
    laptop: &'a Machine,
    directory: String,
    tool: &'a str,
    /// The machines that run its containers, and no others.
    hosts: Vec<&'a Machine>,
}

impl ComparedProject<'_> {
    async fn create(&self) -> Result<()> {
        self.laptop.run(&format!("mkdir -p {}/media", self.directory)).await?;
        self.laptop.write(&format!("{}/compose.yaml", self.directory), include_str!("sequences.yaml"))
    }

    /// Returns what a container printed, or the tool's messages if the command failed.
    async fn take(&self, number: usize, step: &SequenceStep) -> Result<Result<String, String>> {
        let Self { laptop, directory, tool, .. } = self;
        // A restart empties `/dev/shm`, even if the container is reused.
        self.in_containers(&format!(
            "touch /dev/shm/kept /file{number}; [ ! -d /data ] || echo >/data/{number}"
        ))
        .await?;
        for host in &self.hosts {
            host.run(&format!(
                "for id in $(docker ps -q); do [ -e /tmp/$id ] || echo {number} >/tmp/$id; done"
            ))
            .await?;
        }
        if let Some(service) = step.edited {
            laptop.run(&format!("echo {service}={number} >>{directory}/.env")).await?;
        }
        let output = laptop.output(&format!("cd {directory} && {tool} {}", step.command)).await?;
        if !output.status.success() {
            return Ok(Err(String::from_utf8(output.stderr)?));
        }
        Ok(Ok(if step.command.contains("printenv") {
            String::from_utf8(output.stdout)?
        } else {
            String::new()
        }))
    }

    /// A container's identity is its name, and the first step that found its ID.
    async fn state(&self) -> Result<Vec<String>> {
        self.in_containers("echo ${NAME#*-} since=$SINCE $ROLE $(ls /dev/shm; ls /data; ls /file*)").await
    }

    /// Runs a script in each running container, and returns the sorted lines.
    async fn in_containers(&self, script: &str) -> Result<Vec<String>> {
        let (list, facts) =
            ("docker ps --format '{{.ID}} {{.Names}}'", "-e NAME=$name -e SINCE=$(cat /tmp/$id 2>/dev/null)");
        let script =
            format!("{list} | while read id name; do docker exec {facts} $id sh -c '{script}'; done");
        let mut lines = Vec::new();
        for host in &self.hosts {
            lines.extend(host.run(&script).await?.lines().map(str::to_owned));
        }
        lines.sort();
        Ok(lines)
    }
}

async fn compare(
    docker: &ComparedProject<'_>,
    skein: &ComparedProject<'_>,
    number: usize,
    step: &SequenceStep,
) -> Result<()> {
    // Skein deliberately creates a missing container for a copy, where Docker Compose fails.
    if step.command.starts_with("cp ") {
        let list = format!("cd {} && {} ps -aq store", docker.directory, docker.tool);
        if docker.laptop.run(&list).await?.trim().is_empty() {
            return Ok(());
        }
    }
    let (expected, seen) = tokio::try_join!(docker.take(number, step), skein.take(number, step))?;
    ensure!(expected.as_ref().ok() == seen.as_ref().ok(), "Docker Compose: {expected:?}, Skein: {seen:?}");
    ensure!(seen.is_ok() || step.command != "up -d", "the project does not start: {seen:?}");
    wait::until("both tools run the same containers", LIMIT / 5, async || {
        let (expected, seen) =
            tokio::try_join!(docker.state(), skein.state()).map_err(|error| format!("{error:#}"))?;
        wait::expect(expected == seen, || format!("Docker Compose: {expected:?}, Skein: {seen:?}"))
    })
    .await
}

pub async fn random_commands_have_the_same_effect_as_with_docker_compose() -> Result<()> {
    let cluster = Deployment::start(1, 2, &DeploymentSetup::default()).await?;
    fs::copy(
        tools::unpacked("compose/bin/docker-compose", "compose")?,
        cluster.machines.shared().join("compose"),
    )?;
    let tool = &format!("{} compose", log_in(&cluster, &["--role", "operator"]).await?);
    let laptop = &laptop(&cluster.machines).await?;
    for seed in SEEDS {
        let nodes = cluster.agents.iter().map(|agent| &agent.machine).collect();
        let skein = ComparedProject { laptop, directory: format!("cluster{seed}"), tool, hosts: nodes };
        let docker = ComparedProject {
            laptop,
            directory: format!("local{seed}"),
            tool: "/mnt/compose",
            hosts: vec![laptop],
        };
        tokio::try_join!(docker.create(), skein.create())?;
        let steps = generate(seed);
        for (number, step) in steps.iter().enumerate() {
            let compared = compare(&docker, &skein, number, step).await;
            compared.with_context(|| format!("seed {seed}, after {:?}", &steps[..=number]))?;
        }
    }
    cluster.machines.passed();
    Ok(())
}

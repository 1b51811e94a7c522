//! Runs the commands of `examples/ci/deploy.yml` on a runner outside the cluster. actionlint checks the rest of it.

use anyhow::{Context as _, Result, ensure};
use skein_tests::machines::MachineSet;

use crate::install::setup::{fails, shows};

const WORKFLOW: &str = include_str!("../../../examples/ci/deploy.yml");

fn lines_after(prefix: &str) -> Vec<&'static str> {
    WORKFLOW.lines().filter_map(|line| line.trim_start().strip_prefix(prefix)).collect()
}

pub async fn pushes_deploy_and_a_review_stack_comes_and_goes() -> Result<()> {
    let machines = MachineSet::new()?;
    let (server, runner) = &tokio::try_join!(machines.add("a", 1), machines.add_without_skein("runner", 9))?;
    tokio::try_join!(server.docker(), runner.import_busybox())?;
    server.run("cp /opt/packaging/*.toml /etc/skein/; skein init").await?;
    let printed = server.run(&format!("exec 2>&1; {}", lines_after("#   ").join("\n"))).await?;
    let words = |prefix| printed.split_whitespace().filter(move |word| word.starts_with::<&str>(prefix));
    let [production, review] = words("skt_").collect::<Vec<_>>().try_into().ok().context("two tokens")?;
    let variables = words("SKEIN_").filter(|word| word.contains('=')).collect::<Vec<_>>().join(" ");
    let [install, deploy, remove] = lines_after("run: ").try_into().ok().context("three steps")?;

    runner.run("docker tag box:1 busybox; mkdir checkout skein-cli-1; ln -s /opt/skein/skein skein-cli-1; tar -czf cli skein-cli-1").await?;
    runner.write("checkout/compose.yaml", include_str!("../../../examples/ci/compose.yaml"))?;
    runner.write("checkout/compose.review.yaml", include_str!("../../../examples/ci/compose.review.yaml"))?;
    runner.write("checkout/Dockerfile", include_str!("../../../examples/ci/Dockerfile"))?;
    runner
        .run(&format!("SKEIN_CLI_URL=file://$PWD/cli RUNNER_TEMP=/tmp GITHUB_PATH=path; {install}"))
        .await?;
    let job = |token: &str, stack: &str, step: &str| {
        let files = if stack == "shop" { "compose.yaml" } else { "compose.yaml:compose.review.yaml" };
        format!(
            "export PATH=$(cat path):$PATH HOME=$(mktemp -d) CI=true {variables} SKEIN_TOKEN={token} COMPOSE_PROJECT_NAME={stack}
            export COMPOSE_FILE={files}; cp -r checkout ~; cd ~/checkout; {step}"
        )
    };
    let get = |stack: &str, path: &str| format!("curl -si -H 'Host: {stack}.example.com' 10.0.0.1/{path}");

    runner.run(&job(production, "shop", deploy)).await?;
    server.run("skein exec shop_web -- sh -c 'echo photo >/site/uploads/one'").await?;
    runner.run("sed -i s/Hello/Changed/ checkout/Dockerfile").await?;
    runner.run(&job(review, "review-12", deploy)).await?;
    shows(runner, &get("review-12", ""), "Changed").await?;
    fails(runner, &job(review, "shop", deploy), "review").await?;
    shows(runner, &get("shop", ""), "Hello").await?;

    runner.run(&job(review, "review-12", remove)).await?;
    let left = server.run("skein service ls; docker ps -a").await?;
    ensure!(left.contains("shop_web") && !left.contains("review-12"), "{left}");
    let volumes = server.run("docker volume ls; skein volume ls -o wide").await?;
    println!("{volumes}");
    ensure!(volumes.contains("shop_uploads") && !volumes.contains("review-12_uploads"), "{volumes}");
    runner.run(&job(production, "shop", deploy)).await?;
    shows(runner, &get("shop", ""), "Changed").await?;
    shows(runner, &get("shop", "uploads/one"), "photo").await?;
    machines.passed();
    Ok(())
}

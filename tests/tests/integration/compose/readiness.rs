//! Tests which commands return at readiness, and which wait for the monitoring of a rollout.

use std::time::Duration;

use anyhow::{Result, ensure};

use super::Shop;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_wait_outlasts_the_default_monitoring() -> Result<()> {
    let shop = Shop::up("web: { image: 'a:1' }").await?;
    shop.write("web: { image: 'a:2' }")?;
    for (line, last) in [("up -d", true), ("restart", true), ("up --wait", false)] {
        let progress = String::from_utf8(shop.output(&format!("compose {line}")).await?.stderr)?;
        let is_monitored = progress.trim_end().ends_with("1/1 ready (monitored for failures)");
        ensure!(is_monitored == last && !progress.contains("error"), "{line}: {progress}");
        ensure!(line != "restart" || !progress.contains("rollout"), "{progress}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_crash_at_startup_fails_the_command() -> Result<()> {
    let shop = Shop::up("web: { image: 'a:1' }, db: { image: 'a:1' }").await?;
    let engine = shop.cluster.engine("n1")?;
    engine.set_faults(|faults| faults.exit_after = Some((Duration::from_millis(200), 7)));
    shop.fails("compose restart db", "exit code 7").await?;
    shop.write("web: { image: 'a:2' }, db: { image: 'a:1' }")?;
    shop.fails("compose up -d web", "exit code 7").await?;
    shop.write("new: { image: 'a:1', restart: 'no' }")?;
    shop.fails("compose up -d new", "exit code 7").await
}

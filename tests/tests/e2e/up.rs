//! `skein up` and `skein down`: a cluster of one machine with one command.

use std::{path::Path, process::Command};

use anyhow::{Result, ensure};
use skein_tests::{docker::Docker, ports::Port, process};

/// Runs `skein` with a home of its own, and returns what it says.
fn skein(home: &Path, arguments: &[&str]) -> Result<String> {
    let ended = Command::new(process::binary("skein")?)
        .args(arguments)
        .env_clear()
        .env("HOME", home)
        .env("PATH", std::env::var_os("PATH").unwrap_or_default())
        .output()?;
    let said =
        format!("{}{}", String::from_utf8_lossy(&ended.stdout), String::from_utf8_lossy(&ended.stderr));
    ensure!(ended.status.success(), "skein {arguments:?}: {said}");
    Ok(said)
}

/// Ends the processes also when the test fails.
struct Down<'a>(&'a Path);

impl Drop for Down<'_> {
    fn drop(&mut self) {
        let _may_be_down_already = skein(self.0, &["down"]);
    }
}

#[tokio::test]
async fn one_command_starts_a_secured_cluster_and_another_one_stops_it() -> Result<()> {
    let docker = Docker::connect().await?;
    let home = tempfile::tempdir()?;
    let (port, _of_masters) = Port::pair()?;
    let _down = Down(home.path());
    let number = port.number().to_string();
    for _ in 0..2 {
        // The second time everything runs already.
        let said = skein(home.path(), &["up", "--port", &number])?;
        ensure!(said.contains(&format!("127.0.0.1:{number}")), "{said}");
    }
    let status: serde_json::Value =
        serde_json::from_str(&skein(home.path(), &["cluster", "status", "-o", "json"])?)?;
    let cluster = status["clusterId"].as_str().unwrap_or_default();
    let _cleanup = docker.cleanup(cluster);
    let nodes = skein(home.path(), &["node", "ls"])?;
    ensure!(nodes.contains("ready"), "{nodes}");
    ensure!(skein(home.path(), &["cluster", "secure"])?.contains("only encrypted"), "it is secured");
    ensure!(skein(home.path(), &["down"])?.contains("stopped"), "both processes ran");
    ensure!(
        skein(home.path(), &["down"])?.contains("nothing started by skein up is running"),
        "both processes have ended"
    );
    Ok(())
}

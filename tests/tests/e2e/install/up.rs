//! `skein up` and `skein down`: a cluster of one machine with one command.

use anyhow::{Result, ensure};
use skein_tests::machines::MachineSet;

pub async fn up_starts_a_secured_cluster_and_down_stops_it() -> Result<()> {
    let machine = MachineSet::new()?.add("laptop", 1).await?;
    let skein = async |arguments: &str| machine.run(&format!("skein {arguments} 2>&1")).await;
    for _ in 0..2 {
        // The second time, everything is already running.
        let output = skein("up --port 7090").await?;
        ensure!(output.contains("127.0.0.1:7090"), "{output}");
    }
    let nodes = skein("node ls").await?;
    ensure!(nodes.contains("ready"), "{nodes}");
    ensure!(skein("cluster secure").await?.contains("only encrypted"), "it is not secured");
    ensure!(skein("down").await?.contains("stopped"), "the processes were not running");
    ensure!(
        skein("down").await?.contains("nothing started by skein up is running"),
        "the processes are still running"
    );
    Ok(())
}

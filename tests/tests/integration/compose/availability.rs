//! Tests of what `up` and `explain availability` say about the loss of a node.

use std::{fs, time::Duration};

use anyhow::Result;
use serde_json::Value;
use skein_tests::{cluster::InProcessCluster, ports::ReservedPort};

use super::Shop;

const SERVICES: &str = "
volumes: { rows: {}, uploads: {} }
services:
  db: { image: 'a:1', volumes: ['rows:/rows'], deploy: { placement: { constraints: [node.hostname == n1] } } }
  proxy: { image: 'a:1', depends_on: [db], deploy: { placement: { constraints: [node.hostname == n2] } } }
  web:
    image: a:1
    depends_on: [proxy]
    volumes: ['uploads:/uploads']
    deploy: { replicas: 2, placement: { constraints: [node.hostname == n2] } }
";

/// Returns the cluster and the notes of the first `up`.
async fn deploy(first_line: &str) -> Result<(Shop, String)> {
    let shop = Shop { cluster: InProcessCluster::start(1, 2).await?, directory: tempfile::tempdir()? };
    fs::write(shop.directory.path().join("compose.yaml"), format!("name: shop\n{first_line}{SERVICES}"))?;
    let output = shop.output("compose up -d").await?;
    assert!(output.status.success(), "{output:?}");
    Ok((shop, String::from_utf8(output.stderr)?))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_highly_available_project_is_told_what_each_loss_would_do() -> Result<()> {
    let (shop, notes) = deploy("x-skein: { availability: high }").await?;
    for line in [
        "if n1 is lost: shop_db waits for it; shop_proxy, shop_web lack a dependency; data without a backup is lost\n",
        "all 2 replicas of shop_web run on n2, because they share /uploads\n",
        "skein explain availability shop\n",
    ] {
        assert!(notes.contains(line), "{line}{notes}");
    }
    let report = shop.succeeds("explain availability shop").await?;
    for text in ["2 of 2 replicas keep running, but it depends on shop_db", "remedy: secure the cluster"] {
        assert!(report.contains(text), "{text}\n{report}");
    }
    let one: Value =
        serde_json::from_str(&shop.succeeds("explain availability shop --node n2 -o json").await?)?;
    assert_eq!(one["nodes"].as_array().map(Vec::len), Some(1), "{one}");
    assert_eq!(one["nodes"][0]["services"][0]["outcome"], "SERVICE_OUTCOME_KEEPS_SERVING", "{one}");
    assert_eq!(one["nodes"][0]["data"][0]["source"], "shop_uploads", "{one}");
    assert!(!report.contains("two replicas"), "a service without a port may be a scheduler\n{report}");
    shop.fails("explain availability shpo", "shpo").await?;
    shop.fails("explain availability shop --node n9", "n9").await?;
    shop.cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_the_first_up_of_another_project_mentions_the_key() -> Result<()> {
    let (shop, notes) = deploy("").await?;
    assert!(notes.contains("availability: high") && !notes.contains("is lost:"), "{notes}");
    assert!(notes.contains("all 2 replicas of shop_web run on n2"), "{notes}");
    let again = String::from_utf8(shop.output("compose up -d").await?.stderr)?;
    assert!(!again.contains("availability: high"), "{again}");
    shop.cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_server_that_a_release_interrupts_is_told_the_line_to_add() -> Result<()> {
    let (shop, port) = (Shop::up("db: { image: 'a:1' }").await?, ReservedPort::reserve()?.keep());
    let up = async |top: &str, web: &str| {
        let web = format!("web: {{ ports: ['{port}:80'], {web} }}");
        let file = format!("{top}\nvolumes: {{ uploads: {{}}, db: {{}} }}\nservices: {{ {web} }}");
        fs::write(shop.directory.path().join("compose.yaml"), file)?;
        anyhow::Ok(String::from_utf8(shop.output("compose up -d").await?.stderr)?)
    };
    let (high, uploads) = ("x-skein: { availability: high }", "volumes: ['db:/db', 'uploads:/uploads']");
    assert!(!up("", "image: 'a:1'").await?.contains("a release stops"));
    shop.cluster.engine("n1")?.set_faults(|faults| faults.exit_after = Some((Duration::from_millis(100), 3)));
    let notes = up("", "image: 'a:2'").await?;
    assert!(notes.contains("add x-skein: { availability: high } at the top level"), "{notes}");
    assert!(notes.contains("next: skein compose -p shop rollback"), "{notes}");

    shop.cluster.engine("n1")?.set_faults(|faults| faults.exit_after = None);
    let notes = up(high, &format!("image: 'a:1', {uploads}")).await?;
    assert!(
        notes.contains("no database in /db or /uploads") && notes.contains("order: start-first"),
        "{notes}"
    );
    assert_eq!(notes.matches("a release stops").count(), 1, "{notes}");
    assert!(notes.find("a release stops") < notes.find("is lost"), "it precedes the wait: {notes}");
    let chosen = format!("image: 'a:1', {uploads}, deploy: {{ update_config: {{ order: stop-first }} }}");
    assert!(!up(high, &chosen).await?.contains("a release stops"));
    shop.cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn forecasts_and_drains_ask_the_other_nodes_for_the_image() -> Result<()> {
    let shop = Shop { cluster: InProcessCluster::start(1, 2).await?, directory: tempfile::tempdir()? };
    let file = "name: shop\nservices: { web: { image: 'a:1', pull_policy: never, restart: always } }";
    fs::write(shop.directory.path().join("compose.yaml"), file)?;
    shop.succeeds("node pause n2").await?;
    shop.succeeds("compose up -d").await?;
    shop.succeeds("node activate n2").await?;
    let report = shop.succeeds("explain availability shop --node n1").await?;
    assert!(report.contains("restarts on another node"), "{report}");

    shop.cluster.engine("n2")?.remove_image("a:1");
    let report = shop.succeeds("explain availability shop --node n1").await?;
    assert!(report.contains("no other node can start it"), "{report}");
    shop.fails("node drain n1 --move-data", "n2 lacks the image").await?;
    shop.cluster.stop().await
}

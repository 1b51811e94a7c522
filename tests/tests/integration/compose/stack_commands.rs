//! Tests what `apply`, `plan` and `stack deploy` report about their files.

use std::{fs, io, process::Stdio};

use anyhow::Result;
use skein_tests::process;
use tokio::process::Command;

use super::Shop;

const FILE: &str = "-f compose.yaml --name shop";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_plan_has_formats_for_scripts_and_names_what_it_keeps() -> Result<()> {
    let shop = Shop::up("web: { image: 'a:1' }, old: { image: 'a:1' }").await?;
    shop.write("web: { image: 'a:2' }, db: { image: 'a:1' }")?;
    let names = shop.output(&format!("plan {FILE} -o name")).await?;
    assert_eq!(String::from_utf8(names.stdout)?, "shop_web\nshop_db\n");
    assert!(String::from_utf8(names.stderr)?.contains("(use --prune to remove them): shop_old\n"));
    let json: serde_json::Value =
        serde_json::from_slice(&shop.output(&format!("plan {FILE} -o json")).await?.stdout)?;
    assert_eq!(json[0]["changes"][0]["field"], "container.image");
    assert_eq!(json[1]["action"], "create");
    assert_eq!(json[1]["instances"][0]["toNodeName"], "n1");
    assert!(json[1]["planEtag"].as_str().is_some_and(|etag| !etag.is_empty()));
    shop.cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_errors_and_warnings_of_the_masters_have_positions() -> Result<()> {
    let shop = Shop::up("db: { image: 'a:1' }").await?;
    shop.write("web: { image: 'a:1', configs: [lost] }")?;
    fs::write(shop.directory.path().join("more.yaml"), "configs: { lost: { external: true } }")?;
    for (command, code) in [("plan", 2), ("apply", 64)] {
        let output = shop.output(&format!("{command} {FILE} -f more.yaml")).await?;
        let errors = String::from_utf8(output.stderr)?;
        assert!(errors.contains("compose.yaml:1:44: services.web.configs[0]: "), "{errors}");
        assert_eq!(output.status.code(), Some(code));
    }
    shop.write("web: { image: 'a:1', deploy: { placement: { constraints: [node.hostname == x] } } }")?;
    for line in [format!("plan {FILE}"), format!("apply {FILE} --detach")] {
        let errors = String::from_utf8(shop.output(&line).await?.stderr)?;
        assert!(errors.contains("warning: services.web.deploy.placement.constraints"), "{line}: {errors}");
    }
    shop.cluster.client.service("shop_web").await?;
    shop.cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_swarm_stack_reports_variables_from_dotenv_and_keeps_its_last_restart() -> Result<()> {
    let shop = Shop::up("db: { image: 'a:1' }").await?;
    fs::write(shop.directory.path().join(".env"), "TAG=2\nUNUSED=1\n")?;
    shop.write("web: { image: 'a:$TAG' }")?;
    let notes = String::from_utf8(shop.output("stack deploy -c compose.yaml --detach blog").await?.stderr)?;
    assert!(
        notes.starts_with("using TAG from ") && notes.contains("docker stack deploy does not read"),
        "{notes}"
    );
    shop.succeeds("service restart blog_web --detach").await?;
    shop.succeeds("plan -f compose.yaml --name blog").await?;
    assert_eq!(shop.succeeds("apply -f compose.yaml --name blog --detach").await?, "blog_web unchanged\n");
    shop.cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deployment_succeeds_although_standard_output_is_closed() -> Result<()> {
    let shop = Shop::up("db: { image: 'a:1' }").await?;
    shop.write("db: { image: 'a:1' }, web: { image: 'a:1' }")?;
    let (reader, writer) = io::pipe()?;
    drop(reader);
    let mut command = Command::new(process::binary("skein")?);
    command.args(["compose", "up", "-d"]).env("SKEIN_MASTERS", shop.cluster.api_address(0));
    command.current_dir(shop.directory.path()).stdin(Stdio::null()).stdout(writer).stderr(Stdio::null());
    assert!(command.status().await?.success());
    shop.cluster.containers_running(2).await?;
    shop.cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_file_in_another_encoding_is_named_with_its_line() -> Result<()> {
    let directory = tempfile::tempdir()?;
    fs::write(directory.path().join("latin.yaml"), b"services:\n  # caf\xe9\n")?;
    let output =
        process::run("skein", &["stack", "config", "-c", "latin.yaml"], &[], directory.path()).await?;
    let errors = String::from_utf8(output.stderr)?;
    assert!(errors.contains("latin.yaml") && errors.contains("line 2 is not UTF-8"), "{errors}");
    Ok(())
}

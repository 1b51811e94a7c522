//! Tests how the real CLI builds images and sends files, with in-memory engines and a script in place of `docker`.

use std::{
    fs,
    os::unix::fs::PermissionsExt as _,
    path::Path,
    time::{Duration, Instant},
};

use anyhow::{Result, ensure};
use skein_tests::{cluster::InProcessCluster, process, wait};

/// The builds of `base` and `other` finish only if they run concurrently, and `web` needs the finished `base`.
const DOCKER: &str = r#"#!/bin/sh
case "$1 $2" in
'build --tag='*)
    name=${2#--tag=}
    echo "step of $name" >&2
    touch "$name.started"
    [ "$name" != web ] || [ -e base.done ] || exit 1
    timeout 10 sh -c 'until [ -e base.started -a -e other.started ]; do sleep 0.1; done' && touch "$name.done" ;;
save*) tar -c manifest.json config layer ;;
esac
"#;

/// Returns the standard error of a `skein compose` that succeeds.
async fn compose(cluster: &InProcessCluster, directory: &Path, line: &str) -> Result<String> {
    let (master, home) = (cluster.api_address(0), directory.to_string_lossy());
    let path = format!("{home}:/usr/bin:/bin");
    let environment = [("SKEIN_MASTERS", master.as_str()), ("PATH", &path), ("XDG_CACHE_HOME", &home)];
    let words = Vec::from_iter(["compose", "-p", "shop"].into_iter().chain(line.split(' ')));
    let output = process::run("skein", &words, &environment, directory).await?;
    let errors = String::from_utf8(output.stderr)?;
    ensure!(output.status.success(), "{line}: {errors}");
    Ok(errors)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn independent_images_are_built_concurrently() -> Result<()> {
    let (cluster, directory) = (InProcessCluster::start(1, 2).await?, tempfile::tempdir()?);
    let services = [("base", "scratch"), ("other", "busybox"), ("web", "base")].map(|(name, from)| {
        format!("{name}: {{ image: {name}, build: {{ dockerfile_inline: FROM {from} }} }}")
    });
    for (name, content) in [
        ("compose.yaml", format!("services: {{ {} }}", services.join(", "))),
        ("docker", DOCKER.to_owned()),
        ("manifest.json", r#"[{"Config": "config", "Layers": ["layer"]}]"#.to_owned()),
        ("config", r#"{"os": "linux", "architecture": "amd64"}"#.to_owned()),
        ("layer", "layer".repeat(2 << 20)),
    ] {
        fs::write(directory.path().join(name), content)?;
    }
    fs::set_permissions(directory.path().join("docker"), fs::Permissions::from_mode(0o755))?;
    let output = compose(&cluster, directory.path(), "build").await?;
    ensure!(output.contains("\nother | step of other\n"), "{output}");
    let outcomes =
        ["10M; sent 10M that the cluster lacked; any node", "10M; already in the cluster; any node"];
    ensure!(outcomes.map(|text| output.matches(text).count()) == [1, 2], "{output}");
    cluster.stop().await
}

/// Has one old image under every name, and cannot build.
const DOCKER_WITH_IMAGE: &str = r#"#!/bin/sh
case "$1" in
image) echo '[{"Id": "sha256:1", "Created": "2001-01-01T00:00:00Z"}]' ;;
save) tar -c manifest.json config ;;
*) exit 1 ;;
esac
"#;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_local_image_is_not_built_again_and_does_not_replace_a_later_push() -> Result<()> {
    let (cluster, directory) = (InProcessCluster::start(1, 1).await?, tempfile::tempdir()?);
    let write = |name: &str, content: &str| fs::write(directory.path().join(name), content);
    write("docker", DOCKER_WITH_IMAGE)?;
    fs::set_permissions(directory.path().join("docker"), fs::Permissions::from_mode(0o755))?;
    write("manifest.json", r#"[{"Config": "config", "Layers": []}]"#)?;
    for (author, build, expected) in
        [("ann", "build: .", "using the local app:1"), ("bob", "", "not sending the local app:1")]
    {
        write("config", &format!(r#"{{"os": "linux", "architecture": "amd64", "author": "{author}"}}"#))?;
        write("compose.yaml", &format!("services: {{ web: {{ image: 'app:1', {build} }} }}"))?;
        let output = compose(&cluster, directory.path(), "create").await?;
        ensure!(output.contains(expected), "{output}");
    }
    // Only the stack's history refers to the image now.
    write("compose.yaml", "services: { other: { image: 'b:1', pull_policy: never } }")?;
    compose(&cluster, directory.path(), "create --remove-orphans").await?;
    let master = cluster.api_address(0);
    let removal =
        process::run("skein", &["image", "rm", "app:1"], &[("SKEIN_MASTERS", &master)], directory.path())
            .await?;
    ensure!(String::from_utf8(removal.stderr)?.contains("can roll back to"));
    cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cached_files_are_sent_to_a_cluster_that_lacks_them() -> Result<()> {
    let (directory, created) = (tempfile::tempdir()?, Instant::now());
    let (directory, file) = (directory.path(), directory.path().join("large"));
    fs::write(&file, vec![b'a'; 2 << 20])?;
    fs::write(
        directory.join("compose.yaml"),
        "services: { web: { image: 'a:1', volumes: ['./large:/a:ro'] } }",
    )?;
    let cluster = InProcessCluster::start(1, 1).await?;
    wait::until("the file is old enough to be cached", Duration::from_secs(10), async || {
        wait::expect(created.elapsed() > Duration::from_secs(4), String::new)
    })
    .await?;
    compose(&cluster, directory, "--dry-run create").await?;
    ensure!(fs::read_dir(directory.join("skein/files"))?.count() == 1);
    for (content, expected) in
        [(None, "2M; sent 2"), (None, "2M; already in the cluster"), (Some(b'b'), "2M; sent 2")]
    {
        content.map_or(Ok(()), |byte| fs::write(&file, vec![byte; 2 << 20]))?;
        let output = compose(&cluster, directory, "create").await?;
        ensure!(output.contains(expected), "{output}");
    }
    cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copy_of_written_data_must_be_confirmed_once() -> Result<()> {
    let (cluster, directory) = (InProcessCluster::start(1, 1).await?, tempfile::tempdir()?);
    let directory = directory.path();
    fs::create_dir_all(directory.join("data/media"))?;
    fs::write(
        directory.join("compose.yaml"),
        "services: { app: { image: 'a:1', volumes: ['./data:/data'] }, \
         proxy: { image: 'a:1', volumes: ['./data/media:/media:ro'] } }",
    )?;
    let rejection = compose(&cluster, directory, "create").await.unwrap_err().to_string();
    ensure!(rejection.contains("./data/media is a separate copy"), "{rejection}");
    for line in ["create --accept-storage-change", "create"] {
        let output = compose(&cluster, directory, line).await?;
        ensure!(output.contains("warning: the mount of ./data/media"), "{output}");
    }
    cluster.stop().await
}

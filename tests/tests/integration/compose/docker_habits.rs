//! Tests commands that guides for Docker Compose rely on.

use std::{fs, os::unix::fs::PermissionsExt as _};

use anyhow::Result;
use serde_json::json;
use skein_tests::ports::ReservedPort;

use super::Shop;

impl Shop {
    /// Installs a `docker` that records builds and pushes in the file `calls`, and fails for names with `broken`.
    fn record_docker(&self) -> Result<()> {
        let docker = self.directory.path().join("docker");
        fs::write(
            &docker,
            "#!/bin/sh\ncase $* in *--help) ;; buildx*) echo Driver: remote;; build*|push*) echo $* >>calls;; esac\ncase $* in *broken*) exit 1;; esac",
        )?;
        Ok(fs::set_permissions(docker, fs::Permissions::from_mode(0o755))?)
    }

    fn read(&self, file: &str) -> Result<String> {
        Ok(fs::read_to_string(self.directory.path().join(file))?)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ps_shows_container_names_that_other_commands_accept() -> Result<()> {
    let shop = Shop::up("db: { image: 'a:1', container_name: main }, web: { image: 'a:1' }").await?;
    assert_eq!(shop.succeeds("compose ps --format {{.Name}}").await?, "main\nshop-web-1\n");
    assert!(shop.succeeds("explain instance main").await?.contains("shop_db.1"));
    shop.succeeds("logs shop-web-1").await?;
    shop.succeeds("compose -p other up -d").await?;
    shop.fails("instance restart main", "main").await?;
    shop.cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dependent_restarts_with_its_dependency_if_it_asks_for_that() -> Result<()> {
    let others = "web: { image: 'a:1', depends_on: { db: { restart: true } } }, worker: { image: 'a:1', depends_on: [db] }";
    let shop = Shop::up(&format!("db: {{ image: 'a:1' }}, {others}")).await?;
    assert_eq!(shop.succeeds("compose restart db").await?, "shop_db restarting\nshop_web restarting\n");
    assert_eq!(shop.succeeds("compose restart --no-deps db").await?, "shop_db restarting\n");
    assert!(!shop.succeeds("compose up -d").await?.contains("updated"));
    shop.write(&format!("db: {{ image: 'a:2' }}, {others}"))?;
    assert_eq!(
        shop.succeeds("compose up -d").await?,
        "shop_db updated\nshop_web updated\nshop_worker unchanged\n"
    );
    shop.cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_project_is_managed_by_its_name_alone() -> Result<()> {
    let shop = Shop::up("db: { image: 'a:1' }").await?;
    fs::remove_file(shop.directory.path().join("compose.yaml"))?;
    for (command, running) in [("stop", ""), ("start", "shop-db-1\n"), ("restart db", "shop-db-1\n")] {
        shop.succeeds(&format!("compose {command}")).await?;
        assert_eq!(shop.succeeds("compose stats --no-stream --format {{.Name}}").await?, running);
    }
    shop.cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn down_of_one_service_deletes_only_the_volumes_that_no_other_uses() -> Result<()> {
    let shop = Shop::up("web: { image: 'a:1' }").await?;
    fs::write(shop.directory.path().join("compose.override.yaml"), "volumes: { rows: {}, media: {} }")?;
    shop.write("db: { image: 'a:1', volumes: ['rows:/r', 'media:/m'] }, web: { image: 'a:1', volumes: ['media:/m'] }")?;
    let engine = shop.cluster.engine("n1")?;
    engine.keep_volumes_in(shop.directory.path());
    let directories = [engine.foreign_volume("shop_rows")?, engine.foreign_volume("shop_media")?];
    shop.succeeds("compose up -d").await?;
    assert_eq!(shop.succeeds("compose volumes -q").await?, "shop_media\nshop_rows\n");
    assert_eq!(shop.succeeds("compose volumes -q web").await?, "shop_media\n");
    shop.succeeds("compose stop web").await?;
    shop.succeeds("compose down -v db").await?;
    assert_eq!(directories.map(|one| one.exists()), [false, true]);
    shop.cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_external_network_is_taken_from_docker_unless_it_has_containers() -> Result<()> {
    let shop = Shop::up("web: { image: 'a:1' }").await?;
    fs::write(
        shop.directory.path().join("compose.override.yaml"),
        "networks: { proxy: { external: true } }",
    )?;
    shop.write("web: { image: 'a:1', networks: [proxy] }")?;
    let docker = shop.directory.path().join("docker");
    for (members, is_created) in [(json!({ "other": {} }), false), (json!({}), true)] {
        let found = json!([{ "Name": "proxy", "Driver": "bridge", "Containers": members }]);
        fs::write(&docker, format!("#!/bin/sh\n[ $1 = network ] && echo '{found}'"))?;
        fs::set_permissions(&docker, fs::Permissions::from_mode(0o755))?;
        let errors = String::from_utf8(shop.output("compose up -d").await?.stderr)?;
        assert_eq!(errors.contains("network proxy created"), is_created, "{errors}");
        shop.succeeds("compose down").await?;
    }
    shop.cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn push_sends_only_named_builds_to_their_registries() -> Result<()> {
    let shop = Shop::up("db: { image: 'a:1' }").await?;
    shop.record_docker()?;
    shop.write("db: { image: 'a:1' }, own: { build: . }, web: { image: web, build: { tags: [broken] } }")?;
    shop.succeeds("compose --dry-run push").await?;
    shop.succeeds("compose push --ignore-push-failures").await?;
    assert_eq!(shop.read("calls")?, "push -- broken\npush -- web\n");
    shop.fails("compose push", "cannot push broken").await?;
    shop.write("web: { image: web, build: { platforms: [linux/amd64, linux/arm64] } }")?;
    shop.fails("compose build --push", "several platforms").await?;
    shop.cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_service_that_is_a_build_context_is_built_first() -> Result<()> {
    let shop = Shop::up("db: { image: 'a:1' }").await?;
    shop.record_docker()?;
    let web = "web: { image: broken, build: { additional_contexts: { from: 'service:base' } } }";
    shop.write(&format!("{web}, base: {{ build: ., profiles: [tools] }}"))?;
    shop.fails("compose build --pull web", "cannot build broken").await?;
    shop.fails("compose build --builder far web", "cannot read local images").await?;
    let calls = shop.read("calls")?;
    let (first, second) = calls.split_once('\n').unwrap_or_default();
    assert!(first.contains("--tag=shop-base") && first.contains("--pull"), "{calls}");
    assert!(second.contains("=from=docker-image://shop-base") && !second.contains("--pull"), "{calls}");
    shop.write(&format!("{web}, base: {{ build: {{ additional_contexts: ['a=service:web'] }} }}"))?;
    shop.fails("compose build web", "cycle: base -> web -> base").await?;
    shop.write(web)?;
    shop.fails("compose build", "base is not a service with a build section").await?;
    shop.cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn run_reads_variables_from_a_file_and_removes_only_orphans() -> Result<()> {
    let shop = Shop::up(
        "db: { image: 'a:1' }, old: { image: 'a:1' }, tool: { image: 'a:1' }, web: { image: 'a:1' }",
    )
    .await?;
    shop.write("db: { image: 'a:1' }, tool: { image: 'a:1', profiles: [a] }, web: { image: 'a:1' }")?;
    let line = "compose run -d --remove-orphans --env-from-file run.env -e A=flag web";
    shop.fails(line, "cannot read run.env").await?;
    fs::write(shop.directory.path().join("run.env"), "A=overridden\nB=\"$A and file\"")?;
    let run = shop.succeeds(line).await?;
    let spec = shop.succeeds(&format!("service inspect {} -o json", run.trim())).await?;
    assert!(spec.contains("flag and file") && !spec.contains("overridden"), "{spec}");
    assert_eq!(shop.succeeds("compose ps --services").await?, "db\ntool\nweb\n");
    // A renamed dependency takes the place of the orphan in one deployment.
    let port = ReservedPort::reserve()?.keep();
    for key in ["db", "postgres"] {
        shop.write(&format!(
            "{key}: {{ image: 'a:1', ports: ['{port}:5432'] }}, web: {{ image: 'a:1', depends_on: [{key}] }}"
        ))?;
        shop.succeeds(if key == "db" { "compose up -d" } else { line }).await?;
    }
    shop.cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_output_of_config_is_a_file_unless_it_is_a_format() -> Result<()> {
    let shop = Shop::up("db: { image: 'a:1' }").await?;
    for (flag, file) in [("-o ", "a.yaml"), ("--output=", "b.yaml")] {
        assert_eq!(shop.succeeds(&format!("compose config {flag}{file}")).await?, "");
        assert_eq!(shop.read(file)?, shop.succeeds("compose config").await?);
    }
    assert!(shop.succeeds("compose config -o json").await?.starts_with('{'));
    shop.fails("compose ps -o a.yaml", "invalid value").await?;
    shop.cluster.stop().await
}

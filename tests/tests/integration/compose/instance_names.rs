//! Tests that commands and rpcs accept every kind of reference to an instance.

use anyhow::Result;
use serde_json::json;
use skein_tests::client::reflection::ReflectionClient;

use super::Shop;

const DB: &str = "db: { image: 'a:1', container_name: store.main }";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_instance_is_found_by_its_own_and_its_containers_names_and_ids() -> Result<()> {
    let shop = Shop::up(DB).await?;
    let api = ReflectionClient::connect(&shop.cluster.api_address(0)).await?;
    let id = shop.cluster.ready("shop_db", 1).await?.remove(0).id;
    assert!(shop.cluster.engine("n1")?.write_log_line(id.parse()?, "hello"));
    let container = shop.succeeds("compose ps -q db").await?;
    for name in [id.as_str(), "shop_db.1", "store.main", container.trim(), &container[..12]] {
        for (method, request, expected) in [
            ("InstanceService/GetInstance", json!({ "instance": name }), id.as_str()),
            ("InstanceService/Explain", json!({ "instance": name }), &id),
            ("InstanceService/ListInstanceEvents", json!({ "instance": name }), "PHASE_READY"),
            ("InstanceService/StreamLogs", json!({ "instance": name }), &id),
            ("InstanceService/StreamLogs", json!({ "instance": name, "all": true }), &id),
            (
                "NetworkService/ExplainConnection",
                json!({ "source": name, "target": name, "port": 80 }),
                r#""check":"network""#,
            ),
            (
                "ServiceService/RestartInstance",
                json!({ "service": "shop_db", "instance": name, "validateOnly": true }),
                "shop_db",
            ),
        ] {
            let response = api.call(method, request).await.map(|value| value.to_string());
            assert!(
                response.as_ref().is_ok_and(|text| text.contains(expected)),
                "{method} {name}: {response:?}"
            );
        }
        for line in ["logs NAME", "logs --all NAME", "exec NAME echo hello"] {
            assert!(shop.succeeds(&line.replace("NAME", name)).await?.contains("hello"), "{line}: {name}");
        }
    }
    shop.fails(&format!("instance inspect {}", &container[..11]), "does not exist").await?;
    shop.cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_containers_name_covers_the_logs_of_earlier_instances() -> Result<()> {
    let shop = Shop::up(DB).await?;
    let id = shop.cluster.ready("shop_db", 1).await?.remove(0).id;
    assert!(shop.cluster.engine("n1")?.write_log_line(id.parse()?, "earlier"));
    shop.succeeds("compose up -d --force-recreate").await?;
    for line in ["logs --all store.main", "logs --previous store.main"] {
        assert!(shop.succeeds(line).await?.contains("earlier"), "{line}");
    }
    shop.cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_short_name_is_not_taken_for_the_container_id_that_starts_with_it() -> Result<()> {
    let shop = Shop::up(DB).await?;
    let container = shop.succeeds("compose ps -q db").await?;
    let name = &container[..3];
    shop.write(&DB.replace("store.main", &format!("'{name}'")))?;
    shop.succeeds("compose up -d").await?;
    let id = shop.cluster.ready("shop_db", 1).await?.remove(0).id;
    assert!(shop.cluster.engine("n1")?.write_log_line(id.parse()?, "earlier"));
    shop.succeeds("compose up -d --force-recreate").await?;
    assert!(shop.succeeds("compose ps -q db").await?.starts_with(name));

    assert!(shop.succeeds(&format!("logs --all {name}")).await?.contains("earlier"));
    let api = ReflectionClient::connect(&shop.cluster.api_address(0)).await?;
    let response = api.call("InstanceService/StreamLogs", json!({ "instance": name, "all": true })).await;
    let response = response.map(|value| value.to_string());
    assert!(response.as_ref().is_ok_and(|text| text.contains(&id)), "{response:?}");
    shop.cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_retried_restart_by_name_spares_the_successor() -> Result<()> {
    let shop = Shop::up(DB).await?;
    let api = ReflectionClient::connect(&shop.cluster.api_address(0)).await?;
    let mut ids = vec![shop.cluster.ready("shop_db", 1).await?.remove(0).id];
    for _ in 0..2 {
        let request = json!({ "service": "shop_db", "instance": "shop_db.1", "requestId": "once" });
        api.call("ServiceService/RestartInstance", request).await?;
        ids.push(shop.cluster.ready("shop_db", 1).await?.remove(0).id);
    }
    assert!(ids[0] != ids[1] && ids[1] == ids[2], "{ids:?}");
    shop.cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn events_are_found_by_container_and_outlive_their_subject() -> Result<()> {
    let shop =
        Shop::up("db: { image: 'a:1', restart: 'no' }, web: { image: 'a:1', container_name: n1 }").await?;
    let container = shop.succeeds("compose ps -q db").await?;
    shop.cluster.end_container(&shop.cluster.ready("shop_db", 1).await?[0], 1).await?;
    let events = async |subject: &str| shop.succeeds(&format!("events -o json --subject {subject}")).await;
    shop.output("compose wait db").await?;
    for subject in ["shop_db.1", "shop-db-1", container.trim()] {
        let listed = events(subject).await?;
        assert!(listed.contains("shop_db.1") && !listed.contains("shop_web"), "{subject}: {listed}");
    }
    assert!(events("n1").await?.contains("\"node\""));

    let mistyped = shop.output("events --subject shop_wbe").await?;
    assert!(
        mistyped.status.success() && String::from_utf8(mistyped.stderr)?.contains("did you mean shop_web?")
    );
    for impossible in ["shop/db", "...", &"0a".repeat(32)] {
        for command in ["events --subject", "events --watch --subject", "volume backups"] {
            shop.fails(&format!("{command} {impossible}"), "does not exist").await?;
        }
    }
    shop.succeeds("compose down").await?;
    assert!(events("shop_db.1").await?.contains("shop_db.1"));
    shop.cluster.stop().await
}

//! Tests which restarts keep a project's containers, and which overlap them with new ones.

use anyhow::Result;
use skein_common::service::ServiceSpec;
use skein_tests::wait;

use super::{Duration, Shop};

const START_FIRST: &str = "image: 'a:1', deploy: { update_config: { order: start-first, monitor: 10ms } }";

impl Shop {
    /// Compares the specs, because the in-memory engine reuses no container.
    async fn keeps_container(&self, key: &str, command: &str) -> Result<bool> {
        let spec = async || -> Result<ServiceSpec> {
            let service = self.cluster.client.service(&format!("shop_{key}")).await?;
            Ok(service.spec.unwrap().try_into().unwrap())
        };
        let before = spec().await?;
        self.succeeds(command).await?;
        let after = spec().await?;
        assert_ne!(after, before);
        Ok(after.keeps_containers_of(&before))
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn service_restart_honors_start_first() -> Result<()> {
    let shop = Shop::up(&format!("web: {{ {START_FIRST} }}")).await?;
    let watcher = shop.cluster.watch("shop_web");
    let sees_current_instance = async || {
        let current = shop.cluster.ready("shop_web", 1).await?.remove(0);
        wait::until("the watch has caught up", Duration::from_secs(60), async || {
            wait::expect(watcher.revision() >= current.modified_revision, || watcher.revision().to_string())
        })
        .await
    };
    sees_current_instance().await?;
    assert!(!shop.keeps_container("web", "service restart shop_web").await?);
    sees_current_instance().await?;
    assert_eq!(watcher.fewest_ready(1), 1);
    shop.cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn other_restarts_keep_their_containers() -> Result<()> {
    let shop = Shop::up(&format!(
        "plain: {{ image: 'a:1', deploy: {{ update_config: {{ monitor: 10ms }} }} }}, web: {{ {START_FIRST} }}, \
         db: {{ {START_FIRST}, volumes: ['/srv/db:/data'] }}, \
         proxy: {{ {START_FIRST}, ports: [{{ target: 80, published: 18080, mode: host }}] }}"
    ))
    .await?;
    assert!(shop.keeps_container("web", "compose restart web").await?);
    for key in ["plain", "db", "proxy"] {
        assert!(shop.keeps_container(key, &format!("service restart shop_{key}")).await?, "{key}");
    }
    shop.cluster.stop().await
}

//! Tests commands that guides for Docker Compose rely on.

use anyhow::Result;

use super::Shop;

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

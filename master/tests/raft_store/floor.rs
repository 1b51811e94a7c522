//! Clusters of releases before 0.7: their masters are refused, and their data is migrated.

use skein_master_consensus::store::{MasterVersion, ProposeError, ReadError, Store, StoreOptions};
use skein_master_state::FeatureLevel;

use super::harness::{StoreTestCluster, register, retry_until_some};

const REFUSAL: &str =
    "m3 runs 0.6.0: upgrade all masters to 0.7 first, or stop them all and upgrade them together";

fn with_old_third_master(options: &mut StoreOptions) {
    if options.me.name == "m3" {
        options.version = MasterVersion { version: "0.6.0".to_owned(), level: FeatureLevel::SIXTH };
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn old_data_is_migrated_only_after_the_old_master_has_stopped() {
    let mut cluster = StoreTestCluster::start_unformed(3, with_old_third_master).await;
    // The harness ignores the exit, so these stores continue like masters that do not migrate.
    for node in 0..3 {
        assert_eq!(cluster.fatal(node).await, REFUSAL);
    }
    cluster.form(FeatureLevel::SIXTH).await;
    let store = cluster.store(0);
    let is_refused = async || (store.linearize().await == Err(ReadError::Migrating)).then_some(());
    retry_until_some("the read is refused", is_refused).await;
    let refused = store.propose(register(1)).await.unwrap_err();
    assert!(matches!(refused, ProposeError::NoLeader { .. }), "{refused}");

    cluster.kill(0).await;
    let start = async || match Store::open(cluster.options(0, Vec::new())).await {
        Err(refused) => Some(refused.to_string()),
        // On a busy machine, m3 has not responded in time.
        Ok(store) => {
            store.shutdown().await;
            None
        }
    };
    assert_eq!(retry_until_some("the start is refused", start).await, REFUSAL);

    cluster.kill(2).await;
    cluster.restart(0).await;
    cluster.write(0..1).await;
    for node in [0, 1] {
        let store = cluster.store(node);
        retry_until_some("a snapshot", async || (store.status().snapshot > 0).then_some(())).await;
        assert_eq!(store.snapshot().level(), FeatureLevel::FLOOR);
    }
    cluster.stop().await;
}

//! The version that masters send with each response.

use skein_proto::{VERSION_HEADER, v1};

use super::harness::MasterTestCluster;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn results_and_errors_carry_the_version() {
    let cluster = MasterTestCluster::start(1).await;
    let listed = cluster.services(0).list_services(v1::ListServicesRequest::default()).await.unwrap();
    let missing = cluster.services(0).get_service(v1::GetServiceRequest::default()).await.unwrap_err();
    for metadata in [listed.metadata(), missing.metadata()] {
        assert_eq!(metadata.get(VERSION_HEADER).unwrap(), env!("CARGO_PKG_VERSION"));
    }
    cluster.stop().await;
}

//! Tests that instances on the same node or in the same zone are preferred, with a fallback to the others.

use skein_common::{
    endpoint::EndpointPlace,
    service::{BalancePolicy, LocalityPreference},
};

use super::{TestBalancer, TestEndpoint, http, node};

fn placed(mut endpoint: TestEndpoint, at: u64, zone: &str) -> TestEndpoint {
    endpoint.place = Some(EndpointPlace { node: node(at), zone: zone.to_owned() });
    endpoint
}

/// Returns the instances that answer ten requests.
async fn answers(rig: &TestBalancer) -> String {
    let mut seen = String::new();
    for _ in 0..10 {
        seen += &rig.get("/who").await.1;
    }
    seen
}

#[tokio::test]
async fn local_instance_is_preferred() {
    let mut here = placed(TestEndpoint::start(1).await, 1, "");
    let there = placed(TestEndpoint::start(2).await, 2, "");
    let policy = BalancePolicy { prefer: Some(LocalityPreference::LocalNode), ..http() };
    let mut rig = TestBalancer::start(policy, &[&here, &there]).await;
    assert_eq!(answers(&rig).await, "1111111111");
    here.kill().await;
    assert_eq!(answers(&rig).await, "2222222222", "nobody is lost with it");
    rig.serve(&[&there]).await;
    assert_eq!(answers(&rig).await, "2222222222");
    rig.stop().await;
}

#[tokio::test]
async fn zone_preference_uses_the_node_label_from_the_masters() {
    let one = placed(TestEndpoint::start(1).await, 2, "a");
    let two = placed(TestEndpoint::start(2).await, 3, "b");
    let nowhere = placed(TestEndpoint::start(3).await, 4, "");
    let prefer = Some(LocalityPreference::SameZone { label: "rack".to_owned() });
    let mut rig = TestBalancer::start(BalancePolicy { prefer, ..http() }, &[]).await;
    for (zone, expected) in [("a", "1111111111"), ("b", "2222222222")] {
        let mut update = rig.update(&[&one, &two, &nowhere]);
        update.labels = Some([("rack".to_owned(), zone.to_owned())].into());
        rig.handle.apply_fully(update).await.unwrap();
        assert_eq!(answers(&rig).await, expected);
        // An update without labels leaves them as they are.
        rig.serve(&[&one, &two, &nowhere]).await;
        assert_eq!(answers(&rig).await, expected);
    }
    let mut update = rig.update(&[&one, &two, &nowhere]);
    update.labels = Some(std::collections::BTreeMap::new());
    rig.handle.apply_fully(update).await.unwrap();
    let seen = answers(&rig).await;
    assert!(seen.contains('1') || seen.contains('3'), "without a zone nobody is near: {seen}");
    rig.stop().await;
}

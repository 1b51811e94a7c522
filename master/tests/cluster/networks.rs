//! Routed networks through the API and the agent protocol.

use skein_common::{routed::NetworkView, service::ServiceSpec};
use skein_master_planner::testing::{in_networks, spec, tunnel};
use skein_proto::{
    convert::Hello,
    v1::{
        self, cluster_service_client::ClusterServiceClient, network_service_client::NetworkServiceClient,
        session_response::Message,
    },
};
use tonic::Code;

use super::{
    agent::{ScriptedAgent, hello},
    harness::MasterTestCluster,
    owners::{apply, in_shop, log_in},
    security::SecuredCluster,
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_address_arrives_before_its_assignment_and_only_at_agents_that_support_it() {
    let cluster = MasterTestCluster::start_with(1, |config| config.forms_routed = true).await;
    let leader = cluster.address(cluster.leader().await);
    let (mut old, _) = ScriptedAgent::join(leader, hello(1)).await;
    let mut agent = ScriptedAgent::connect(leader, Hello { network: Some(tunnel(2)), ..hello(2) }).await;
    cluster.apply(0, &spec("web")).await;
    let mut view = NetworkView::default();
    let assignment = loop {
        match agent.next().await.unwrap() {
            Message::Network(update) => _ = view.apply(update.try_into().unwrap()),
            Message::Set(v1::AssignmentSet { assignments: mut all, .. })
            | Message::Delta(v1::AssignmentDelta { upserts: mut all, .. })
                if !all.is_empty() =>
            {
                break all.remove(0);
            }
            _ => {}
        }
    };
    assert!(
        view.admits(assignment.instance_id.parse().unwrap(), assignment.address().parse().unwrap()),
        "{view:?}"
    );
    assert_eq!((view.nodes.len(), view.peers[&agent.hello.node_id].key), (2, tunnel(2).key));
    old.beat().await;
    assert!(matches!(old.next().await.unwrap(), Message::Heartbeat(_)));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn joining_a_foreign_network_needs_permission_once_networks_exist() {
    let cluster = SecuredCluster::start().await;
    let (deployer, operator) =
        (log_in(&cluster, v1::Role::Deployer).await, log_in(&cluster, v1::Role::Operator).await);
    let joining = |name| in_networks(in_shop("shop_web"), &[name]);
    let mut on_host = in_shop("shop_web");
    on_host.networking.host = true;
    assert!(apply(&deployer, joining("public")).await.unwrap().contains("not isolated"));
    assert!(apply(&deployer, on_host.clone()).await.unwrap_err().message().contains("host network"));

    let networking =
        Some(v1::NetworkingConfig { mode: v1::NetworkMode::Prepared.into(), ..Default::default() });
    let config = Some(v1::ClusterConfig { networking, ..Default::default() });
    let update = v1::UpdateClusterConfigRequest { config, ..Default::default() };
    ClusterServiceClient::new(operator.clone()).update_cluster_config(update).await.unwrap();
    apply(&operator, in_networks(spec("vault"), &["shop_taken"])).await.unwrap();
    let denied =
        async |spec: ServiceSpec| apply(&deployer, spec).await.unwrap_err().code() == Code::PermissionDenied;
    for spec in [on_host, joining("public"), joining("bank_default"), joining("shop_taken")] {
        assert!(denied(spec).await);
    }

    let (mut networks, name) = (NetworkServiceClient::new(operator), || "public".to_owned());
    let network = Some(v1::Network { name: name(), stacks: vec!["shop".to_owned()], ..Default::default() });
    networks.create_network(v1::CreateNetworkRequest { network, ..Default::default() }).await.unwrap();
    apply(&deployer, joining("public")).await.unwrap();
    let public = networks.get_network(v1::GetNetworkRequest { name: name() }).await.unwrap().into_inner();
    assert_eq!(public.network.unwrap().services[0].name, "shop_web");
    let (source, target) = ("shop_web".to_owned(), "vault".to_owned());
    let explained =
        networks.explain_connection(v1::ExplainConnectionRequest { source, target, port: 80, protocol: 0 });
    assert!(explained.await.unwrap().into_inner().steps[1].message.contains("none is shared"));

    apply(&deployer, joining("shop_back")).await.unwrap();
    networks.delete_network(v1::DeleteNetworkRequest { name: name(), ..Default::default() }).await.unwrap();
    assert!(denied(joining("public")).await);
    let listed = networks.list_networks(v1::ListNetworksRequest::default()).await.unwrap().into_inner();
    assert_eq!(listed.networks.len(), 2, "{listed:?}");
    cluster.stop().await;
}

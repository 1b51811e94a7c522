//! Tests against an in-process server for the protocol, with fault injection.

use std::{
    collections::HashMap,
    net::SocketAddr,
    sync::{Arc, Mutex},
};

use skein_common::{
    PoolId, Timestamp,
    pool::{PoolLimits, PoolNode, ProviderSpec},
};
use skein_master_planner::node_pools::NodeOperation;
use skein_proto::externalgrpc::cloud_provider_server::{CloudProvider, CloudProviderServer};
use tokio_stream::wrappers::TcpListenerStream;
use tonic::Request;

use super::*;

/// The mock server's state and configured responses.
#[derive(Debug, Default)]
struct MockCloudState {
    target: i32,
    instances: Vec<wire::Instance>,
    template: Option<wire::NodeGroupTemplateNodeInfoResponse>,
    options: Option<wire::NodeGroupAutoscalingOptions>,
    /// The requested sizes and the deleted ids.
    asked: Vec<String>,
    fails: Option<Status>,
    /// The status returned for unsupported methods; UNIMPLEMENTED by default.
    unsupported: Option<Status>,
    refresh: Option<Status>,
}

#[derive(Debug, Clone, Default)]
struct MockCloudProvider(Arc<Mutex<MockCloudState>>);

impl MockCloudProvider {
    fn with<T>(&self, act: impl FnOnce(&mut MockCloudState) -> T) -> T {
        act(&mut self.0.lock().unwrap())
    }

    fn unsupported(&self) -> Status {
        self.with(|cloud| cloud.unsupported.clone()).unwrap_or_else(|| Status::unimplemented("not here"))
    }

    fn well(&self) -> Result<(), Status> {
        self.with(|cloud| cloud.fails.clone().map_or(Ok(()), Err))
    }
}

type MockRpcResult<T> = Result<Response<T>, Status>;

#[tonic::async_trait]
impl CloudProvider for MockCloudProvider {
    async fn node_groups(
        &self,
        _: Request<wire::NodeGroupsRequest>,
    ) -> MockRpcResult<wire::NodeGroupsResponse> {
        self.well()?;
        let group = wire::NodeGroup { id: "big".to_owned(), min_size: 0, max_size: 9, debug: String::new() };
        Ok(Response::new(wire::NodeGroupsResponse { node_groups: vec![group] }))
    }

    async fn node_group_for_node(
        &self,
        _: Request<wire::NodeGroupForNodeRequest>,
    ) -> MockRpcResult<wire::NodeGroupForNodeResponse> {
        Err(Status::unimplemented("not here"))
    }

    async fn pricing_node_price(
        &self,
        _: Request<wire::PricingNodePriceRequest>,
    ) -> MockRpcResult<wire::PricingNodePriceResponse> {
        Err(Status::unimplemented("not here"))
    }

    async fn pricing_pod_price(
        &self,
        _: Request<wire::PricingPodPriceRequest>,
    ) -> MockRpcResult<wire::PricingPodPriceResponse> {
        Err(Status::unimplemented("not here"))
    }

    async fn gpu_label(&self, _: Request<wire::GpuLabelRequest>) -> MockRpcResult<wire::GpuLabelResponse> {
        Err(Status::unimplemented("not here"))
    }

    async fn get_available_gpu_types(
        &self,
        _: Request<wire::GetAvailableGpuTypesRequest>,
    ) -> MockRpcResult<wire::GetAvailableGpuTypesResponse> {
        Err(Status::unimplemented("not here"))
    }

    async fn cleanup(&self, _: Request<wire::CleanupRequest>) -> MockRpcResult<wire::CleanupResponse> {
        Ok(Response::new(Default::default()))
    }

    async fn refresh(&self, _: Request<wire::RefreshRequest>) -> MockRpcResult<wire::RefreshResponse> {
        self.with(|cloud| cloud.refresh.clone()).map_or_else(|| Ok(Response::new(Default::default())), Err)
    }

    async fn node_group_target_size(
        &self,
        request: Request<wire::NodeGroupTargetSizeRequest>,
    ) -> MockRpcResult<wire::NodeGroupTargetSizeResponse> {
        assert_eq!(request.into_inner().id, "big");
        Ok(Response::new(wire::NodeGroupTargetSizeResponse { target_size: self.with(|cloud| cloud.target) }))
    }

    async fn node_group_increase_size(
        &self,
        request: Request<wire::NodeGroupIncreaseSizeRequest>,
    ) -> MockRpcResult<wire::NodeGroupIncreaseSizeResponse> {
        self.well()?;
        let delta = request.into_inner().delta;
        self.with(|cloud| {
            cloud.target += delta;
            cloud.asked.push(format!("+{delta}"));
        });
        Ok(Response::new(Default::default()))
    }

    async fn node_group_delete_nodes(
        &self,
        request: Request<wire::NodeGroupDeleteNodesRequest>,
    ) -> MockRpcResult<wire::NodeGroupDeleteNodesResponse> {
        self.with(|cloud| {
            for node in request.into_inner().nodes {
                cloud.instances.retain(|instance| instance.id != node.provider_id);
                cloud.target -= 1;
                cloud.asked.push(format!("-{}", node.provider_id));
            }
        });
        Ok(Response::new(Default::default()))
    }

    async fn node_group_decrease_target_size(
        &self,
        request: Request<wire::NodeGroupDecreaseTargetSizeRequest>,
    ) -> MockRpcResult<wire::NodeGroupDecreaseTargetSizeResponse> {
        let delta = request.into_inner().delta;
        self.with(|cloud| {
            cloud.target += delta;
            cloud.asked.push(format!("{delta}"));
        });
        Ok(Response::new(Default::default()))
    }

    async fn node_group_nodes(
        &self,
        _: Request<wire::NodeGroupNodesRequest>,
    ) -> MockRpcResult<wire::NodeGroupNodesResponse> {
        let instances = self.with(|cloud| cloud.instances.clone());
        Ok(Response::new(wire::NodeGroupNodesResponse { instances }))
    }

    async fn node_group_template_node_info(
        &self,
        _: Request<wire::NodeGroupTemplateNodeInfoRequest>,
    ) -> MockRpcResult<wire::NodeGroupTemplateNodeInfoResponse> {
        let template = self.with(|cloud| cloud.template.clone());
        template.map(Response::new).ok_or_else(|| self.unsupported())
    }

    async fn node_group_get_options(
        &self,
        request: Request<wire::NodeGroupAutoscalingOptionsRequest>,
    ) -> MockRpcResult<wire::NodeGroupAutoscalingOptionsResponse> {
        // Each version of the reference server dereferences some of these.
        let sent = request.into_inner().defaults.unwrap();
        assert!(
            sent.scale_down_unneeded_time
                .and(sent.scale_down_unready_time)
                .and(sent.max_node_provision_time)
                .is_some()
        );
        assert!(
            sent.scale_down_unneeded_duration
                .and(sent.scale_down_unready_duration)
                .and(sent.max_node_provision_duration)
                .is_some()
        );
        let options = self.with(|cloud| cloud.options);
        let answer = |options| {
            Response::new(wire::NodeGroupAutoscalingOptionsResponse {
                node_group_autoscaling_options: Some(options),
            })
        };
        options.map(answer).ok_or_else(|| self.unsupported())
    }
}

async fn serve(server: MockCloudProvider) -> SocketAddr {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let service = CloudProviderServer::new(server);
    let serving = tonic::transport::Server::builder().add_service(service);
    tokio::spawn(serving.serve_with_incoming(TcpListenerStream::new(listener)));
    address
}

fn client(address: &str, group: &str) -> ExternalGrpc {
    client_within(Duration::from_secs(20), address, group)
}

fn client_within(call_timeout: Duration, address: &str, group: &str) -> ExternalGrpc {
    let server = ExternalGrpcProvider { address: address.to_owned(), group: group.to_owned() };
    let spec = PoolSpec {
        name: "big".to_owned(),
        provider: ProviderSpec::ExternalGrpc(server.clone()),
        min: 0,
        max: 9,
        template: NodeTemplate::default(),
        priority: 0,
        cost_milli: 0,
        exact_cost: None,
        package: None,
        limits: PoolLimits::default(),
        pace: PoolPace { call_timeout: Some(call_timeout), ..PoolPace::default() },
    };
    ExternalGrpc::new(&spec, &server)
}

async fn world() -> (MockCloudProvider, ExternalGrpc) {
    let server = MockCloudProvider::default();
    let address = serve(server.clone()).await;
    (server, client(&address.to_string(), ""))
}

fn instance(id: &str, state: InstanceState) -> wire::Instance {
    let status = wire::InstanceStatus { instance_state: state.into(), error_info: None };
    wire::Instance { id: id.to_owned(), status: Some(status) }
}

fn permit(call: &ProviderCall) -> DeletionPermit {
    DeletionPermit::unchecked(call.pool, call.nodes.clone(), call.wanted)
}

fn call(verb: NodeOperation, ids: &[Option<&str>], wanted: u32) -> ProviderCall {
    let node = |(number, id): (usize, &Option<&str>)| PoolNode {
        provider_id: id.map(str::to_owned),
        ..PoolNode::asked(format!("big-{number}"), Timestamp::default(), String::new())
    };
    ProviderCall {
        pool: PoolId::from_random(1),
        verb,
        nodes: ids.iter().enumerate().map(node).collect(),
        wanted,
    }
}

#[tokio::test]
async fn resizing_a_node_group_is_idempotent() {
    let (server, client) = world().await;
    server.with(|cloud| cloud.instances.push(instance("a://1", InstanceState::InstanceRunning)));
    server.with(|cloud| cloud.target = 1);
    for _ in 0..3 {
        assert_eq!(client.create(&call(NodeOperation::Create, &[None, None], 3)).await, NodeFailures::new());
    }
    assert_eq!(server.with(|cloud| (cloud.target, cloud.asked.clone())), (3, vec!["+2".to_owned()]));
    // One machine never appeared: the target size is reduced, and existing machines stay.
    assert_eq!(client.delete(permit(&call(NodeOperation::Delete, &[None], 2))).await, NodeFailures::new());
    assert_eq!(client.delete(permit(&call(NodeOperation::Delete, &[None], 0))).await, NodeFailures::new());
    assert_eq!(server.with(|cloud| cloud.target), 1);
    assert_eq!(
        client.delete(permit(&call(NodeOperation::Delete, &[Some("a://1")], 0))).await,
        NodeFailures::new()
    );
    assert_eq!(server.with(|cloud| (cloud.target, cloud.instances.len())), (0, 0));
}

#[tokio::test]
async fn a_placeholder_is_not_a_machine() {
    let (server, client) = world().await;
    let placeholder = wire::Instance { id: "aws:///eu-1a/i-placeholder-big-0".to_owned(), status: None };
    server.with(|cloud| (cloud.target, cloud.instances) = (1, vec![placeholder]));
    assert_eq!(client.list().await.unwrap().machines, []);
    assert_eq!(client.create(&call(NodeOperation::Create, &[None], 1)).await, NodeFailures::new());
    assert_eq!(server.with(|cloud| cloud.target), 1);
    assert_eq!(client.delete(permit(&call(NodeOperation::Delete, &[None], 0))).await, NodeFailures::new());
    assert_eq!(server.with(|cloud| (cloud.target, cloud.instances.len())), (0, 0));
}

#[test]
fn the_architecture_is_read_from_its_label() {
    let mut node = wire::KubernetesNode::default();
    node.metadata.get_or_insert_default().labels.insert("kubernetes.io/arch".to_owned(), "arm64".to_owned());
    assert_eq!(template(&node).unwrap().platform.arch, "arm64");
}

#[tokio::test]
async fn instance_states_are_mapped_to_machine_states() {
    let (server, client) = world().await;
    let mut failed = instance("a://4", InstanceState::InstanceCreating);
    failed.status.as_mut().unwrap().error_info = Some(wire::InstanceErrorInfo {
        error_code: "QUOTA".to_owned(),
        error_message: "too many".to_owned(),
        instance_error_class: 1,
    });
    server.with(|cloud| {
        cloud.instances = vec![
            instance("a://1", InstanceState::InstanceRunning),
            instance("a://2", InstanceState::InstanceCreating),
            instance("a://3", InstanceState::InstanceDeleting),
            failed,
            wire::Instance { id: "a://5".to_owned(), status: None },
        ];
    });
    let listing = client.list().await.unwrap();
    let states: Vec<_> = listing.machines.iter().map(|machine| machine.state.clone()).collect();
    let failed = MachineState::Failed("QUOTA: too many".to_owned());
    let expected = [
        MachineState::Running,
        MachineState::Creating,
        MachineState::Deleting,
        failed,
        MachineState::Running,
    ];
    assert_eq!(states, expected);
    // The server omits the optional values.
    assert_eq!((listing.template, listing.quiet, listing.provision_timeout), (None, None, None));
}

fn kubernetes_node() -> wire::KubernetesNode {
    let quantity = |text: &str| wire::KubernetesQuantity { string: text.to_owned() };
    let map = |pairs: &[(&str, &str)]| -> HashMap<String, wire::KubernetesQuantity> {
        pairs.iter().map(|(name, amount)| ((*name).to_owned(), quantity(amount))).collect()
    };
    wire::KubernetesNode {
        metadata: Some(wire::KubernetesMeta {
            name: "template".to_owned(),
            labels: HashMap::from([("zone".to_owned(), "a".to_owned())]),
        }),
        status: Some(wire::KubernetesNodeStatus {
            capacity: map(&[("cpu", "4"), ("memory", "16Gi"), ("nvidia.com/gpu", "2"), ("pods", "110")]),
            allocatable: map(&[("cpu", "3500m"), ("memory", "15Gi")]),
            node_info: Some(wire::KubernetesNodeSystemInfo {
                operating_system: "linux".to_owned(),
                architecture: "arm64".to_owned(),
            }),
        }),
    }
}

#[tokio::test]
async fn the_node_template_is_read_from_either_field() {
    let (server, client) = world().await;
    let node = kubernetes_node();
    let newer = wire::NodeGroupTemplateNodeInfoResponse { node_bytes: node.encode_to_vec(), node_info: None };
    let older = wire::NodeGroupTemplateNodeInfoResponse { node_info: Some(node), ..Default::default() };
    for answer in [newer, older] {
        server.with(|cloud| cloud.template = Some(answer));
        let template = client.list().await.unwrap().template.unwrap();
        assert_eq!(template.capacity, Resources { cpu_millis: 4_000, memory_bytes: 16 << 30 });
        assert_eq!(template.reserved, Resources { cpu_millis: 500, memory_bytes: 1 << 30 });
        assert_eq!(template.labels["zone"], "a");
        assert_eq!((template.generic[0].name.as_str(), template.generic[0].count), ("gpu", 2));
        assert_eq!(template.platform.arch, "arm64");
    }
    let garbage = wire::NodeGroupTemplateNodeInfoResponse { node_bytes: vec![0xff; 9], node_info: None };
    server.with(|cloud| cloud.template = Some(garbage));
    assert!(client.list().await.unwrap_err().to_string().contains("template"));
}

#[tokio::test]
async fn missing_or_invalid_durations_fall_back_to_defaults() {
    let (server, client) = world().await;
    let seconds = |seconds| Some(prost_types::Duration { seconds, nanos: 0 });
    let older = |seconds: i64| Some(wire::KubernetesDuration { duration: seconds * 1_000_000_000 });
    for (options, quiet, provision) in [
        (wire::NodeGroupAutoscalingOptions::default(), None, None),
        (
            wire::NodeGroupAutoscalingOptions {
                scale_down_unneeded_duration: seconds(0),
                max_node_provision_duration: seconds(-1),
                ..Default::default()
            },
            None,
            None,
        ),
        (
            wire::NodeGroupAutoscalingOptions {
                scale_down_unneeded_duration: seconds(60),
                max_node_provision_time: older(90),
                ..Default::default()
            },
            Some(60),
            Some(90),
        ),
        (
            wire::NodeGroupAutoscalingOptions {
                scale_down_unneeded_duration: seconds(0),
                scale_down_unneeded_time: older(30),
                max_node_provision_duration: seconds(i64::MAX),
                ..Default::default()
            },
            Some(30),
            None,
        ),
    ] {
        server.with(|cloud| cloud.options = Some(options));
        let listing = client.list().await.unwrap();
        let told = |duration: Option<Duration>| duration.map(|duration| duration.as_secs());
        assert_eq!((told(listing.quiet), told(listing.provision_timeout)), (quiet, provision));
    }
}

#[tokio::test]
async fn unsupported_optional_methods_are_skipped() {
    let (server, client) = world().await;
    for status in [Status::unknown("Not implemented"), Status::unknown("options"), Status::unimplemented("")]
    {
        server.with(|cloud| cloud.unsupported = Some(status));
        assert_eq!(client.list().await.unwrap().template, None);
    }
    for (status, is_listed) in [
        (Status::unimplemented(""), true),
        (Status::unknown("rpc: not implemented"), true),
        // The list may be outdated after these errors.
        (Status::unknown("the cloud does not answer"), false),
        (Status::unavailable(""), false),
    ] {
        server.with(|cloud| cloud.refresh = Some(status.clone()));
        assert_eq!(client.list().await.is_ok(), is_listed, "{status}");
    }
}

#[tokio::test]
async fn server_errors_and_invalid_responses_are_reported() {
    let (server, client) = world().await;
    server.with(|cloud| cloud.fails = Some(Status::resource_exhausted("no quota")));
    let failures = client.create(&call(NodeOperation::Create, &[None, None], 2)).await;
    let said = "NodeGroupIncreaseSize: ResourceExhausted: no quota".to_owned();
    assert_eq!(failures, [("big-0".to_owned(), said.clone()), ("big-1".to_owned(), said)].into());
    server.with(|cloud| cloud.fails = None);
    for (instances, said) in [
        (vec![wire::Instance::default()], "without whitespace"),
        (vec![instance("a", InstanceState::InstanceRunning); 2], "twice"),
    ] {
        server.with(|cloud| cloud.instances = instances);
        assert!(client.list().await.unwrap_err().to_string().contains(said), "{said}");
    }
    server.with(|cloud| (cloud.instances, cloud.target) = (Vec::new(), -3));
    let failures = client.create(&call(NodeOperation::Create, &[None], 1)).await;
    assert!(failures["big-0"].contains("negative target size -3"), "{failures:?}");
    let address = client.address.clone();
    let error = self::client(&address, "other").list().await.unwrap_err().to_string();
    assert!(error.contains("no node group \"other\"; it has big"), "{error}");
    // A port that accepts connections but never responds.
    let silent = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let silent_address = silent.local_addr().unwrap().to_string();
    let hasty = client_within(Duration::from_millis(500), &silent_address, "big");
    let error = hasty.list().await.unwrap_err().to_string();
    assert!(error.starts_with("Refresh:"), "{error}");
}

//! The gRPC services of the API port, with their size limits, and what reflection lists.

use std::sync::Arc;

use skein_proto::v1::{
    access_service_server::AccessServiceServer, agent_service_server::AgentServiceServer,
    alert_service_server::AlertServiceServer, autoscale_service_server::AutoscaleServiceServer,
    backup_service_server::BackupServiceServer, balance_service_server::BalanceServiceServer,
    certificate_service_server::CertificateServiceServer,
    cluster_key_service_server::ClusterKeyServiceServer, cluster_service_server::ClusterServiceServer,
    config_service_server::ConfigServiceServer, console_service_server::ConsoleServiceServer,
    event_service_server::EventServiceServer, image_service_server::ImageServiceServer,
    instance_service_server::InstanceServiceServer, join_service_server::JoinServiceServer,
    metrics_service_server::MetricsServiceServer, network_service_server::NetworkServiceServer,
    node_service_server::NodeServiceServer, operation_service_server::OperationServiceServer,
    owner_service_server::OwnerServiceServer, pool_service_server::PoolServiceServer,
    secret_service_server::SecretServiceServer, service_service_server::ServiceServiceServer,
    stack_service_server::StackServiceServer, usage_service_server::UsageServiceServer,
    volume_service_server::VolumeServiceServer,
};
use tonic::{codec::CompressionEncoding, server::NamedService};
use tonic_health::pb::health_server::{Health, HealthServer};

use super::routes::Routes;
use crate::grpc::Api;

/// Maximum decompressed size of a request to a method that does not require a token.
const PUBLIC_REQUEST_BYTES: usize = 4 * 1024;

/// The services of the API port, which also accept compressed requests. The size limit applies to the decompressed
/// message.
pub(super) fn api_routes(api: &Arc<Api>, bytes: usize, health: HealthServer<impl Health>) -> Routes {
    let mut routes = Routes::default();
    macro_rules! public {
        ($server:expr) => {
            $server
                .accept_compressed(CompressionEncoding::Gzip)
                .max_decoding_message_size(PUBLIC_REQUEST_BYTES)
        };
    }
    macro_rules! serve {
        ($($server:ident up to $bytes:expr;)*) => {$(
            let server = $server::from_arc(api.clone()).accept_compressed(CompressionEncoding::Gzip);
            routes = routes.with(server.max_decoding_message_size($bytes));
            routes = routes.with_public_methods(public!($server::from_arc(api.clone())));
        )*};
    }
    serve! {
        // `PlanServices` receives all specs of a deployment in one request. Each spec has its own limit
        // (`grpc::write`).
        ServiceServiceServer up to bytes.max(skein_proto::MAX_MESSAGE_BYTES);
        StackServiceServer up to bytes.max(skein_proto::MAX_MESSAGE_BYTES);
        InstanceServiceServer up to bytes;
        NodeServiceServer up to bytes;
        ClusterServiceServer up to bytes;
        ConfigServiceServer up to bytes;
        ConsoleServiceServer up to bytes;
        EventServiceServer up to bytes;
        ImageServiceServer up to bytes;
        UsageServiceServer up to bytes;
        MetricsServiceServer up to bytes;
        BalanceServiceServer up to bytes;
        AutoscaleServiceServer up to bytes;
        PoolServiceServer up to bytes;
        AlertServiceServer up to bytes;
        AccessServiceServer up to bytes;
        JoinServiceServer up to bytes;
        CertificateServiceServer up to bytes;
        SecretServiceServer up to bytes;
        NetworkServiceServer up to bytes;
        OwnerServiceServer up to bytes;
        BackupServiceServer up to bytes;
        VolumeServiceServer up to bytes;
        OperationServiceServer up to bytes.max(skein_proto::MAX_MESSAGE_BYTES);
        ClusterKeyServiceServer up to bytes;
    }
    let agents = AgentServiceServer::from_arc(api.clone())
        .max_decoding_message_size(skein_proto::MAX_MESSAGE_BYTES)
        .max_encoding_message_size(skein_proto::MAX_MESSAGE_BYTES);
    routes
        .with(agents)
        .with(public!(health))
        // Built lazily: each version keeps its own copy of the API descriptors, and most masters never serve
        // reflection.
        .with_lazy(|| Ok(public!(reflection().build_v1()?)))
        .with_lazy(|| Ok(public!(reflection().build_v1alpha()?)))
}

/// The services that reflection lists: those of the API port. The cluster port's service is described, but not listed.
pub(super) const SERVICES: &[&str] = &[
    <ServiceServiceServer<Api> as NamedService>::NAME,
    <InstanceServiceServer<Api> as NamedService>::NAME,
    <NodeServiceServer<Api> as NamedService>::NAME,
    <ClusterServiceServer<Api> as NamedService>::NAME,
    <ConfigServiceServer<Api> as NamedService>::NAME,
    <ConsoleServiceServer<Api> as NamedService>::NAME,
    <EventServiceServer<Api> as NamedService>::NAME,
    <ImageServiceServer<Api> as NamedService>::NAME,
    <UsageServiceServer<Api> as NamedService>::NAME,
    <MetricsServiceServer<Api> as NamedService>::NAME,
    <BalanceServiceServer<Api> as NamedService>::NAME,
    <AutoscaleServiceServer<Api> as NamedService>::NAME,
    <PoolServiceServer<Api> as NamedService>::NAME,
    <AlertServiceServer<Api> as NamedService>::NAME,
    <AccessServiceServer<Api> as NamedService>::NAME,
    <JoinServiceServer<Api> as NamedService>::NAME,
    <CertificateServiceServer<Api> as NamedService>::NAME,
    <SecretServiceServer<Api> as NamedService>::NAME,
    <NetworkServiceServer<Api> as NamedService>::NAME,
    <OwnerServiceServer<Api> as NamedService>::NAME,
    <StackServiceServer<Api> as NamedService>::NAME,
    <BackupServiceServer<Api> as NamedService>::NAME,
    <VolumeServiceServer<Api> as NamedService>::NAME,
    <OperationServiceServer<Api> as NamedService>::NAME,
    <ClusterKeyServiceServer<Api> as NamedService>::NAME,
    <AgentServiceServer<Api> as NamedService>::NAME,
];

fn reflection<'b>() -> tonic_reflection::server::Builder<'b> {
    let described = tonic_reflection::server::Builder::configure()
        .register_encoded_file_descriptor_set(skein_proto::FILE_DESCRIPTOR_SET)
        .register_encoded_file_descriptor_set(tonic_types::pb::FILE_DESCRIPTOR_SET)
        .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
        // Each version of the reflection service lists the other one, so each must be able to describe it.
        .register_encoded_file_descriptor_set(tonic_reflection::pb::v1::FILE_DESCRIPTOR_SET)
        .register_encoded_file_descriptor_set(tonic_reflection::pb::v1alpha::FILE_DESCRIPTOR_SET)
        .with_service_name("grpc.health.v1.Health")
        .with_service_name("grpc.reflection.v1.ServerReflection")
        .with_service_name("grpc.reflection.v1alpha.ServerReflection");
    SERVICES.iter().fold(described, |builder, name| builder.with_service_name(*name))
}

//! API calls for networks, the entry point and TLS certificates.

use skein_common::cluster::NetworkMode;
use skein_proto::v1::{self, Network};

use super::{ApiClient, certificates, cluster, missing, networks, request_id};
use crate::{failure::Result, masters::RetrySafety};

wrappers! {
    fn networks() -> Vec<Network> =
        Pages networks.list_networks(ListNetworksRequest { page_size }).networks;

    fn network(name: String) -> Network =
        Read networks.get_network(GetNetworkRequest).network;

    fn create_network(network: Network) -> Network =
        Write networks.create_network(CreateNetworkRequest { request_id }).network;

    fn delete_network(name: String) =
        Write networks.delete_network(DeleteNetworkRequest { request_id });
    fn entry_point() -> v1::GetEntryPointResponse =
        Read cluster.get_entry_point(GetEntryPointRequest { consistency });
    fn certificates() -> Vec<v1::Certificate> =
        Pages certificates.list_certificates(ListCertificatesRequest { page_size }).certificates;
    fn renew_certificate(host: String) =
        Write certificates.renew_certificate(RenewCertificateRequest { request_id });
}

forwarders! {
    fn explain_connection(ExplainConnectionRequest) -> v1::ExplainConnectionResponse =
        Read networks.explain_connection;
    /// Returns the provider's error, which is empty if the call succeeded.
    fn test_entry_point(TestEntryPointRequest) -> String = Resumable cluster.test_entry_point.problem;
}

impl ApiClient {
    pub async fn network_mode(&self) -> Result<NetworkMode> {
        let config = self.cluster_config().await?.effective.and_then(|config| config.networking);
        config.and_then(|config| config.mode().into()).ok_or_else(|| missing("network mode"))
    }

    /// Whether all traffic between instances on different nodes is encrypted.
    pub async fn encrypts_networks(&self) -> Result<bool> {
        let config = self.cluster_config().await?.effective.and_then(|config| config.networking);
        Ok(config.is_some_and(|config| {
            config.mode() == v1::NetworkMode::Routed && config.encryption == Some(true)
        }))
    }

    pub async fn set_network_mode(&self, mode: NetworkMode, validate_only: bool) -> Result<()> {
        let networking =
            v1::NetworkingConfig { mode: v1::NetworkMode::from(mode).into(), ..Default::default() };
        let request = write_request!(UpdateClusterConfigRequest {
            config: Some(v1::ClusterConfig { networking: Some(networking), ..Default::default() }),
            update_mask: Some(prost_types::FieldMask { paths: vec!["networking.mode".to_owned()] }),

            validate_only
        });
        call!(self, RetrySafety::Write, cluster.update_cluster_config(request)).map(drop)
    }
}

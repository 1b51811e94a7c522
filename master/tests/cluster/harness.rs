//! Starts masters, calls them and waits for them.

use std::{
    net::{Ipv4Addr, SocketAddr},
    path::Path,
    time::Duration,
};

use skein_common::service::ServiceSpec;
use skein_master::server::{Master, MasterConfig, MasterHandle};
use skein_master_consensus::store::RaftTiming;
use skein_proto::v1::{
    self, autoscale_service_client::AutoscaleServiceClient, balance_service_client::BalanceServiceClient,
    cluster_service_client::ClusterServiceClient, event_service_client::EventServiceClient,
    instance_service_client::InstanceServiceClient, metrics_service_client::MetricsServiceClient,
    node_service_client::NodeServiceClient, service_service_client::ServiceServiceClient,
    usage_service_client::UsageServiceClient,
};
use tempfile::TempDir;
use tonic::{
    Code, Status,
    transport::{Channel, Endpoint},
};
use tonic_types::{ErrorDetails, StatusExt as _};

use crate::ports::ReservedPort;

/// Timeout for every wait; long enough for a busy machine.
const TEST_TIMEOUT: Duration = Duration::from_secs(60);

/// Polls until `look` returns a value.
pub async fn until<T>(what: &str, mut look: impl AsyncFnMut() -> Option<T>) -> T {
    let looking = async {
        loop {
            if let Some(found) = look().await {
                return found;
            }
            tokio::time::sleep(Duration::from_millis(10)).await; // polls: what the caller looks at
        }
    };
    tokio::time::timeout(TEST_TIMEOUT, looking).await.unwrap_or_else(|_| panic!("{what}: not in time"))
}

/// Fails if `event` takes too long.
pub async fn within_timeout<T>(what: &str, event: impl Future<Output = T>) -> T {
    tokio::time::timeout(TEST_TIMEOUT, event).await.unwrap_or_else(|_| panic!("{what}: not in time"))
}

/// Retries `ask` until it returns a value.
pub async fn eventually<T>(mut ask: impl AsyncFnMut() -> Option<T>) -> T {
    within_timeout("the expected answer", async {
        loop {
            if let Some(answer) = ask().await {
                return answer;
            }
            tokio::task::yield_now().await;
        }
    })
    .await
}

/// Long timeouts, so that a busy machine does not trigger an election.
pub fn calm() -> RaftTiming {
    RaftTiming { heartbeat_ms: 300, election_min_ms: 2000, election_max_ms: 2400, ..RaftTiming::default() }
}

/// The configuration of a master that will be restarted. Its ports stay reserved, so no other test can take them.
pub fn restartable(name: &str, data_dir: &Path) -> MasterConfig {
    let reserved = || SocketAddr::from((Ipv4Addr::LOCALHOST, ReservedPort::reserve().unwrap().keep()));
    MasterConfig { api_address: reserved(), cluster_address: reserved(), ..MasterConfig::new(name, data_dir) }
}

pub struct MasterTestCluster {
    masters: Vec<Option<MasterHandle>>,
    addresses: Vec<SocketAddr>,
    _folders: Vec<TempDir>,
    /// The others keep calling a halted master, so no other test's master may get its ports.
    _ports: Vec<ReservedPort>,
}

impl MasterTestCluster {
    pub async fn start(count: usize) -> Self {
        Self::start_with(count, |_| {}).await
    }

    pub async fn start_with(count: usize, configure: impl Fn(&mut MasterConfig)) -> Self {
        let (mut bound, mut folders, mut ports) = (Vec::new(), Vec::new(), Vec::new());
        for number in 1..=count {
            let folder = crate::data_directory::create().unwrap();
            let mut config = MasterConfig::new(format!("m{number}"), folder.path());
            for address in [&mut config.api_address, &mut config.cluster_address] {
                let port = ReservedPort::reserve().unwrap();
                address.set_port(port.number());
                ports.push(port);
            }
            config.timing = calm();
            configure(&mut config);
            bound.push(Master::bind(config).await.unwrap());
            folders.push(folder);
        }
        let initial: Vec<_> = bound
            .iter()
            .enumerate()
            .map(|(index, master)| (format!("m{}", index + 1), master.cluster_address().to_string()))
            .collect();
        let mut masters = Vec::new();
        for master in bound {
            masters.push(Some(master.with_initial_masters(initial.clone()).start().await.unwrap()));
        }
        let addresses = masters.iter().flatten().map(MasterHandle::api_address).collect();
        let cluster = Self { masters, addresses, _folders: folders, _ports: ports };
        cluster.leader().await;
        cluster
    }

    fn running(&self) -> impl Iterator<Item = (usize, &MasterHandle)> {
        self.masters.iter().enumerate().filter_map(|(index, master)| Some((index, master.as_ref()?)))
    }

    /// The leader, once all running masters agree on it and know the API addresses of all others.
    pub async fn leader(&self) -> usize {
        until("a leader that all agree on", async || {
            let mut leaders = Vec::new();
            for (index, master) in self.running() {
                let status = master.store().status();
                let announced = status.members.iter().all(|member| !member.api_address.is_empty());
                let formed = master.store().snapshot().cluster_id().is_some();
                if status.leader.is_none() || !announced || !formed {
                    return None;
                }
                if master.store().leadership().borrow().is_self {
                    leaders.push(index);
                }
            }
            (leaders.len() == 1).then(|| leaders[0])
        })
        .await
    }

    pub async fn follower(&self) -> usize {
        let leader = self.leader().await;
        self.running().map(|(index, _)| index).find(|index| *index != leader).unwrap()
    }

    pub fn address(&self, index: usize) -> SocketAddr {
        self.addresses[index]
    }

    pub fn master(&self, index: usize) -> &MasterHandle {
        self.masters[index].as_ref().unwrap()
    }

    pub fn channel(&self, index: usize) -> Channel {
        Endpoint::from_shared(format!("http://{}", self.addresses[index])).unwrap().connect_lazy()
    }

    pub fn services(&self, index: usize) -> ServiceServiceClient<Channel> {
        ServiceServiceClient::new(self.channel(index))
    }

    pub fn instances(&self, index: usize) -> InstanceServiceClient<Channel> {
        InstanceServiceClient::new(self.channel(index))
    }

    pub fn nodes(&self, index: usize) -> NodeServiceClient<Channel> {
        NodeServiceClient::new(self.channel(index))
    }

    pub fn events(&self, index: usize) -> EventServiceClient<Channel> {
        EventServiceClient::new(self.channel(index))
    }

    pub fn cluster(&self, index: usize) -> ClusterServiceClient<Channel> {
        ClusterServiceClient::new(self.channel(index))
    }

    pub fn autoscale(&self, index: usize) -> AutoscaleServiceClient<Channel> {
        AutoscaleServiceClient::new(self.channel(index))
    }

    pub fn balance(&self, index: usize) -> BalanceServiceClient<Channel> {
        BalanceServiceClient::new(self.channel(index))
    }

    pub fn metrics(&self, index: usize) -> MetricsServiceClient<Channel> {
        MetricsServiceClient::new(self.channel(index))
    }

    pub fn usage(&self, index: usize) -> UsageServiceClient<Channel> {
        UsageServiceClient::new(self.channel(index))
    }

    /// Creates or updates a service.
    pub async fn apply(&self, index: usize, spec: &ServiceSpec) -> v1::ApplyServiceResponse {
        self.services(index).apply_service(apply_request(spec)).await.unwrap().into_inner()
    }

    /// Instances of a service according to the master at `index`.
    pub async fn instances_of(&self, index: usize, service: &str) -> Vec<v1::Instance> {
        let request =
            v1::ListInstancesRequest { service: service.to_owned(), page_size: 1000, ..Default::default() };
        self.instances(index).list_instances(request).await.unwrap().into_inner().instances
    }

    /// Stops a master without a transfer of leadership.
    pub async fn halt(&mut self, index: usize) {
        self.masters[index].take().unwrap().halt().await;
    }

    /// Stops a master as a signal would.
    pub async fn stop_one(&mut self, index: usize) {
        self.masters[index].take().unwrap().stop().await;
    }

    pub async fn stop(self) {
        let halting = self.masters.into_iter().flatten().map(MasterHandle::halt);
        within_timeout("all masters end", futures_util::future::join_all(halting)).await;
    }
}

pub fn apply_request(spec: &ServiceSpec) -> v1::ApplyServiceRequest {
    v1::ApplyServiceRequest { spec: Some(spec.into()), ..Default::default() }
}

/// The code and the reason of an error.
pub fn reason(status: &Status) -> (Code, String) {
    let info = status.get_details_error_info();
    (status.code(), info.map(|info| info.reason).unwrap_or_default())
}

pub fn details(status: &Status) -> ErrorDetails {
    status.get_error_details()
}

/// A value from the metadata of the ErrorInfo.
pub fn metadata(status: &Status, key: &str) -> String {
    let info = status.get_details_error_info().expect("every error has an ErrorInfo");
    assert_eq!(info.domain, "skein.io");
    info.metadata.get(key).cloned().unwrap_or_default()
}

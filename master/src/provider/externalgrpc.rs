//! A client for the Kubernetes Cluster Autoscaler's external gRPC protocol, so that its cloud providers can back a
//! pool.
//!
//! The protocol is based on counts: a group has a target size, and machines are added or removed to reach it. A call
//! here therefore reads the target first and requests only the difference from the recorded size, which makes it
//! idempotent. TLS is not supported yet, and prices are not queried.
//!
//! Invariant: a missing or zero duration means *Skein's* default. A node template is read from whichever of the two
//! fields the server sets. Methods that a server does not support are skipped; many public servers are written in Go
//! and return UNKNOWN instead of UNIMPLEMENTED.

mod quantity;

use std::{collections::BTreeMap, time::Duration};

use prost::Message as _;
use skein_common::{
    Resources,
    node::Platform,
    placement::GenericResource,
    pool::{ExternalGrpcProvider, NodeTemplate, PoolPace, PoolSpec},
};
use skein_master_planner::{
    disruption::DeletionPermit,
    node_pools::{Machine, MachineState, NodeFailures, ProviderCall, ProviderListing},
};
use skein_os::settings::with_causes;
use skein_proto::{
    convert::duration_to_wire,
    externalgrpc::{
        self as wire, cloud_provider_client::CloudProviderClient, instance_status::InstanceState,
    },
};
use tokio::time::timeout;
use tonic::{
    Code, Response, Status,
    transport::{Channel, Endpoint},
};

use super::{MAX_MACHINES, Provider, ProviderError, check_word, cut};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Longest plausible duration. A server that reports more is using a different unit.
const LONGEST: Duration = Duration::from_secs(30 * 24 * 3_600);
/// The suffix of Kubernetes' names for common GPUs.
const GPU_SUFFIX: &str = "/gpu";
/// Starts the last part of the ID under which AWS lists capacity that has no machine yet.
const PLACEHOLDER: &str = "i-placeholder-";
/// The Cluster Autoscaler's default. Skein only sends it.
const UNREADY_TIME: Duration = Duration::from_mins(20);

#[derive(Debug)]
pub struct ExternalGrpc {
    address: String,
    group: String,
    within: Duration,
    channel: Result<Channel, String>,
}

impl ExternalGrpc {
    #[must_use]
    pub fn new(spec: &PoolSpec, server: &ExternalGrpcProvider) -> Self {
        let group = if server.group.is_empty() { spec.name.clone() } else { server.group.clone() };
        let within = spec.pace.call_timeout();
        let endpoint = Endpoint::from_shared(format!("http://{}", server.address));
        let channel = endpoint
            .map(|endpoint| endpoint.connect_timeout(CONNECT_TIMEOUT).timeout(within).connect_lazy())
            .map_err(|error| error.to_string());
        Self { address: server.address.clone(), group, within, channel }
    }

    fn client(&self) -> Result<CloudProviderClient<Channel>, ProviderError> {
        let channel = self.channel.clone();
        let channel =
            channel.map_err(|error| ProviderError::Refused(format!("{}: {error}", self.address)))?;
        Ok(CloudProviderClient::new(channel))
    }

    fn id(&self) -> String {
        self.group.clone()
    }

    fn invalid_response(&self, reason: impl Into<String>) -> ProviderError {
        ProviderError::Garbage { who: self.address.clone(), reason: reason.into() }
    }

    /// Makes a call with its timeout.
    async fn call<T>(
        &self,
        method: &'static str,
        call: impl Future<Output = Result<Response<T>, Status>> + Send,
    ) -> Result<T, ProviderError> {
        let failed = |status: String| ProviderError::Call { method, status };
        match timeout(self.within, call).await {
            Ok(Ok(answer)) => Ok(answer.into_inner()),
            Ok(Err(status)) => Err(failed(format!("{:?}: {}", status.code(), cut(status.message())))),
            Err(_) => Err(failed(format!("no response within {:?}", self.within))),
        }
    }

    /// Like `call`, but returns `None` when the server does not support the method.
    async fn call_optional<T>(
        &self,
        method: &'static str,
        call: impl Future<Output = Result<Response<T>, Status>> + Send,
        is_unsupported: fn(&Status) -> bool,
    ) -> Result<Option<T>, ProviderError> {
        let optional = async {
            match call.await {
                Ok(answer) => Ok(Response::new(Some(answer.into_inner()))),
                Err(status) if is_unsupported(&status) => {
                    tracing::debug!(address = self.address, method, %status, "the provider does not support this call");
                    Ok(Response::new(None))
                }
                Err(status) => Err(status),
            }
        };
        self.call(method, optional).await
    }

    async fn check_group(&self) -> Result<(), ProviderError> {
        let mut client = self.client()?;
        let groups =
            self.call("NodeGroups", client.node_groups(wire::NodeGroupsRequest {})).await?.node_groups;
        if groups.iter().any(|group| group.id == self.group) {
            return Ok(());
        }
        let known: Vec<String> = groups.iter().take(10).map(|group| cut(&group.id)).collect();
        Err(ProviderError::Refused(format!(
            "{} has no node group {:?}; it has {}",
            self.address,
            self.group,
            if known.is_empty() { "none".to_owned() } else { known.join(", ") }
        )))
    }

    async fn machines(&self) -> Result<Vec<Machine>, ProviderError> {
        let mut client = self.client()?;
        let request = wire::NodeGroupNodesRequest { id: self.id() };
        let instances = self.call("NodeGroupNodes", client.node_group_nodes(request)).await?.instances;
        if instances.len() > MAX_MACHINES {
            return Err(self.invalid_response(format!(
                "{} instances exceed the limit of {MAX_MACHINES}",
                instances.len()
            )));
        }
        let mut machines: Vec<Machine> = Vec::with_capacity(instances.len());
        for instance in instances {
            check_word("the id", &instance.id).map_err(|reason| self.invalid_response(reason))?;
            if machines.iter().any(|known| known.provider_id == instance.id) {
                return Err(
                    self.invalid_response(format!("the instance {:?} is listed twice", cut(&instance.id)))
                );
            }
            let state = state(&instance.status.unwrap_or_default());
            machines.push(Machine { provider_id: instance.id, name: String::new(), state });
        }
        Ok(machines)
    }

    async fn target(&self) -> Result<i32, ProviderError> {
        let mut client = self.client()?;
        let request = wire::NodeGroupTargetSizeRequest { id: self.id() };
        let target =
            self.call("NodeGroupTargetSize", client.node_group_target_size(request)).await?.target_size;
        if target < 0 {
            Err(self.invalid_response(format!("negative target size {target}")))
        } else {
            Ok(target)
        }
    }

    /// Sets the group's target size. It is never set below the number of existing machines.
    async fn resize(&self, wanted: u32) -> Result<(), ProviderError> {
        let (placeholders, machines): (Vec<_>, Vec<_>) =
            self.machines().await?.into_iter().partition(is_pending_placeholder);
        let alive = machines.into_iter().filter(is_alive).count();
        let alive = i32::try_from(alive).unwrap_or(i32::MAX);
        let wanted = i32::try_from(wanted).unwrap_or(i32::MAX).max(alive);
        let delta = wanted - self.target().await?;
        let (mut client, id) = (self.client()?, self.id());
        if delta > 0 {
            let request = wire::NodeGroupIncreaseSizeRequest { delta, id };
            self.call("NodeGroupIncreaseSize", client.node_group_increase_size(request)).await?;
        } else if delta < 0 && !placeholders.is_empty() {
            // AWS counts placeholders as existing nodes, so only deleting them lowers the target.
            let surplus = placeholders.into_iter().rev().take(delta.unsigned_abs() as usize);
            let nodes = surplus
                .map(|one| wire::ExternalGrpcNode { provider_id: one.provider_id, ..Default::default() })
                .collect();
            let request = wire::NodeGroupDeleteNodesRequest { nodes, id };
            self.call("NodeGroupDeleteNodes", client.node_group_delete_nodes(request)).await?;
        } else if delta < 0 {
            let request = wire::NodeGroupDecreaseTargetSizeRequest { delta, id };
            let decrease = client.node_group_decrease_target_size(request);
            self.call("NodeGroupDecreaseTargetSize", decrease).await?;
        }
        Ok(())
    }

    /// Deletes machines by their ids. For those that never got an id, the target size is reduced instead.
    async fn delete_machines(&self, call: &ProviderCall) -> Result<(), ProviderError> {
        let named = call.nodes.iter().filter_map(|node| {
            let provider_id = node.provider_id.clone()?;
            let (labels, annotations) = Default::default();
            Some(wire::ExternalGrpcNode { provider_id, name: node.name.clone(), labels, annotations })
        });
        let nodes: Vec<_> = named.collect();
        let only_counted = nodes.len() < call.nodes.len();
        if !nodes.is_empty() {
            let request = wire::NodeGroupDeleteNodesRequest { nodes, id: self.id() };
            let mut client = self.client()?;
            self.call("NodeGroupDeleteNodes", client.node_group_delete_nodes(request)).await?;
        }
        if only_counted { self.resize(call.wanted).await } else { Ok(()) }
    }

    async fn template(&self) -> Result<Option<NodeTemplate>, ProviderError> {
        let mut client = self.client()?;
        let request = wire::NodeGroupTemplateNodeInfoRequest { id: self.id() };
        let asked = client.node_group_template_node_info(request);
        let answer =
            self.call_optional("NodeGroupTemplateNodeInfo", asked, is_unsupported_or_unknown).await?;
        let Some(answer) = answer else {
            return Ok(None);
        };
        let node = if answer.node_bytes.is_empty() {
            answer.node_info
        } else {
            let read = wire::KubernetesNode::decode(answer.node_bytes.as_slice());
            Some(read.map_err(|error| self.invalid_response(format!("node template: {error}")))?)
        };
        node.map(|node| template(&node)).transpose().map_err(|reason| self.invalid_response(reason))
    }

    async fn options(&self) -> Result<wire::NodeGroupAutoscalingOptions, ProviderError> {
        let mut client = self.client()?;
        // Before version 1.35, the reference server crashes if one of the durations that it knows is missing.
        let legacy = |duration: Duration| {
            Some(wire::KubernetesDuration { duration: duration.as_nanos().try_into().ok()? })
        };
        let defaults = wire::NodeGroupAutoscalingOptions {
            scale_down_unneeded_time: legacy(PoolPace::DEFAULT_QUIET),
            scale_down_unready_time: legacy(UNREADY_TIME),
            max_node_provision_time: legacy(PoolPace::DEFAULT_PROVISION_TIMEOUT),
            scale_down_unready_duration: Some(duration_to_wire(UNREADY_TIME)),
            scale_down_unneeded_duration: Some(duration_to_wire(PoolPace::DEFAULT_QUIET)),
            max_node_provision_duration: Some(duration_to_wire(PoolPace::DEFAULT_PROVISION_TIMEOUT)),
            ..Default::default()
        };
        let request = wire::NodeGroupAutoscalingOptionsRequest { id: self.id(), defaults: Some(defaults) };
        let asked = client.node_group_get_options(request);
        let answer = self.call_optional("NodeGroupGetOptions", asked, is_unsupported_or_unknown).await?;
        Ok(answer.and_then(|answer| answer.node_group_autoscaling_options).unwrap_or_default())
    }
}

#[tonic::async_trait]
impl Provider for ExternalGrpc {
    async fn list(&self) -> Result<ProviderListing, ProviderError> {
        let mut client = self.client()?;
        // A server without a cache has nothing to refresh.
        self.call_optional("Refresh", client.refresh(wire::RefreshRequest {}), is_unsupported).await?;
        self.check_group().await?;
        let options = self.options().await?;
        let mut machines = self.machines().await?;
        machines.retain(|machine| !is_pending_placeholder(machine));
        Ok(ProviderListing {
            machines,
            template: self.template().await?,
            quiet: duration_from_either(
                options.scale_down_unneeded_duration,
                options.scale_down_unneeded_time,
            ),
            provision_timeout: duration_from_either(
                options.max_node_provision_duration,
                options.max_node_provision_time,
            ),
            ..ProviderListing::default()
        })
    }

    /// All nodes are requested as one number, so the call succeeds or fails for all of them. The list shows later which
    /// of them could not be created.
    async fn create(&self, call: &ProviderCall) -> NodeFailures {
        all(call, self.resize(call.wanted).await)
    }

    async fn delete(&self, permit: DeletionPermit) -> NodeFailures {
        let call = &ProviderCall::from(permit);
        all(call, self.delete_machines(call).await)
    }
}

fn all(call: &ProviderCall, result: Result<(), ProviderError>) -> NodeFailures {
    result.err().map(|error| call.failed(&with_causes(&error))).unwrap_or_default()
}

/// A Go server that returns a plain error, such as the Cluster Autoscaler's own `ErrNotImplemented`, responds with
/// UNKNOWN.
fn is_unsupported(status: &Status) -> bool {
    let message = status.message().to_lowercase();
    let says_so =
        || ["not implemented", "unimplemented", "not supported"].iter().any(|words| message.contains(words));
    status.code() == Code::Unimplemented || status.code() == Code::Unknown && says_so()
}

/// For methods that the protocol marks as optional, whose failure must not block the pool.
fn is_unsupported_or_unknown(status: &Status) -> bool {
    matches!(status.code(), Code::Unimplemented | Code::Unknown)
}

/// Such an entry must not be bound to a record, because the real machine will have another ID.
fn is_pending_placeholder(machine: &Machine) -> bool {
    machine.provider_id.contains(PLACEHOLDER) && is_alive(machine)
}

fn is_alive(machine: &Machine) -> bool {
    !matches!(machine.state, MachineState::Deleting | MachineState::Failed(_))
}

fn state(status: &wire::InstanceStatus) -> MachineState {
    if let Some(error) = status.error_info.as_ref().filter(|error| !error.error_code.is_empty()) {
        return MachineState::Failed(cut(&format!("{}: {}", error.error_code, error.error_message)));
    }
    match status.instance_state() {
        InstanceState::InstanceCreating => MachineState::Creating,
        InstanceState::InstanceDeleting => MachineState::Deleting,
        InstanceState::Unspecified | InstanceState::InstanceRunning => MachineState::Running,
    }
}

/// Reads a duration from either of its two fields. Missing, zero and invalid durations count as none.
fn duration_from_either(
    newer: Option<prost_types::Duration>,
    older: Option<wire::KubernetesDuration>,
) -> Option<Duration> {
    let newer = newer.and_then(|duration| Duration::try_from(duration).ok());
    let older = older.and_then(|older| u64::try_from(older.duration).ok()).map(Duration::from_nanos);
    let said = [newer, older].into_iter().flatten();
    said.into_iter().find(|duration| !duration.is_zero() && *duration <= LONGEST)
}

fn template(node: &wire::KubernetesNode) -> Result<NodeTemplate, String> {
    let status = node.status.clone().unwrap_or_default();
    let all: BTreeMap<_, _> = status.capacity.iter().collect();
    let free = |name: &str| status.allocatable.get(name).or_else(|| status.capacity.get(name));
    let amount = |name: &str, quantity: Option<&wire::KubernetesQuantity>| match quantity {
        Some(quantity) => quantity::thousandths(&quantity.string)
            .ok_or_else(|| format!("node template: invalid {name} quantity {:?}", quantity.string)),
        None => Ok(0),
    };
    let capacity = Resources {
        cpu_millis: amount("cpu", status.capacity.get("cpu").or_else(|| free("cpu")))?,
        memory_bytes: amount("memory", status.capacity.get("memory").or_else(|| free("memory")))? / 1_000,
    };
    let allocatable = Resources {
        cpu_millis: amount("cpu", free("cpu"))?,
        memory_bytes: amount("memory", free("memory"))? / 1_000,
    };
    let mut generic = Vec::new();
    for (name, quantity) in all.into_iter().filter(|(name, _)| name.ends_with(GPU_SUFFIX)) {
        let count = u16::try_from(amount(name, Some(quantity))? / 1_000).unwrap_or(u16::MAX);
        if count > 0 {
            generic.push(GenericResource { name: "gpu".to_owned(), model: String::new(), count });
        }
    }
    let system = status.node_info.unwrap_or_default();
    let labels: BTreeMap<_, _> = node.metadata.clone().unwrap_or_default().labels.into_iter().collect();
    // Most providers state the platform only in labels.
    let or_label =
        |value: String, label: &str| labels.get(label).filter(|_| value.is_empty()).cloned().unwrap_or(value);
    let platform = Platform {
        os: or_label(system.operating_system, "kubernetes.io/os"),
        arch: or_label(system.architecture, "kubernetes.io/arch"),
    };
    Ok(NodeTemplate { capacity, reserved: capacity.saturating_sub(allocatable), labels, generic, platform })
}

#[cfg(test)]
mod tests;

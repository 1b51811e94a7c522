//! API calls for joining machines, for their conditions, and for taking them out of traffic and rebooting them.

use std::{collections::HashMap, time::Duration};

use skein_output::node::NodeWithConditions;
use skein_proto::v1::{self, join_service_client::JoinServiceClient};
use tokio::time::timeout;

use super::{ApiClient, nodes, request_id};
use crate::{failure::Result, masters::RetrySafety};

const CONDITIONS_WITHIN: Duration = Duration::from_secs(3);

wrappers! {
    fn node_conditions() -> v1::ListNodeConditionsResponse =
        Read nodes.list_node_conditions(ListNodeConditionsRequest);
    fn leave_traffic(node: &str) = Write nodes.leave_traffic(LeaveTrafficRequest { request_id });
}

forwarders! {
    fn reboot_nodes(RebootNodesRequest { request_id }) -> Vec<v1::PlannedReboot> =
        Write nodes.reboot_nodes.reboots;
}

impl ApiClient {
    pub async fn cancel_reboots(&self, names: Vec<String>) -> Result<Vec<String>> {
        let request = write_request!(CancelRebootsRequest { nodes: names });
        Ok(call!(self, RetrySafety::Write, nodes.cancel_reboots(request))?.node_names)
    }

    pub async fn check_join(&self, token: String, name: String) -> Result<v1::CheckJoinResponse> {
        let join = JoinServiceClient::new;
        call!(self, RetrySafety::Read, join.check_join(v1::CheckJoinRequest { token, name }))
    }

    /// Adds the conditions if they are available. Only a leader has them.
    pub async fn with_conditions(&self, nodes: Vec<v1::Node>) -> Vec<NodeWithConditions> {
        let mut by_node: HashMap<_, Vec<_>> = HashMap::new();
        let mut tunnels = HashMap::new();
        if self.consistency != i32::from(v1::Consistency::Stale)
            && let Ok(Ok(report)) = timeout(CONDITIONS_WITHIN, self.node_conditions()).await
        {
            tunnels.extend(report.tunnels);
            for condition in report.conditions {
                by_node.entry(condition.node_id.clone()).or_default().push(condition);
            }
        }
        nodes
            .into_iter()
            .map(|node| NodeWithConditions {
                conditions: by_node.remove(&node.id).unwrap_or_default(),
                tunnel: tunnels.remove(&node.id),
                node,
            })
            .collect()
    }
}

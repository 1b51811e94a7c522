//! API calls that take nodes out of traffic and reboot them.

use skein_proto::v1;

use super::{ApiClient, nodes, request_id};
use crate::{failure::Result, masters::RetrySafety};

impl ApiClient {
    pub async fn leave_traffic(&self, node: &str) -> Result<()> {
        let request = write_request!(LeaveTrafficRequest { node: node.to_owned() });
        call!(self, RetrySafety::Write, nodes.leave_traffic(request)).map(drop)
    }

    pub async fn reboot_nodes(&self, request: v1::RebootNodesRequest) -> Result<Vec<v1::PlannedReboot>> {
        let request = v1::RebootNodesRequest { request_id: request_id(), ..request };
        Ok(call!(self, RetrySafety::Write, nodes.reboot_nodes(request))?.reboots)
    }

    pub async fn cancel_reboots(&self, names: Vec<String>) -> Result<Vec<String>> {
        let request = write_request!(CancelRebootsRequest { nodes: names });
        Ok(call!(self, RetrySafety::Write, nodes.cancel_reboots(request))?.node_names)
    }
}

//! API calls that take nodes out of traffic and reboot them.

use skein_proto::v1;

use super::{ApiClient, nodes, request_id};
use crate::{failure::Result, masters::RetrySafety};

forwarders! {
    fn reboot_nodes(RebootNodesRequest { request_id }) -> Vec<v1::PlannedReboot> =
        Write nodes.reboot_nodes.reboots;
}

impl ApiClient {
    pub async fn leave_traffic(&self, node: &str) -> Result<()> {
        let request = write_request!(LeaveTrafficRequest { node: node.to_owned() });
        call!(self, RetrySafety::Write, nodes.leave_traffic(request)).map(drop)
    }

    pub async fn cancel_reboots(&self, names: Vec<String>) -> Result<Vec<String>> {
        let request = write_request!(CancelRebootsRequest { nodes: names });
        Ok(call!(self, RetrySafety::Write, nodes.cancel_reboots(request))?.node_names)
    }
}

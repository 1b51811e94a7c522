//! Reboot plans, and descriptions of a node's maintenance.

use skein_common::Timestamp;
use skein_proto::v1::{Liveness, Node, NodeMaintenance, PlannedReboot, RebootStep};

use super::{Column, TableRow, column};

impl TableRow for PlannedReboot {
    const COLUMNS: &'static [Column] = &[column("NODE"), column("ACTION"), column("MESSAGE")];

    fn cells(&self, _: Timestamp) -> Vec<String> {
        let (action, reason) = match (self.skip_reason.as_str(), self.wait_reason.as_str()) {
            ("", "") => ("reboot", ""),
            ("", reason) => ("wait", reason),
            (reason, _) => ("skip", reason),
        };
        let others = self
            .restarts
            .iter()
            .chain(&self.interruptions)
            .map(String::as_str)
            .filter(|one| !reason.contains(one));
        let parts: Vec<_> = others.chain([reason]).filter(|part| !part.is_empty()).collect();
        vec![self.node_name.clone(), action.to_owned(), parts.join("; ")]
    }

    name_and_json!(|row| row.node_name.clone(), "PlannedReboot");
}

#[must_use]
pub fn describe_reboot(status: &NodeMaintenance) -> String {
    let step = match status.reboot_step() {
        _ if status.reboot_stalled => "reboot stalled",
        RebootStep::Unspecified => "",
        RebootStep::Queued => "reboot queued",
        RebootStep::Leaving => "leaving traffic",
        RebootStep::Draining => "draining",
        RebootStep::Rebooting => "rebooting",
        RebootStep::Recovering => "recovering",
        RebootStep::Settling => "checking that services stay healthy",
        RebootStep::Done => "rebooted",
        RebootStep::Skipped => "reboot skipped",
    };
    if status.reboot_message.is_empty() {
        step.to_owned()
    } else {
        format!("{step}: {}", status.reboot_message)
    }
}

/// The most important fact about the node's maintenance.
pub(crate) fn summary(node: &Node) -> Option<String> {
    let status = node.maintenance.as_ref()?;
    let (step, is_up) = (status.reboot_step(), node.liveness() == Liveness::Ready);
    let is_required = is_up && status.reboot_required_since.is_some();
    Some(match step {
        _ if (RebootStep::Leaving..RebootStep::Done).contains(&step) => describe_reboot(status),
        _ if status.shutting_down => if is_up { "shutting down" } else { "shut down" }.to_owned(),
        RebootStep::Queued if is_up => describe_reboot(status),
        _ if is_up && status.leaving => {
            if status.has_left { "out of traffic" } else { "leaving traffic" }.to_owned()
        }
        RebootStep::Skipped if is_required => {
            format!("reboot required, but skipped: {}", status.reboot_message)
        }
        _ if is_required => "reboot required".to_owned(),
        _ => return None,
    })
}

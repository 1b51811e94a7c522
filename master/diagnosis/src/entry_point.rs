//! Whether visitors reach the site after the loss of a node.

use skein_proto::v1::GetEntryPointResponse;

use crate::check::{
    CheckResult,
    CheckStatus::{self, Failed, Warning},
};

const CHECK: &str = "entry-point";

/// `hosts` resolve only to the node next to each.
pub(super) fn check(status: &GetEntryPointResponse, hosts: &[(String, String)]) -> Vec<CheckResult> {
    let single = hosts.iter().map(|(host, node)| {
        Warning.of(
            CHECK,
            format!("{host} resolves only to {node}, so it is unreachable if that node is lost"),
            "let it follow the nodes with skein cluster entry-point set; see docs/operate/entry-point.md",
        )
    });
    provider(status).into_iter().chain(single).collect()
}

fn provider(status: &GetEntryPointResponse) -> Option<CheckResult> {
    let config = status.config.as_ref().filter(|config| !config.names.is_empty())?;
    let names = config.names.join(", ");
    let ready: Vec<_> =
        status.nodes.iter().filter(|node| node.obstacle.is_empty()).map(|node| &*node.name).collect();
    Some(if config.provider.is_empty() {
        let remedy = "if no other cluster uses it, run skein cluster entry-point set again";
        Warning.of(CHECK, format!("the entry point {names} is suspended"), remedy)
    } else if !status.problem.is_empty() {
        let message = format!("the provider of {names} fails: {}", status.problem);
        Failed.of(CHECK, message, "skein cluster entry-point test")
    } else if ready.len() < 2 {
        let message = format!("{names} can lead to fewer than two nodes");
        Warning.of(CHECK, message, "skein cluster entry-point status")
    } else {
        CheckStatus::Ok.of(CHECK, format!("{names} follows the ready nodes: {}", ready.join(", ")), "")
    })
}

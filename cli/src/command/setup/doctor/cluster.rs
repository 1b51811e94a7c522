//! Gets the diagnosis of the cluster, and adds what only a client can check: whether it reaches every master.

use std::time::Duration;

use futures_util::future::join_all;
use skein_output::check::{CheckResult, CheckStatus::Failed};
use skein_proto::v1::{Liveness, Member, MemberHealth};
use tokio::{net::TcpStream, time::timeout};

use super::CALL_TIMEOUT;
use crate::{app::App, failure::Failure, legacy, progress::poll::Poller};

/// Enough for the nodes of a small new cluster to probe each other.
const PROBES_WITHIN: Duration = Duration::from_secs(20);
const POLL_EVERY: Duration = Duration::from_millis(500);

/// # Errors
/// When no master reports its status.
pub(super) async fn check(app: &App) -> Result<Vec<CheckResult>, Failure> {
    let status = legacy::diagnosis::with_health(app.api.status().await?);
    if !status.leader.is_empty() {
        // The diagnosis reports why these reads fail.
        let _ = wait_for_probes(app).await;
    }
    let diagnosis = match app.api.diagnose().await {
        Ok(findings) => findings.into_iter().map(CheckResult::from).collect(),
        Err(_) => Box::pin(legacy::diagnosis::diagnose(app, &status)).await,
    };
    let others = status.members.iter().filter(|member| member.name != status.name);
    let unreported = others.filter(|member| member.health() != MemberHealth::Unreachable);
    Ok(join_all(unreported.map(connection_failure)).await.into_iter().flatten().chain(diagnosis).collect())
}

async fn connection_failure(member: &Member) -> Option<CheckResult> {
    let (name, at) = (&member.name, &member.api_address);
    let connects = matches!(timeout(CALL_TIMEOUT, TcpStream::connect(at)).await, Ok(Ok(_)));
    let remedy = "start skein-master there; if it is running, allow port 7070";
    (!connects)
        .then(|| Failed.of("masters", format!("{name} at {at} is unreachable from this machine"), remedy))
}

async fn wait_for_probes(app: &App) -> Result<(), Failure> {
    let up = app.api.nodes().await?.iter().filter(|node| node.liveness() == Liveness::Ready).count();
    let poller = Poller::start(POLL_EVERY, PROBES_WITHIN);
    loop {
        let report = app.api.node_conditions().await?;
        // A node that has just connected starts probing with its first heartbeat.
        let expects_more = (report.probing_nodes as usize) < up && poller.elapsed() < CALL_TIMEOUT;
        if (report.pending_nodes == 0 && !expects_more) || !poller.again().await {
            return Ok(());
        }
    }
}

//! Gets the diagnosis of the cluster, and adds what only a client can check: whether it reaches every master.

use futures_util::future::join_all;
use skein_master_diagnosis::diagnose;
use skein_output::{
    check::{CheckResult, CheckStatus::Failed},
    text,
};
use skein_proto::v1::{Member, MemberHealth};
use tokio::{net::TcpStream, time::timeout};

use super::CALL_TIMEOUT;
use crate::{app::App, failure::Result, progress::probes};

/// # Errors
/// When no master reports its status.
pub(super) async fn check(app: &App) -> Result<Vec<CheckResult>> {
    let status = app.api.cluster_status().await?;
    if !status.leader.is_empty() {
        // The diagnosis reports why these reads fail.
        let _ = probes::conditions(&app.api).await;
    }
    let diagnosis = match app.api.diagnose().await {
        Ok(findings) => findings.into_iter().map(CheckResult::from).collect(),
        // The status alone still shows which masters are missing.
        Err(failure) => diagnose(&status, Err(failure.to_string()), text::now()),
    };
    let is_direct = !app.api.masters.is_tunneled();
    let others = status.members.iter().filter(|member| is_direct && member.name != status.name);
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

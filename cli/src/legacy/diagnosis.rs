//! Collects the facts for a diagnosis from masters before version 0.7, which do not have `Diagnose`.
//!
//! It also serves a `--timeout` that is too short for that call.

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use skein_output::{
    check::CheckResult,
    diagnosis::{self, ClusterFacts},
    text,
};
use skein_proto::v1::{GetStatusResponse, MemberHealth};
use tonic::Code;

use crate::{app::App, failure::Failure};

const CONCURRENT_CALLS: usize = 16;

/// An older leader shows an unreachable member only by omitting its round-trip time.
pub fn with_health(mut status: GetStatusResponse) -> GetStatusResponse {
    let is_leader = status.leader == status.name;
    for member in status.members.iter_mut().filter(|member| member.health() == MemberHealth::Unspecified) {
        if is_leader && member.name != status.name && member.round_trip.is_none() {
            member.set_health(MemberHealth::Unreachable);
        }
    }
    status
}

pub async fn diagnose(app: &App, status: &GetStatusResponse) -> Vec<CheckResult> {
    let facts = facts(app).await.map_err(|failure| failure.to_string());
    diagnosis::diagnose(status, facts, text::now())
}

async fn facts(app: &App) -> Result<ClusterFacts, Failure> {
    // A list of nodes omits their data.
    let listed = app.api.nodes().await?;
    let calls = stream::iter(&listed).map(|one| async move {
        match app.api.node(&one.id).await {
            // It has just been removed.
            Err(Failure::Refused(why)) if why.code == Code::NotFound => Ok(one.clone()),
            result => result,
        }
    });
    let nodes: Vec<_> = calls.buffered(CONCURRENT_CALLS).try_collect().await?;
    let alerts = match app.api.alert_config().await {
        Err(Failure::Refused(why)) if why.code == Code::PermissionDenied => None,
        result => Some(result?.0),
    };
    Ok(ClusterFacts {
        nodes,
        services: app.api.services(&[]).await?,
        alerts,
        volumes: app.api.volumes().await.ok(),
        conditions: app.api.node_conditions().await.ok(),
        ..ClusterFacts::default()
    })
}

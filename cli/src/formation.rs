//! Detects masters that cannot serve requests because they do not belong to a cluster yet.
//!
//! Invariant: a command is aborted only if every given master has responded or refused the connection, and at least one
//! is waiting to be added to a cluster. If a master is slow or its response is ambiguous, the command continues.

use std::time::Duration;

use futures_util::future::join_all;
use skein_proto::v1::{GetStatusRequest, GetStatusResponse};
use tokio::time::{sleep, timeout};

use crate::{api, connection::ClientCredentials, failure::Failure, masters::FailoverClient};

/// The masters are queried only if the command still runs this long after its first request.
const ASK_AFTER: Duration = Duration::from_millis(300);
/// Shorter than the connect timeout, so that a master that does not respond at all counts as slow, not as unreachable.
const ANSWER_WITHIN: Duration = Duration::from_millis(900);

/// What one master reports about itself.
enum MembershipProbe {
    WaitsToBeAdded { address: String, name: String },
    Unreachable,
    Other,
}

/// Returns why the masters cannot serve requests. Never completes while they still might.
pub async fn detect_unformed_cluster(masters: &FailoverClient) -> Failure {
    // Each probe would be another SSH login. Only a formed cluster is reached that way.
    if masters.is_tunneled() {
        return std::future::pending().await;
    }
    masters.until_needed().await;
    sleep(ASK_AFTER).await;
    let answers =
        join_all(masters.addresses().iter().map(|address| probe_membership(masters.access(), address))).await;
    if answers.iter().all(|answer| !matches!(answer, MembershipProbe::Other)) {
        for answer in answers {
            if let MembershipProbe::WaitsToBeAdded { address, name } = answer {
                return Failure::NotFormed { address, name };
            }
        }
    }
    std::future::pending().await
}

async fn probe_membership(access: &ClientCredentials, address: &str) -> MembershipProbe {
    let status = async {
        let Ok(channel) = access.connect(address).await else { return MembershipProbe::Unreachable };
        match api::cluster(channel).get_status(GetStatusRequest {}).await.map(tonic::Response::into_inner) {
            Ok(GetStatusResponse { waits_to_be_added: true, name, .. }) => {
                MembershipProbe::WaitsToBeAdded { address: address.to_owned(), name }
            }
            Ok(_) | Err(_) => MembershipProbe::Other,
        }
    };
    timeout(ANSWER_WITHIN, status).await.unwrap_or(MembershipProbe::Other)
}

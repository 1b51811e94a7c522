//! Idempotent requests: a retry receives the response to the original request.
//!
//! Invariant: the set of stored responses depends only on the applied commands and their timestamps.

use std::time::Duration;

use super::ApplyCommandResult;
use crate::{
    command::{Command, CommandKind, CommandOutcome, Rejection, RequestKey},
    state::{ClusterState, RecordedRequest, WrittenObject},
};

/// How long a response is retained, measured by command timestamps.
pub const KEEP_REQUESTS: Duration = Duration::from_secs(600);
/// Maximum number of retained responses. The oldest are evicted first.
pub const MAX_REQUESTS: usize = 10_000;

pub(super) fn evict(state: &mut ClusterState) {
    let bound = state.time - KEEP_REQUESTS;
    while state.index.requests_by_time.get_min().is_some_and(|(at, _)| *at < bound) {
        state.drop_oldest_request();
    }
}

/// The original response, if this request has already been applied.
pub(super) fn recorded_response(
    state: &ClusterState,
    key: Option<&RequestKey>,
) -> Option<ApplyCommandResult> {
    let key = key?;
    let recorded = state.requests.get(&key.id)?;
    Some(if recorded.fingerprint == key.fingerprint {
        recorded.outcome.clone()
    } else {
        Err(Rejection::RequestIdReused { id: key.id.clone() })
    })
}

pub(super) fn record(
    state: &mut ClusterState,
    command: &Command,
    outcome: &Result<CommandOutcome, Rejection>,
) {
    let Some(key) = &command.request else { return };
    let recorded = RecordedRequest {
        fingerprint: key.fingerprint,
        outcome: outcome.clone(),
        revision: state.revision,
        at: state.time,
    };
    state.put_request(key.id.clone(), recorded);
    if let Some(object) = outcome.as_ref().ok().and_then(|outcome| written(state, &command.kind, outcome)) {
        state.written.put(key.id.clone(), object);
    }
    if state.requests.len() > MAX_REQUESTS {
        state.drop_oldest_request();
    }
}

/// The object contained in the response to this command, in its current state.
fn written(state: &ClusterState, kind: &CommandKind, outcome: &CommandOutcome) -> Option<WrittenObject> {
    match outcome {
        CommandOutcome::Service(id) => state.services.get(id).cloned().map(WrittenObject::Service),
        CommandOutcome::Node(id) => state.nodes.get(id).cloned().map(WrittenObject::Node),
        CommandOutcome::Config(id) => state.configs.get(id).cloned().map(WrittenObject::Config),
        CommandOutcome::Pool(id) => state.pools.get(id).cloned().map(WrittenObject::Pool),
        CommandOutcome::Silence(id) => state.alerts.silences.get(id).cloned().map(WrittenObject::Silence),
        CommandOutcome::Cluster(_) | CommandOutcome::Deployment(_) => None,
        CommandOutcome::Done => match kind {
            CommandKind::ConfigureCluster { .. } | CommandKind::Rebalance { .. } => {
                Some(WrittenObject::Settings(state.settings.clone()))
            }
            CommandKind::ConfigureAlerts { .. } => Some(WrittenObject::Alerts {
                config: state.alerts.config.clone(),
                modified_revision: state.alerts.modified_revision,
            }),
            _ => None,
        },
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use skein_common::ServiceId;

    use super::*;
    use crate::{
        invariant,
        state::written_objects::MAX_WRITTEN_BYTES,
        testing::{Cluster, spec},
    };

    #[test]
    fn retried_request_returns_the_object_as_originally_written() {
        let mut cluster = Cluster::new(0);
        let key = |id: &str| Some(RequestKey { id: id.to_owned(), fingerprint: 1 });
        let id = ServiceId::from_random(cluster.bits());
        cluster.apply_as(key("create"), CommandKind::CreateService { id, spec: Arc::new(spec("web")) });
        let created = cluster.state.service(id).cloned().expect("created");
        cluster.apply_as(
            key("scale"),
            CommandKind::ScaleService { id, expected: None, replicas: 0, stops: true },
        );
        let scaled = cluster.state.service(id).cloned().expect("scaled");
        cluster.apply_as(key("delete"), CommandKind::DeleteService { id, expected: None });
        cluster.settle();
        assert!(cluster.state.service(id).is_none());
        let loaded = cluster.state.reloaded();
        for state in [&cluster.state, &loaded] {
            let left = |request| state.as_written(request).and_then(|state| state.service(id).cloned());
            assert_eq!((left("create"), left("scale")), (Some(created.clone()), Some(scaled.clone())));
            assert!(left("delete").is_some_and(|service| service.deleting));
            assert!(state.as_written("another").is_none());
        }
        cluster.pass(KEEP_REQUESTS + Duration::from_millis(1));
        cluster.create(spec("db"));
        assert!(cluster.state.as_written("create").is_none());
        assert_eq!(invariant::check(&cluster.state), []);
    }

    #[test]
    fn stored_response_objects_are_bounded() {
        let mut cluster = Cluster::new(0);
        let mut heavy = spec("web");
        heavy.container.environment.insert("TEXT".to_owned(), "x".repeat(200 << 10));
        let most = MAX_WRITTEN_BYTES / (200 << 10);
        let id = cluster.create(heavy);
        for number in 0..=most {
            let replicas = u32::try_from(number + 2).expect("few");
            let key = RequestKey { id: number.to_string(), fingerprint: 0 };
            let scale = CommandKind::ScaleService { id, expected: None, replicas, stops: true };
            cluster.apply_as(Some(key), scale).outcome.expect("scaled");
        }
        assert!(cluster.state.as_written("0").is_none());
        assert!(cluster.state.as_written(&most.to_string()).is_some());
        assert!(cluster.state.request("0").is_some(), "the request itself is still known");
        assert_eq!(invariant::check(&cluster.state), []);
    }
}

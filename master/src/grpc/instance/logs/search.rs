//! Searches the containers and archives of all nodes, by name, so that deleted services are found too.
//!
//! Invariant: agents filter by the stack that each log records, so a restricted caller cannot tell a foreign name from
//! an unknown one. A log that is on two nodes is shown once. A node whose result is incomplete is named.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use parking_lot::Mutex;
use skein_common::{
    NodeId,
    access::ReadScope,
    instance::DesiredState,
    logs::{LatestLines, SCAN_LIMIT},
    node::Liveness,
    service::ServiceMode,
};
use skein_master_state::{ClusterState, Rejection, state::means_container_id};
use skein_os::log_merge::{LogMerge, MergeDelay};
use skein_proto::v1::{self, StreamLogsResponse, start_logs::Task, stream_logs_request::Source};
use tokio::{sync::mpsc, time::timeout};

use crate::{
    agent_streams::{
        StreamOpenError,
        logs::{LogStreams, LogTaskError},
    },
    grpc::request::read,
};

/// A node may scan until its limit without finding a line.
const SILENCE_LIMIT: Duration = SCAN_LIMIT.saturating_add(Duration::from_secs(10));
pub(super) const MERGE_DELAY: MergeDelay = MergeDelay { first: SILENCE_LIMIT, next: SILENCE_LIMIT };

/// For each container, the node that sent its first line.
type Senders = Arc<Mutex<BTreeMap<(String, u32), NodeId>>>;

/// Sends the lines of all nodes in time order. With `previous`, the search only adds to the streams of the instances
/// that still exist.
pub(super) fn start(
    state: &ClusterState,
    agents: &Arc<LogStreams>,
    request: &v1::StreamLogsRequest,
    scope: &ReadScope,
    caller: mpsc::Sender<StreamLogsResponse>,
) {
    let Some(mut selection) = selection(state, request, scope) else { return };
    let mut nodes: Vec<_> = state.nodes().collect();
    if let Some((service, node)) = global_replica(state, &selection.target) {
        selection.target = service;
        nodes.retain(|one| one.id == node);
    }
    let tail = request.tail.filter(|tail| *tail < u32::MAX);
    let (merge, lines) = LogMerge::start(MERGE_DELAY, StreamLogsResponse::line_time);
    let (senders, released) = (Senders::default(), state.released_nodes());
    for (node, caller) in nodes.iter().zip(merge.add(nodes.len())) {
        let kept =
            state.instances_on(node.id).filter(|one| request.previous && one.desired != DesiredState::Remove);
        let archives_only_instance_ids = kept.map(|instance| instance.id.to_string()).collect();
        let task = Some(Task::Search(v1::LogSearch { archives_only_instance_ids, ..selection.clone() }));
        let start = v1::StartLogs { tail, since: request.since, task, ..Default::default() };
        let search = NodeSearch {
            agents: agents.clone(),
            node: node.id,
            is_down: node.liveness == Liveness::Down,
            is_released: released.contains(&node.id),
            senders: senders.clone(),
            caller,
        };
        agents.tasks.spawn_until_end(search.run(start, node.description.name.clone()));
    }
    tokio::spawn(keep_latest(lines, tail, caller));
}

/// Agents know the IDs and names of instances, even of removed ones, but not those of containers.
pub(super) fn instance_target(state: &ClusterState, reference: &str) -> Result<String, Rejection> {
    match read::instance(state, reference) {
        Ok(instance)
            if reference == instance.id.to_string()
                || means_container_id(reference, &instance.observed.container_id) =>
        {
            Ok(instance.id.to_string())
        }
        // A name covers all instances that have had it.
        Ok(instance) => Ok(state.instance_name(&instance)),
        Err(_) => read::check_could_exist(reference).map(|()| reference.to_owned()),
    }
}

/// The service and the node of a name such as `agent.n2`. Agents know only numbered replicas by name.
fn global_replica(state: &ClusterState, name: &str) -> Option<(String, NodeId)> {
    state.nodes().filter(|_| state.service_by_name(name).is_none()).find_map(|node| {
        let service = name.strip_suffix(node.description.name.as_str())?.strip_suffix('.')?;
        let mode = &state.service_by_name(service)?.spec.mode;
        matches!(mode, ServiceMode::Global | ServiceMode::GlobalJob).then(|| (service.to_owned(), node.id))
    })
}

/// `None` = nothing can match. On the wire, an empty value would select everything.
fn selection(
    state: &ClusterState,
    request: &v1::StreamLogsRequest,
    scope: &ReadScope,
) -> Option<v1::LogSearch> {
    let (target, stack) = match request.source.clone()? {
        Source::Instance(id) => (id, String::new()),
        Source::Service(name) => {
            (read::service(state, &name).map_or(name, |service| service.spec.name.clone()), String::new())
        }
        Source::Stack(name) => (String::new(), name),
    };
    let readable_stacks: Vec<_> = scope.patterns().into_iter().flatten().cloned().collect();
    if target.is_empty() && stack.is_empty() || scope.is_restricted() && readable_stacks.is_empty() {
        return None;
    }
    Some(v1::LogSearch {
        target,
        stack,
        readable_stacks,
        until: request.until,
        pattern: request.pattern.clone(),
        ..Default::default()
    })
}

struct NodeSearch {
    agents: Arc<LogStreams>,
    node: NodeId,
    is_down: bool,
    /// Its pool has copied its logs to another node.
    is_released: bool,
    senders: Senders,
    caller: mpsc::Sender<StreamLogsResponse>,
}

impl NodeSearch {
    async fn run(self, start: v1::StartLogs, node_name: String) {
        tokio::select! {
            () = self.caller.closed() => {}
            relayed = self.relay(&start) => match relayed {
                Ok(()) => {}
                Err(LogTaskError::Unreachable(_)) if self.is_released => {}
                Err(error) => {
                    let error = error.to_string();
                    let failure = StreamLogsResponse { node_name, error, ..Default::default() };
                    let _caller_is_gone = self.caller.send(failure).await;
                }
            },
        }
    }

    async fn relay(&self, start: &v1::StartLogs) -> Result<(), LogTaskError> {
        if self.is_down && self.agents.sessions.of(self.node).is_none() {
            return Err(StreamOpenError::NotConnected.into());
        }
        let mut stream = self.agents.start_task(self.node, start).await?;
        let silent = |_| LogTaskError::Failed("the search timed out".to_owned());
        while let Some(message) = timeout(SILENCE_LIMIT, stream.next_of_task()).await.map_err(silent)?? {
            for line in message.found {
                let container = (line.instance_id.clone(), line.attempt);
                let is_first_copy = *self.senders.lock().entry(container).or_insert(self.node) == self.node;
                if is_first_copy && self.caller.send(line).await.is_err() {
                    return Ok(());
                }
            }
        }
        Ok(())
    }
}

/// With a `count`, each node sends its own last lines, of which these are the last. `None` = the caller is gone.
async fn keep_latest(
    mut lines: mpsc::Receiver<StreamLogsResponse>,
    count: Option<u32>,
    caller: mpsc::Sender<StreamLogsResponse>,
) -> Option<()> {
    let mut latest = LatestLines::new(count.unwrap_or_default());
    loop {
        let next = tokio::select! {
            next = lines.recv() => next,
            () = caller.closed() => return None,
        };
        let Some(entry) = next else { break };
        match entry.line_time().filter(|_| count.is_some()) {
            Some(at) => latest.add(at, entry.line.len(), entry),
            None => caller.send(entry).await.ok()?,
        }
    }
    let truncation = latest.truncation().map(|error| StreamLogsResponse { error, ..Default::default() });
    for line in latest.into_lines().chain(truncation) {
        caller.send(line).await.ok()?;
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use skein_master_planner::testing::{Cluster, global, spec};

    use super::*;

    #[test]
    fn a_global_replica_is_searched_as_its_service_on_its_node() {
        let mut cluster = Cluster::new(2);
        cluster.create(global("agent"));
        cluster.create(spec("web"));
        let found = ["agent.n2", "agent.n3", "web.n2"].map(|name| global_replica(&cluster.state, name));
        assert_eq!(found, [Some(("agent".to_owned(), cluster.node("n2"))), None, None]);
    }
}

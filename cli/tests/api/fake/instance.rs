//! The instances of the fake masters, with their watches and logs.

use skein_proto::v1::{self, instance_service_server::InstanceService, watch_instances_response::Message};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Request, Response, Streaming};

use super::{FakeMasterServer, FakeResult, ScriptedStream, scripted_stream, snapshot, status, synced};

#[tonic::async_trait]
impl InstanceService for FakeMasterServer {
    type WatchInstancesStream = ScriptedStream<v1::WatchInstancesResponse>;
    type StreamLogsStream = ScriptedStream<v1::StreamLogsResponse>;
    type ExecStream = ScriptedStream<v1::ExecResponse>;

    async fn exec(&self, request: Request<Streaming<v1::ExecRequest>>) -> FakeResult<Self::ExecStream> {
        self.answer_exec(request).await
    }

    async fn get_instance(
        &self,
        request: Request<v1::GetInstanceRequest>,
    ) -> FakeResult<v1::GetInstanceResponse> {
        let id = request.into_inner().instance;
        let world = self.call("get_instance", &id)?;
        let instance = world.instances.iter().find(|one| one.id == id || one.name == id).cloned();
        let instance =
            instance.ok_or_else(|| status(Code::NotFound, "NOT_FOUND", "there is no such instance"))?;
        Ok(Response::new(v1::GetInstanceResponse { instance: Some(instance) }))
    }

    async fn list_instance_events(
        &self,
        request: Request<v1::ListInstanceEventsRequest>,
    ) -> FakeResult<v1::ListInstanceEventsResponse> {
        drop(self.call("list_instance_events", request.into_inner().instance)?);
        let step = |attempt, phase: v1::Phase, cause: &str, actor: &str| v1::InstanceEvent {
            revision: 7,
            attempt,
            phase: phase.into(),
            desired: v1::Desired::Run.into(),
            cause: cause.to_owned(),
            actor: actor.to_owned(),
            ..Default::default()
        };
        let events = vec![
            step(1, v1::Phase::Assigned, "", "masters"),
            step(2, v1::Phase::Assigned, "exit code 1", "node n1"),
        ];
        Ok(Response::new(v1::ListInstanceEventsResponse { events }))
    }

    async fn explain(&self, request: Request<v1::ExplainRequest>) -> FakeResult<v1::ExplainResponse> {
        let name = request.into_inner().instance;
        drop(self.call("explain", &name)?);
        let filter =
            v1::FilterExplanation { reason: "drained".to_owned(), nodes: 1, examples: vec!["n2".to_owned()] };
        let best = v1::NodeScore {
            node_name: "n1".to_owned(),
            score: 48.75,
            priority: 50.0,
            resources: -1.25,
            busy_percent: 5,
            instances: 2,
            ..Default::default()
        };
        let second = v1::NodeScore {
            node_name: "n3".to_owned(),
            image_missing: true,
            busy_percent: 0,
            instances: 1,
            behind: "its image may not be there".to_owned(),
            ..best.clone()
        };
        Ok(Response::new(v1::ExplainResponse {
            instance_name: name,
            node_name: "n1".to_owned(),
            strategy: v1::Strategy::Spread.into(),
            priority: 50,
            nodes: 2,
            filters: vec![filter],
            best: vec![best, second],
            ..Default::default()
        }))
    }

    async fn list_instances(
        &self,
        request: Request<v1::ListInstancesRequest>,
    ) -> FakeResult<v1::ListInstancesResponse> {
        let request = request.into_inner();
        let world = self.call("list_instances", &request.service)?;
        let matches = |instance: &&v1::Instance| {
            request.service.is_empty()
                || [&instance.service_id, &instance.service_name].contains(&&request.service)
        };
        let instances = world.instances.iter().filter(matches).cloned().collect();
        Ok(Response::new(v1::ListInstancesResponse { instances, ..Default::default() }))
    }

    async fn watch_instances(
        &self,
        request: Request<v1::WatchInstancesRequest>,
    ) -> FakeResult<Self::WatchInstancesStream> {
        let (script, open_time) = {
            let mut world = self.call("watch_instances", request.into_inner().after_revision)?;
            let script = world.instance_watches.pop_front().unwrap_or_else(|| {
                let all = world.instances.iter().cloned().map(|instance| Ok(snapshot(instance)));
                all.chain([Ok(synced(1))]).collect()
            });
            for message in script.iter().flatten().filter_map(|response| response.message.clone()) {
                let instances = match message {
                    Message::Snapshot(instance) => vec![instance],
                    Message::Changes(all) => {
                        all.changes.into_iter().filter_map(|change| change.instance).collect()
                    }
                    Message::Synced(_) | Message::Bookmark(_) => Vec::new(),
                };
                world.reported.extend(instances.into_iter().map(|instance| (instance.id.clone(), instance)));
            }
            (script, world.open_time)
        };
        tokio::time::sleep(open_time).await; // polls: nothing, the time itself is the fault
        Ok(Response::new(scripted_stream(script)))
    }

    async fn stream_logs(
        &self,
        request: Request<v1::StreamLogsRequest>,
    ) -> FakeResult<Self::StreamLogsStream> {
        let request = request.into_inner();
        let since = request.since.map(|since| since.seconds);
        let mut world = self
            .call("stream_logs", format!("{:?} tail {:?} since {since:?}", request.source, request.tail))?;
        let script = world.logs.pop_front().unwrap_or_default();
        let (sender, receiver) = mpsc::channel(script.len().max(1));
        for word in script {
            sender.try_send(word).expect("room");
        }
        Ok(Response::new(Box::pin(ReceiverStream::new(receiver))))
    }
}

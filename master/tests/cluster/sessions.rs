//! Sessions: what agents receive, and how sessions are closed.

use std::time::{Duration, Instant};

use skein_common::{
    ClusterId, InstanceId, NodeId, Timestamp,
    instance::{DesiredState, InstancePhase, InstanceReport, ReportedStatus, assignment::AssignmentContent},
    metric::{
        load::{EjectionCause, EjectionStatus, FrontLoad, InstanceLoad, LoadReport, PortLoad, RequestCounts},
        usage::HostUsage,
    },
    node::Liveness,
    service::PortPublishing,
};
use skein_master_planner::testing::{publishing, replicated, spec};
use skein_proto::{
    ProtocolRange,
    convert::Hello,
    v1::{self, session_request, session_response::Message},
};
use tonic::{Code, Request, client::Grpc, codegen::http::uri::PathAndQuery};

use super::{
    agent::{ScriptedAgent, client, hello, report, serve_logs},
    harness::{MasterTestCluster, reason, until, within_timeout},
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn instance_lifecycle_from_assignment_to_removal() {
    let cluster = MasterTestCluster::start(3).await;
    let leader = cluster.leader().await;
    let other = cluster.follower().await;
    let (mut agent, set) = ScriptedAgent::join(cluster.address(leader), hello(1)).await;
    assert_eq!(set.content, AssignmentContent::Full(Vec::new()));
    cluster.apply(other, &spec("web")).await;
    let delta = agent.update().await;
    let AssignmentContent::Delta { from, upserts, .. } = delta.content else { panic!("{delta:?}") };
    assert_eq!(from, set.generation);
    assert_eq!(delta.term, set.term);
    let (id, desired) = (upserts[0].instance, upserts[0].desired);
    assert_eq!((desired, upserts[0].service_name.as_str(), upserts[0].slot), (DesiredState::Run, "web", 1));

    agent.report(&[report(id, 1, InstancePhase::Ready)]).await;
    until("the instance is ready on every master", async || {
        let instances = cluster.instances_of(other, "web").await;
        let observed = instances[0].observed.as_ref()?;
        (observed.phase() == v1::Phase::Ready && instances[0].node_name == "n1").then_some(())
    })
    .await;
    let get = v1::GetServiceRequest { service: "web".to_owned(), ..Default::default() };
    let service =
        cluster.services(other).get_service(get.clone()).await.unwrap().into_inner().service.unwrap();
    let status = service.status.unwrap();
    assert_eq!((status.desired, status.running, status.ready, status.updated), (1, 1, 1, 1));

    let delete = v1::DeleteServiceRequest { service: "web".to_owned(), ..Default::default() };
    cluster.services(other).delete_service(delete).await.unwrap();
    assert_eq!(agent.assigned().await, (id, DesiredState::Remove));
    // Its process still runs, but the instance no longer belongs to the service.
    let service = cluster.services(other).get_service(get).await.unwrap().into_inner().service.unwrap();
    let status = service.status.unwrap();
    assert_eq!((status.desired, status.running, status.ready, status.updated), (0, 0, 0, 0));
    agent.report(&[InstanceReport { instance: id, news: ReportedStatus::Gone }]).await;
    let removal = agent.update().await;
    assert!(matches!(removal.content, AssignmentContent::Delta { ref removals, .. } if *removals == [id]));
    until("the service is forgotten", async || {
        let state = cluster.master(other).store().snapshot();
        (state.services().count() == 0 && state.instance_count() == 0).then_some(())
    })
    .await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn agents_of_other_versions_connect_if_they_share_a_protocol() {
    let cluster = MasterTestCluster::start(1).await;
    let newest = ProtocolRange::OURS.newest;
    for (number, oldest_protocol, newest_protocol) in [(2, newest, newest), (3, newest, newest + 2)] {
        let wire = v1::Hello { oldest_protocol, newest_protocol, ..(&hello(number)).into() };
        let mut agent = ScriptedAgent::connect_as(cluster.address(0), hello(number), wire).await;
        let Message::Welcome(welcome) = agent.next().await.unwrap() else { panic!("no Welcome") };
        assert_eq!(welcome.protocol, newest);
    }
    let protocols = ProtocolRange { oldest: newest + 1, newest: newest + 3 };
    let mut agent = ScriptedAgent::connect(cluster.address(0), Hello { protocols, ..hello(4) }).await;
    let refused = agent.end().await;
    assert_eq!(reason(&refused), (Code::FailedPrecondition, "OTHER_PROTOCOL".to_owned()));
    assert!(refused.message().ends_with("upgrade the masters"), "{refused}");
    cluster.stop().await;
}

/// Sends the Hello of version 0.6 for `n1`, and returns the response.
async fn connect_old_agent(address: std::net::SocketAddr) -> tonic::Status {
    let mut old = hello(1);
    old.description.agent_version = "0.6.0".to_owned();
    let wire = v1::Hello {
        moves_volumes: false,
        replicates_volumes: false,
        restores_missing_paths: false,
        ..(&old).into()
    };
    ScriptedAgent::connect_as(address, old, wire).await.next().await.unwrap_err()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_agent_before_0_7_is_rejected_and_its_node_keeps_its_instances_under_every_leader() {
    const DOWN_AFTER: Duration = Duration::from_millis(2_500);
    let mut cluster = MasterTestCluster::start_with(3, |config| {
        config.liveness.heartbeat = Duration::from_millis(500);
        (config.liveness.down_after, config.liveness.grace) = (DOWN_AFTER, DOWN_AFTER);
    })
    .await;
    let mut leader = cluster.leader().await;
    let (mut agent, _) = ScriptedAgent::join(cluster.address(leader), hello(1)).await;
    cluster.apply(leader, &spec("web")).await;
    let (id, _) = agent.assigned().await;
    agent.report(&[report(id, 1, InstancePhase::Ready)]).await;
    let refused = connect_old_agent(cluster.address(leader)).await;
    assert_eq!(reason(&refused), (Code::FailedPrecondition, "AGENT_TOO_OLD".to_owned()));
    assert!(
        refused.message().contains("version 0.6.0") && refused.message().contains("upgrade Skein"),
        "{refused}"
    );
    drop(agent);

    // The agent never reaches the second leader.
    for is_first in [true, false] {
        // Without a responsive node, no node is marked as down anyway.
        let (mut other, _) = ScriptedAgent::join(cluster.address(leader), hello(2)).await;
        let began = Instant::now();
        while began.elapsed() < 2 * DOWN_AFTER {
            if is_first {
                connect_old_agent(cluster.address(leader)).await;
            }
            other.beat().await;
            assert!(matches!(other.next().await.unwrap(), Message::Heartbeat(_)), "n2 has a replacement");
            tokio::time::sleep(Duration::from_millis(100)).await; // polls: that n2 gets no replacement
        }
        let state = cluster.master(leader).store().snapshot();
        let node = state.node_by_name("n1").unwrap();
        assert_eq!((node.liveness, state.instance_count()), (Liveness::Unknown, 1));
        assert_eq!(node.liveness_reason, "its agent is older than version 0.7: upgrade Skein on the node");
        let listed =
            cluster.nodes(leader).list_node_conditions(v1::ListNodeConditionsRequest::default()).await;
        let conditions = listed.unwrap().into_inner().conditions;
        let found = conditions.iter().find(|one| one.r#type == "AgentTooOld").unwrap();
        assert!(found.node_id == node.id.to_string() && found.breaks_traffic, "NodeDegraded needs {found:?}");
        if is_first {
            cluster.stop_one(leader).await;
            leader = cluster.leader().await;
        }
    }

    let (_upgraded, set) =
        ScriptedAgent::join(cluster.address(leader), Hello { incarnation: 2, ..hello(1) }).await;
    let AssignmentContent::Full(kept) = set.content else { panic!("{set:?}") };
    assert_eq!(Vec::from_iter(kept.iter().map(|one| (one.instance, one.desired))), [(id, DesiredState::Run)]);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_redirects_to_the_leader() {
    let cluster = MasterTestCluster::start(3).await;
    let (leader, follower) = (cluster.leader().await, cluster.follower().await);
    let mut agent = ScriptedAgent::connect(cluster.address(follower), hello(1)).await;
    let Message::Redirect(redirect) = agent.next().await.unwrap() else { panic!("no Redirect") };
    assert_eq!(redirect.leader, cluster.address(leader).to_string());
    assert_eq!(redirect.masters.len(), 3);
    assert_eq!(agent.end().await.code(), Code::Ok);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn connected_agent_learns_of_changed_masters() {
    let cluster = MasterTestCluster::start(3).await;
    let (leader, follower) = (cluster.leader().await, cluster.follower().await);
    let (mut agent, _) = ScriptedAgent::join(cluster.address(leader), hello(1)).await;
    cluster.master(leader).store().remove_master(cluster.master(follower).name()).await.unwrap();
    let redirect = until("a Redirect", async || {
        agent.beat().await;
        let Message::Redirect(redirect) = agent.next().await.unwrap() else { return None };
        Some(redirect)
    })
    .await;
    assert_eq!((redirect.leader, redirect.masters.len()), (cluster.address(leader).to_string(), 2));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn resync_resends_all_assignments_and_heartbeats_get_responses() {
    let cluster = MasterTestCluster::start(1).await;
    let (mut agent, _) = ScriptedAgent::join(cluster.address(0), hello(1)).await;
    cluster.apply(0, &replicated("web", 2)).await;
    let delta = agent.update().await;
    agent.send(session_request::Message::Resync(v1::Resync { reason: "test".to_owned() })).await;
    let set = agent.update().await;
    let AssignmentContent::Full(all) = set.content else { panic!("{set:?}") };
    assert_eq!(all.len(), 2);
    assert!(set.generation >= delta.generation);

    let host = HostUsage { at: Timestamp::from_unix_ms(1), cpu_millis: 250, ..HostUsage::default() };
    let heartbeat = v1::Heartbeat { host: Some((&host).into()), ..v1::Heartbeat::default() };
    agent.send(session_request::Message::Heartbeat(heartbeat)).await;
    assert!(matches!(agent.next().await.unwrap(), Message::Heartbeat(answer) if answer.term == set.term));
    let usage = cluster.usage(0).list_node_usage(v1::ListNodeUsageRequest {}).await.unwrap().into_inner();
    assert_eq!(usage.nodes[0].node_name, "n1");
    assert_eq!(usage.nodes[0].usage.as_ref().unwrap().cpu_millis, 250);
    cluster.stop().await;
}

/// The agent in this test accepts messages up to 4 MiB, the default of gRPC clients.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn assignments_larger_than_one_message_are_delivered() {
    let cluster = MasterTestCluster::start(1).await;
    let (mut agent, _) = ScriptedAgent::join(cluster.address(0), hello(1)).await;
    let mut large = replicated("large", 30);
    large.container.environment.insert("TEXT".to_owned(), "x".repeat(200_000));
    cluster.apply(0, &large).await;
    let mut told = 0;
    while told < 30 {
        let AssignmentContent::Delta { upserts, .. } = agent.update().await.content else { panic!("a set") };
        told += upserts.len();
    }
    let (_agent, set) = ScriptedAgent::join(cluster.address(0), Hello { incarnation: 2, ..hello(1) }).await;
    let AssignmentContent::Full(all) = set.content else { panic!("no set") };
    assert_eq!(all.len(), 30);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn balancer_load_is_available_from_every_master() {
    let cluster = MasterTestCluster::start(3).await;
    let (leader, other) = (cluster.leader().await, cluster.follower().await);
    let (mut agent, _) = ScriptedAgent::join(cluster.address(leader), hello(1)).await;
    let web = publishing(replicated("web", 2), 80, PortPublishing::Ingress { port: Some(8080) });
    cluster.apply(other, &web).await;
    let delta = agent.update().await;
    let AssignmentContent::Delta { upserts, .. } = delta.content else { panic!("{delta:?}") };
    let (ready, starting) = (upserts[0].clone(), upserts[1].instance);
    agent.report(&[report(ready.instance, 1, InstancePhase::Ready)]).await;

    let mut counts = RequestCounts { tries: 30, retries: 10, ..RequestCounts::default() };
    counts.latencies.record(Duration::from_millis(100));
    let out = Some(EjectionStatus { cause: EjectionCause::Late, remaining: Duration::from_secs(9) });
    let load = LoadReport {
        at: Timestamp::from_unix_ms(1),
        interval: Duration::from_secs(2),
        ports: vec![PortLoad {
            service: ready.service,
            container_port: 80,
            protocol: skein_common::service::Protocol::Tcp,
            published: Some(8080),
            front: FrontLoad { waiting: 3, refused: 1, ..FrontLoad::default() },
            instances: vec![InstanceLoad { in_flight: 4, out, ..InstanceLoad::new(ready.instance, counts) }],
        }],
    };
    let heartbeat = v1::Heartbeat { load: Some((&load).into()), ..v1::Heartbeat::default() };
    agent.send(session_request::Message::Heartbeat(heartbeat)).await;
    let ask = |by_node| v1::GetBalanceRequest { service: "web".to_owned(), window: None, by_node };
    let port = until("the follower tells it", async || {
        let mut ports = cluster.balance(other).get_balance(ask(false)).await.unwrap().into_inner().ports;
        ports.pop().filter(|port| port.nodes == 1 && port.endpoints.iter().any(|one| one.weight > 0))
    })
    .await;
    assert_eq!((port.published_port, port.front.unwrap().waiting), (8080, 3));
    assert!((port.rate - (30.0 - 10.0 + 1.0 + 3.0) / 2.0).abs() < 1e-9, "{}", port.rate);
    let of = |id: InstanceId| port.endpoints.iter().find(|one| one.instance_id == id.to_string()).unwrap();
    let (one, two) = (of(ready.instance), of(starting));
    assert_eq!((one.in_flight, one.weight, one.node_name.as_str()), (4, 100, "n1"));
    assert!((one.share - 1.0).abs() < 1e-9 && (one.measured_share - 1.0).abs() < 1e-9);
    assert_eq!(one.out, ["too many timeouts: ejected on 1 of 1 nodes (n1), 9 s remaining"]);
    let p50 = one.p50.unwrap().nanos;
    assert!((93_000_000..107_000_000).contains(&p50), "{p50}");
    assert_eq!((two.weight, two.address.as_str()), (0, ""));
    assert!(two.out[0].starts_with("not ready"), "{:?}", two.out);
    let by_node = cluster.balance(leader).get_balance(ask(true)).await.unwrap().into_inner().ports;
    assert_eq!(by_node.iter().map(|port| port.node_name.as_str()).collect::<Vec<_>>(), ["n1"]);
    let unknown = v1::GetBalanceRequest { service: "nix".to_owned(), ..ask(false) };
    assert_eq!(cluster.balance(other).get_balance(unknown).await.unwrap_err().code(), Code::NotFound);
    drop(agent);
    until("without a session nothing is known", async || {
        let ports = cluster.balance(other).get_balance(ask(false)).await.unwrap().into_inner().ports;
        (ports[0].nodes == 0).then_some(())
    })
    .await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn latest_session_of_a_node_replaces_the_previous_one() {
    let cluster = MasterTestCluster::start(1).await;
    let (mut first, _) = ScriptedAgent::join(cluster.address(0), hello(1)).await;
    let (mut second, _) = ScriptedAgent::join(cluster.address(0), hello(1)).await;
    assert_eq!(reason(&first.end().await), (Code::Aborted, "SESSION_REPLACED".to_owned()));
    let mut newer = hello(1);
    newer.incarnation = 2;
    let (mut third, _) = ScriptedAgent::join(cluster.address(0), newer).await;
    assert_eq!(reason(&second.end().await), (Code::Aborted, "SESSION_REPLACED".to_owned()));
    let mut old = ScriptedAgent::connect(cluster.address(0), hello(1)).await;
    assert_eq!(old.end().await.code(), Code::FailedPrecondition);
    third.beat().await;
    assert!(matches!(third.next().await.unwrap(), Message::Heartbeat(_)));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn force_removed_node_is_disconnected_and_can_rejoin() {
    let cluster = MasterTestCluster::start(3).await;
    let (leader, other) = (cluster.leader().await, cluster.follower().await);
    let (mut stays, _) = ScriptedAgent::join(cluster.address(leader), hello(2)).await;
    let (mut agent, _) = ScriptedAgent::join(cluster.address(leader), hello(1)).await;
    let remove = v1::DeleteNodeRequest { node: "n1".to_owned(), force: true, ..Default::default() };
    cluster.nodes(other).delete_node(remove).await.unwrap();
    assert_eq!(reason(&agent.end().await), (Code::NotFound, "NODE_REMOVED".to_owned()));
    let (mut again, set) = ScriptedAgent::join(cluster.address(leader), hello(1)).await;
    assert_eq!(set.content, AssignmentContent::Full(Vec::new()));
    for agent in [&mut again, &mut stays] {
        agent.beat().await;
        assert!(matches!(agent.next().await.unwrap(), Message::Heartbeat(_)));
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn protocol_violation_closes_only_that_session() {
    let cluster = MasterTestCluster::start(1).await;
    let address = cluster.address(0);
    let (mut good, _) = ScriptedAgent::join(address, hello(9)).await;
    let mut other_protocol = hello(1);
    other_protocol.protocols = ProtocolRange { oldest: 99, newest: 99 };
    let mut other_cluster = hello(1);
    other_cluster.cluster_id = Some(ClusterId::from_random(1));
    let mut other_term = hello(1);
    other_term.term = 1 << 40;
    let mut same_name = hello(1);
    same_name.description.name = "n9".to_owned();
    for (hello, code) in [
        (other_protocol, Code::FailedPrecondition),
        (other_cluster, Code::FailedPrecondition),
        // This leader has a quorum, so it was not deposed: the masters have lost that term. Agents retry either way.
        (other_term, Code::FailedPrecondition),
        (same_name, Code::FailedPrecondition),
    ] {
        let status = ScriptedAgent::connect(address, hello.clone()).await.end().await;
        assert_eq!(status.code(), code, "{hello:?}: {status:?}");
    }
    let no_name = {
        let mut wire = v1::Hello::from(&hello(1));
        wire.description.as_mut().unwrap().name.clear();
        session_request::Message::Hello(wire)
    };
    let beat = || session_request::Message::Heartbeat(v1::Heartbeat::default());
    for first in [Some(no_name), Some(beat()), None] {
        let stream = tokio_stream::iter([v1::SessionRequest { message: first.clone() }]);
        let mut answers = client(address).await.session(stream).await.unwrap().into_inner();
        let status = within_timeout("the end", answers.message()).await.unwrap_err();
        assert_eq!(status.code(), Code::InvalidArgument, "{first:?}");
    }
    let status = garbage(address).await;
    assert_eq!(status.code(), Code::InvalidArgument, "{status:?}");

    let (mut twice, _) = ScriptedAgent::join(address, hello(2)).await;
    twice.send(session_request::Message::Hello((&hello(2)).into())).await;
    assert_eq!(reason(&twice.end().await), (Code::InvalidArgument, "MALFORMED_MESSAGE".to_owned()));
    let (mut nameless, _) = ScriptedAgent::join(address, hello(3)).await;
    let report = v1::Report { instances: vec![v1::InstanceReport::default()] };
    nameless.send(session_request::Message::Report(report)).await;
    assert_eq!(nameless.end().await.code(), Code::InvalidArgument);

    good.beat().await;
    assert!(matches!(good.next().await.unwrap(), Message::Heartbeat(_)), "the others go on");
    cluster.stop().await;
}

/// Sends bytes that are not a message of this stream.
async fn garbage(address: std::net::SocketAddr) -> tonic::Status {
    let endpoint = tonic::transport::Endpoint::from_shared(format!("http://{address}")).unwrap();
    let mut grpc = Grpc::new(endpoint.connect().await.unwrap());
    grpc.ready().await.unwrap();
    // Sends a varint where a message is expected.
    let binding = v1::PortBinding { container_port: 7, ..Default::default() };
    let codec = tonic_prost::ProstCodec::<v1::PortBinding, v1::SessionResponse>::default();
    let path = PathAndQuery::from_static("/skein.v1.AgentService/Session");
    let stream = Request::new(tokio_stream::iter([binding]));
    let mut answers = grpc.streaming(stream, path, codec).await.unwrap().into_inner();
    within_timeout("the end", answers.message()).await.unwrap_err()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn removal_completes_when_agent_reconnects_without_the_instance() {
    let cluster = MasterTestCluster::start(1).await;
    let (mut agent, _) = ScriptedAgent::join(cluster.address(0), hello(1)).await;
    cluster.apply(0, &spec("web")).await;
    let (id, _) = agent.assigned().await;
    agent.report(&[report(id, 1, InstancePhase::Ready)]).await;
    drop(agent);
    let delete = v1::DeleteServiceRequest { service: "web".to_owned(), ..Default::default() };
    cluster.services(0).delete_service(delete).await.unwrap();
    until("the removal is planned", async || {
        let state = cluster.master(0).store().snapshot();
        state.instance(id).is_none_or(|instance| instance.desired == DesiredState::Remove).then_some(())
    })
    .await;
    // The agent reconnects without the instances that were marked for removal in the meantime.
    let mut again = hello(1);
    again.incarnation = 2;
    let _agent = ScriptedAgent::join(cluster.address(0), again).await;
    until("the service is forgotten", async || {
        let state = cluster.master(0).store().snapshot();
        (state.services().count() == 0 && state.instance_count() == 0).then_some(())
    })
    .await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn logs_come_from_the_agent_through_any_master() {
    let cluster = MasterTestCluster::start(3).await;
    let (leader, follower) = (cluster.leader().await, cluster.follower().await);
    let (mut agent, _) = ScriptedAgent::join(cluster.address(leader), hello(1)).await;
    cluster.apply(leader, &spec("web")).await;
    let (id, _) = agent.assigned().await;
    let request = v1::StreamLogsRequest {
        source: Some(v1::stream_logs_request::Source::Service("web".to_owned())),
        ..Default::default()
    };
    let mut lines = cluster.instances(follower).stream_logs(request).await.unwrap().into_inner();
    let mut pusher = client(cluster.address(leader)).await;
    let reader = pusher.clone();
    tokio::spawn(async move {
        while let Ok(message) = agent.next().await {
            match message {
                Message::StartLogs(start) => drop(tokio::spawn(serve_logs(reader.clone(), start.stream_id))),
                Message::Delta(delta) => {
                    let id = delta.upserts[0].instance_id.parse().unwrap();
                    agent.report(&[report(id, 1, InstancePhase::Running)]).await;
                }
                _ => {}
            }
        }
    });
    let got = within_timeout("a line", lines.message()).await.unwrap().unwrap();
    assert_eq!((got.line.as_ref(), got.instance_name.as_str()), (id.to_string().as_bytes(), "web.1"));
    assert_eq!(got.node_name, "n1");
    assert!(within_timeout("the end", lines.message()).await.unwrap().is_none());

    let follow = v1::StreamLogsRequest {
        source: Some(v1::stream_logs_request::Source::Service("web".to_owned())),
        follow: true,
        ..Default::default()
    };
    let mut lines = cluster.instances(follower).stream_logs(follow).await.unwrap().into_inner();
    cluster.apply(leader, &replicated("web", 2)).await;
    let got = loop {
        let got = within_timeout("a line of the new instance", lines.message()).await.unwrap().unwrap();
        if got.instance_name == "web.2" {
            break got;
        }
    };
    assert_eq!(got.line, got.instance_id);

    let unasked = v1::PushLogsRequest { stream_id: "nobody".to_owned(), ..Default::default() };
    let status = pusher.push_logs(tokio_stream::iter([unasked])).await.unwrap_err();
    assert_eq!(status.code(), Code::NotFound);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn draining_a_node_moves_its_instances() {
    let cluster = MasterTestCluster::start(1).await;
    let (mut first, _) = ScriptedAgent::join(cluster.address(0), hello(1)).await;
    cluster.apply(0, &spec("web")).await;
    let (id, _) = first.assigned().await;
    first.report(&[report(id, 1, InstancePhase::Ready)]).await;
    let (mut second, _) = ScriptedAgent::join(cluster.address(0), hello(2)).await;
    let drain = v1::UpdateNodeRequest {
        node: "n1".to_owned(),
        availability: v1::Availability::Drained.into(),
        ..Default::default()
    };
    let node = cluster.nodes(0).update_node(drain).await.unwrap().into_inner().node.unwrap();
    assert_eq!(node.availability(), v1::Availability::Drained);
    let stop = async {
        let (_, desired) = first.assigned().await;
        assert!(desired > DesiredState::Run);
        first.report(&[report(id, 1, InstancePhase::Stopped)]).await;
    };
    // The second agent must respond meanwhile, because the drain waits until it has pulled the image.
    let ((), (replacement, desired)) = tokio::join!(stop, second.assigned());
    assert_ne!(replacement, id);
    assert_eq!(desired, DesiredState::Run);
    let gone = NodeId::from_random(2).to_string();
    let refused = v1::DeleteNodeRequest { node: gone, ..Default::default() };
    let status = cluster.nodes(0).delete_node(refused).await.unwrap_err();
    assert_eq!(status.code(), Code::FailedPrecondition);
    cluster.stop().await;
}

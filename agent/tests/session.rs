//! Tests of the complete agent against a scripted master, with the in-memory engine.
//!
//! These tests cover streams, files and tasks. The agent's decisions are tested in `agent/core`.

mod demand;
mod endpoints;
mod overhead;
mod restart;
mod secrets;
mod secure;
mod volumes;

use std::time::Duration;

use skein_agent::runtime::fake::FakeRuntime;
use skein_common::instance::{DesiredState, InstancePhase};
use skein_proto::{
    ProtocolRange,
    v1::{self, session_request, session_response},
};

use crate::scripted::{CALM, MockMasterHandle, agent, assignment, id, progress, wait_held, welcome, within};

#[tokio::test]
async fn restarted_agent_reports_and_adopts_running_containers() {
    let (mut master, engine) = (MockMasterHandle::start().await, FakeRuntime::new());
    let folder = tempfile::tempdir().unwrap();
    let first = agent(&[&master], folder.path(), &engine).await;
    let node = first.node();
    let mut session = master.accept_and_welcome(3).await;
    session.set(vec![assignment(1, DesiredState::Run)]).await;
    session.wait_reported(id(1), 1, InstancePhase::Ready).await;
    first.stop().await;
    assert_eq!(engine.running(), 1);

    let second = agent(&[&master], folder.path(), &engine).await;
    let (mut session, hello) = master.accept_hello().await;
    assert_eq!((hello.node_id, hello.incarnation, hello.term), (node, 2, 3));
    assert_eq!(hello.cluster_id, Some(crate::scripted::cluster()));
    assert_eq!(hello.instances.len(), 1);
    assert_eq!(progress(&hello.instances[0].news), Some((1, InstancePhase::Ready)));
    session.welcome(3, CALM).await;
    session.set(vec![assignment(1, DesiredState::Run), assignment(2, DesiredState::Run)]).await;
    session.wait_reported(id(2), 1, InstancePhase::Ready).await;
    assert_eq!(engine.calls().create, 2, "the first one was adopted");
    second.stop().await;
}

#[tokio::test]
async fn restarts_without_masters_are_reported_in_the_next_hello() {
    let (mut master, engine) = (MockMasterHandle::start().await, FakeRuntime::new());
    let mut other = MockMasterHandle::start().await;
    let folder = tempfile::tempdir().unwrap();
    let agent = agent(&[&master, &other], folder.path(), &engine).await;
    let mut session = tokio::select! {
        (session, _) = master.accept_hello() => session,
        (session, _) = other.accept_hello() => session,
    };
    session.welcome(3, CALM).await;
    session.set(vec![assignment(1, DesiredState::Run)]).await;
    session.wait_reported(id(1), 1, InstancePhase::Ready).await;
    drop(session);
    master.kill();
    assert!(engine.exit(id(1), 1));
    wait_held(&agent, 1, 2, InstancePhase::Ready).await;
    // The agent connects to the other master as soon as the session closes, and its Hello contains the current state.
    let hello = loop {
        let (_, hello) = other.accept_hello().await;
        if progress(&hello.instances[0].news) == Some((2, InstancePhase::Ready)) {
            break hello;
        }
    };
    assert_eq!(hello.term, 3);
    agent.stop().await;
}

#[tokio::test]
async fn restored_master_receives_assignments_and_nothing_stops() {
    let (mut master, engine) = (MockMasterHandle::start().await, FakeRuntime::new());
    let folder = tempfile::tempdir().unwrap();
    let agent = agent(&[&master], folder.path(), &engine).await;
    let mut session = master.accept_and_welcome(3).await;
    session.set(vec![assignment(1, DesiredState::Run)]).await;
    session.wait_reported(id(1), 1, InstancePhase::Ready).await;
    drop(session);

    let (mut session, _) = master.accept_hello().await;
    session.welcome_from(4, CALM, true).await;
    let set = loop {
        if let session_request::Message::Assigned(set) = session.next().await.expect("a session") {
            break set;
        }
    };
    assert_eq!(set.assignments, [v1::Assignment::from(&assignment(1, DesiredState::Run))]);
    assert!(!set.more);
    // The agent keeps restarting containers, although this master has not sent any assignments.
    assert!(engine.exit(id(1), 1));
    session.wait_reported(id(1), 2, InstancePhase::Ready).await;
    session.set(Vec::new()).await;
    session.wait_gone(id(1)).await;
    agent.stop().await;
}

#[tokio::test]
async fn unsupported_protocol_version_closes_the_session() {
    let (mut master, engine) = (MockMasterHandle::start().await, FakeRuntime::new());
    let folder = tempfile::tempdir().unwrap();
    let agent = agent(&[&master], folder.path(), &engine).await;
    let (mut session, hello) = master.accept_hello().await;
    assert_eq!(hello.protocols, ProtocolRange::OURS);
    session.welcome_with(v1::Welcome { protocol: ProtocolRange::OURS.newest + 1, ..welcome(1, CALM) }).await;
    session.wait_ended().await;
    // A protocol version that the agent supports.
    let mut session = master.accept_and_welcome(1).await;
    session.set(vec![assignment(1, DesiredState::Run)]).await;
    session.wait_reported(id(1), 1, InstancePhase::Ready).await;
    agent.stop().await;
}

#[tokio::test]
async fn a_master_before_0_7_is_rejected_until_its_upgrade_and_containers_keep_running() {
    let (mut master, engine) = (MockMasterHandle::start().await, FakeRuntime::new());
    let folder = tempfile::tempdir().unwrap();
    let agent = agent(&[&master], folder.path(), &engine).await;
    let mut session = master.accept_and_welcome(1).await;
    session.set(vec![assignment(1, DesiredState::Run)]).await;
    session.wait_reported(id(1), 1, InstancePhase::Ready).await;
    drop(session);

    let without_version = |term| v1::Welcome { version: String::new(), ..welcome(term, CALM) };
    master.set_before_0_7(true);
    for _ in 0..2 {
        let (mut session, hello) = master.accept_hello().await;
        assert_eq!((hello.term, hello.instances.len(), engine.running()), (1, 1, 1));
        session.welcome_with(without_version(2)).await;
        assert_eq!(session.next().await, None, "the agent follows the old master");
    }

    master.set_before_0_7(false);
    let (mut session, _) = master.accept_hello().await;
    session.welcome_with(without_version(3)).await;
    session.set(vec![assignment(1, DesiredState::Run), assignment(2, DesiredState::Run)]).await;
    session.wait_reported(id(2), 1, InstancePhase::Ready).await;
    assert_eq!(engine.calls().create, 2, "the first container was replaced");
    agent.stop().await;
}

#[tokio::test]
async fn new_leader_receives_the_usage_history() {
    let (mut master, engine) = (MockMasterHandle::start().await, FakeRuntime::new());
    let folder = tempfile::tempdir().unwrap();
    let agent = agent(&[&master], folder.path(), &engine).await;
    let often = Duration::from_millis(500);
    let (mut session, _) = master.accept_hello().await;
    session.welcome(3, often).await;
    let measured = loop {
        match session.next().await {
            Some(session_request::Message::Heartbeat(v1::Heartbeat { host: Some(host), .. })) => {
                break host.at;
            }
            Some(_) => {
                session
                    .send(session_response::Message::Heartbeat(v1::HeartbeatAnswer {
                        term: 3,
                        ..Default::default()
                    }))
                    .await;
            }
            None => panic!("the session ended before anything was measured"),
        }
    };
    drop(session);
    // The leader of the second epoch is the same, but has lost its measurements.
    for epoch in [0, 1] {
        let (mut session, _) = master.accept_hello().await;
        session.welcome_with(v1::Welcome { epoch, ..welcome(4, often) }).await;
        let history = loop {
            match session.next().await {
                Some(session_request::Message::History(history)) => break history,
                Some(_) => {
                    session
                        .send(session_response::Message::Heartbeat(v1::HeartbeatAnswer {
                            term: 4,
                            ..Default::default()
                        }))
                        .await;
                }
                None => panic!("the session ended before the past was told"),
            }
        };
        assert_eq!(history.moments[0].host.as_ref().unwrap().at, measured);
    }
    agent.stop().await;
}

#[tokio::test]
async fn agent_follows_redirects_to_the_leader() {
    let (mut follower, mut leader) = (MockMasterHandle::start().await, MockMasterHandle::start().await);
    let (engine, folder) = (FakeRuntime::new(), tempfile::tempdir().unwrap());
    let agent = agent(&[&follower], folder.path(), &engine).await;
    let (session, _) = follower.accept_hello().await;
    let redirect = v1::Redirect { leader: leader.address.clone(), masters: vec![leader.address.clone()] };
    session.send(session_response::Message::Redirect(redirect)).await;
    let mut session = leader.accept_and_welcome(5).await;
    session.set(vec![assignment(1, DesiredState::Run)]).await;
    session.wait_reported(id(1), 1, InstancePhase::Ready).await;
    let connection = agent.connection().borrow().clone();
    assert_eq!(connection.leader, Some(leader.address.clone()));

    // The master steps down, and the agent connects to the address that it was given.
    let redirect = v1::Redirect { leader: follower.address.clone(), masters: Vec::new() };
    session.send(session_response::Message::Redirect(redirect)).await;
    let (_, hello) = follower.accept_hello().await;
    assert_eq!(hello.term, 5);
    agent.stop().await;
}

#[tokio::test]
async fn generation_gap_triggers_a_resync() {
    let (mut master, engine) = (MockMasterHandle::start().await, FakeRuntime::new());
    let folder = tempfile::tempdir().unwrap();
    let agent = agent(&[&master], folder.path(), &engine).await;
    let mut session = master.accept_and_welcome(1).await;
    session.set(vec![assignment(1, DesiredState::Run)]).await;
    session.wait_reported(id(1), 1, InstancePhase::Ready).await;
    session.delta(session.generation(), assignment(2, DesiredState::Run)).await;
    session.wait_reported(id(2), 1, InstancePhase::Ready).await;
    session.delta(3, assignment(3, DesiredState::Run)).await;
    let resync = loop {
        match session.next().await.expect("the session goes on") {
            session_request::Message::Resync(resync) => break resync,
            _ => continue,
        }
    };
    assert!(resync.reason.contains("20") && resync.reason.contains('3'), "{}", resync.reason);
    session.set(vec![assignment(1, DesiredState::Run), assignment(3, DesiredState::Run)]).await;
    session.wait_reported(id(3), 1, InstancePhase::Ready).await;
    assert_eq!(engine.running(), 2, "the second is not assigned any more");
    agent.stop().await;
}

#[tokio::test]
async fn deposed_leader_is_rejected() {
    let (mut master, engine) = (MockMasterHandle::start().await, FakeRuntime::new());
    let folder = tempfile::tempdir().unwrap();
    let first = agent(&[&master], folder.path(), &engine).await;
    let mut session = master.accept_and_welcome(5).await;
    session.set(vec![assignment(1, DesiredState::Run)]).await;
    session.wait_reported(id(1), 1, InstancePhase::Ready).await;
    first.stop().await;

    let second = agent(&[&master], folder.path(), &engine).await;
    let (mut session, _) = master.accept_hello().await;
    session.welcome(4, CALM).await;
    session.set(Vec::new()).await;
    session.wait_ended().await;
    let (mut session, hello) = master.accept_hello().await;
    assert_eq!(hello.term, 5);
    assert_eq!(engine.running(), 1);

    // A session must keep the same term.
    session.welcome(6, CALM).await;
    session
        .send(session_response::Message::Heartbeat(v1::HeartbeatAnswer { term: 5, ..Default::default() }))
        .await;
    session.wait_ended().await;
    let (_, hello) = master.accept_hello().await;
    assert_eq!(hello.term, 6);
    second.stop().await;
}

#[tokio::test]
async fn malformed_message_closes_only_the_session() {
    let (mut master, engine) = (MockMasterHandle::start().await, FakeRuntime::new());
    let folder = tempfile::tempdir().unwrap();
    let agent = agent(&[&master], folder.path(), &engine).await;
    let mut session = master.accept_and_welcome(1).await;
    session.set(vec![assignment(1, DesiredState::Run)]).await;
    session.wait_reported(id(1), 1, InstancePhase::Ready).await;
    let broken = v1::Assignment { instance_id: "no id".to_owned(), ..v1::Assignment::default() };
    let set = v1::AssignmentSet { term: 1, generation: 99, assignments: vec![broken], ..Default::default() };
    for message in [None, Some(session_response::Message::Set(set))] {
        session.send(message).await;
        session.wait_ended().await;
        session = master.accept_and_welcome(1).await;
    }
    session.set(vec![assignment(1, DesiredState::Run), assignment(2, DesiredState::Run)]).await;
    session.wait_reported(id(2), 1, InstancePhase::Ready).await;
    assert_eq!(engine.running(), 2);
    agent.stop().await;
}

#[tokio::test]
async fn session_closes_when_the_master_misses_heartbeats() {
    let (mut master, engine) = (MockMasterHandle::start().await, FakeRuntime::new());
    let folder = tempfile::tempdir().unwrap();
    let agent = agent(&[&master], folder.path(), &engine).await;
    let (mut session, _) = master.accept_hello().await;
    session.welcome(1, Duration::from_millis(500)).await;
    for _ in 0..5 {
        // Skip any other messages.
        while !matches!(session.next().await.expect("a heartbeat"), session_request::Message::Heartbeat(_)) {}
        session
            .send(session_response::Message::Heartbeat(v1::HeartbeatAnswer { term: 1, ..Default::default() }))
            .await;
    }
    // The master stops responding.
    session.wait_ended().await;
    master.accept_and_welcome(1).await;
    agent.stop().await;
}

#[tokio::test]
async fn a_restricted_reader_resumes_only_the_logs_of_its_stacks() {
    let (mut master, engine) = (MockMasterHandle::start().await, FakeRuntime::new());
    let folder = tempfile::tempdir().unwrap();
    let agent = agent(&[&master], folder.path(), &engine).await;
    let mut session = master.accept_and_welcome(1).await;
    let mut assigned = assignment(1, DesiredState::Run);
    assigned.stack = "shop".to_owned();
    session.set(vec![assigned]).await;
    session.wait_reported(id(1), 1, InstancePhase::Ready).await;
    assert!(engine.write_log_line(id(1), "private"));
    let start = v1::StartLogs { task: Some(v1::start_logs::Task::Serve(true)), ..Default::default() };
    session.send(session_response::Message::StartLogs(start)).await;
    let mut reader = master.accept_log_reader().await;
    for (stack, lines) in [("blog", 0), ("sho*", 1)] {
        let read = v1::LogRead {
            instance_id: id(1).to_string(),
            position: Some(v1::LogPosition { attempt: 1, ..Default::default() }),
            readable_stacks: vec![stack.to_owned()],
            ..Default::default()
        };
        reader.reads.send(Ok(v1::ServeLogsResponse { reads: vec![read] })).await.unwrap();
        let mut entries = Vec::<v1::StreamLogsResponse>::new();
        while entries.last().is_none_or(|entry| entry.mark() != v1::LogMark::End) {
            entries.extend(within("entries", reader.batches.message()).await.unwrap().unwrap().entries);
        }
        assert_eq!(entries.iter().filter(|entry| entry.is_line()).count(), lines, "{stack}");
    }
    agent.stop().await;
}

#[tokio::test]
async fn logs_are_pushed_and_followed_through_a_restart() {
    let (mut master, engine) = (MockMasterHandle::start().await, FakeRuntime::new());
    let folder = tempfile::tempdir().unwrap();
    let agent = agent(&[&master], folder.path(), &engine).await;
    let mut session = master.accept_and_welcome(1).await;
    session.set(vec![assignment(1, DesiredState::Run)]).await;
    session.wait_reported(id(1), 1, InstancePhase::Ready).await;
    assert!(engine.write_log_line(id(1), "first"));
    let start = v1::StartLogs {
        stream_id: "s1".to_owned(),
        instance_id: id(1).to_string(),
        follow: true,
        tail: None,
        since: None,
        previous: false,
        task: None,
    };
    session.send(session_response::Message::StartLogs(start.clone())).await;
    let mut pushed = master.accept_log_stream().await;
    let mut next_line = async || loop {
        let push = within("a line", pushed.message()).await.unwrap().expect("an open stream");
        if let Some(line) = push.lines.into_iter().next() {
            return String::from_utf8(line.line.to_vec()).unwrap();
        }
        assert_eq!(push.stream_id, "s1");
    };
    assert_eq!(next_line().await, "first");
    engine.exit(id(1), 1);
    session.wait_reported(id(1), 2, InstancePhase::Ready).await;
    assert!(engine.write_log_line(id(1), "second"));
    assert_eq!(next_line().await, "second");

    let previous = v1::StartLogs { previous: true, ..start.clone() };
    session.send(session_response::Message::StartLogs(previous)).await;
    let mut earlier = master.accept_log_stream().await;
    let line = loop {
        let push = within("a line of the attempt before", earlier.message()).await.unwrap().expect("open");
        if let Some(line) = push.lines.into_iter().next() {
            break line.line;
        }
    };
    assert_eq!(line, "first".as_bytes());

    let unknown = v1::StartLogs { instance_id: id(8).to_string(), ..start };
    session.send(session_response::Message::StartLogs(unknown)).await;
    let mut pushed = master.accept_log_stream().await;
    let error = loop {
        let push = within("an error", pushed.message()).await.unwrap().expect("a last message");
        if !push.error.is_empty() {
            break push.error;
        }
    };
    assert!(error.contains("no container"), "{error}");
    agent.stop().await;
}

#[tokio::test]
async fn a_corrupt_checkpoint_stops_no_container() {
    let (mut master, engine) = (MockMasterHandle::start().await, FakeRuntime::new());
    let folder = tempfile::tempdir().unwrap();
    let first = agent(&[&master], folder.path(), &engine).await;
    let mut session = master.accept_and_welcome(3).await;
    session.set(vec![assignment(1, DesiredState::Run)]).await;
    session.wait_reported(id(1), 1, InstancePhase::Ready).await;
    first.stop().await;
    std::fs::write(folder.path().join("checkpoint"), b"SKEINAGT and nonsense").unwrap();

    let second = agent(&[&master], folder.path(), &engine).await;
    let (mut session, hello) = master.accept_hello().await;
    assert_eq!(progress(&hello.instances[0].news), Some((1, InstancePhase::Running)), "seen in the engine");
    session.welcome(3, CALM).await;
    session.set(vec![assignment(1, DesiredState::Run)]).await;
    engine.exit(id(1), 1);
    session.wait_reported(id(1), 2, InstancePhase::Ready).await;
    assert_eq!(engine.calls().create, 2);
    second.stop().await;
}

//! Leader changes: sessions, writes, and calls that followers forward.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use skein_common::{
    Timestamp,
    instance::{DesiredState, InstancePhase},
    metric::usage::HostUsage,
    node::Liveness,
};
use skein_master::server::{Master, MasterHandle};
use skein_master_consensus::store::RaftTiming;
use skein_master_planner::testing::{replicated, spec};
use skein_master_state::{Command, CommandKind, command::Actor};
use skein_proto::v1::{
    self, alert_service_client::AlertServiceClient, session_request, session_response::Message,
};
use tonic::Code;

use super::{
    agent::{ScriptedAgent, hello, report},
    harness::{MasterTestCluster, apply_request, calm, reason, restartable, until, within_timeout},
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_leader_takes_over_the_sessions() {
    let mut cluster = MasterTestCluster::start(3).await;
    let leader = cluster.leader().await;
    let (mut agent, set) = ScriptedAgent::join(cluster.address(leader), hello(1)).await;
    cluster.apply(leader, &spec("web")).await;
    let (id, _) = agent.assigned().await;
    agent.report(&[report(id, 1, InstancePhase::Ready)]).await;
    until("the report is committed", async || {
        let instance = cluster.master(leader).store().snapshot().instance(id).cloned()?;
        (instance.observed.progress.phase == InstancePhase::Ready).then_some(())
    })
    .await;

    cluster.stop_one(leader).await;
    let end = loop {
        match agent.next().await {
            Ok(Message::Redirect(redirect)) => break redirect,
            Ok(_) => {}
            Err(status) => panic!("no Redirect: {status:?}"),
        }
    };
    assert_eq!(end.masters.len(), 3);
    let leader = cluster.leader().await;
    let mut again = hello(1);
    again.term = set.term;
    again.instances = vec![report(id, 1, InstancePhase::Ready)];
    let revision = cluster.master(leader).store().snapshot().node(again.node_id).unwrap().modified_revision;
    let (mut agent, taken) = ScriptedAgent::join(cluster.address(leader), again.clone()).await;
    assert!(taken.term > set.term);
    cluster.apply(leader, &replicated("web", 2)).await;
    let (second, desired) = agent.assigned().await;
    assert_ne!(second, id);
    assert_eq!(desired, DesiredState::Run);
    let state = cluster.master(leader).store().snapshot();
    assert_eq!(state.node(again.node_id).unwrap().modified_revision, revision, "nothing new was written");
    cluster.stop().await;
}

async fn welcome(master: &MasterHandle) -> v1::Welcome {
    until("a session", async || {
        match ScriptedAgent::connect(master.api_address(), hello(1)).await.next().await {
            Ok(Message::Welcome(welcome)) => Some(welcome),
            _ => None,
        }
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_regains_its_quorum_starts_a_new_epoch_after_its_earlier_commands() {
    let data = crate::data_directory::create().unwrap();
    let mut configs = ["m1", "m2"].map(|name| restartable(name, &data.path().join(name)));
    let initial = configs.clone().map(|config| (config.name, config.cluster_address.to_string()));
    let mut masters = Vec::new();
    for config in &mut configs {
        (config.initial_masters, config.timing) = (initial.to_vec(), calm());
        masters.push(Master::start(config.clone()).await.unwrap());
    }
    let leads = |master: &MasterHandle| master.store().leadership().borrow().is_self;
    let index = until("a leader", async || masters.iter().position(leads)).await;
    let (leader, mut follower) = (masters.remove(index), configs[1 - index].clone());
    let before = welcome(&leader).await;

    masters.remove(0).halt().await;
    let late = Command::by(Actor::User, CommandKind::Observe { reports: Vec::new() });
    leader.store().propose(late).await.unwrap_err();
    let pending = leader.store().status().last_log;
    // It never campaigns, so the term stays.
    (follower.timing.election_min_ms, follower.timing.election_max_ms) = (600_000, 1_200_000);
    let follower = Master::start(follower).await.unwrap();
    let after = welcome(&leader).await;
    assert!(leader.store().snapshot().revision().0 > pending, "the epoch has not started with an entry");
    assert!(after.term == before.term && after.epoch > before.epoch, "{after:?} follows {before:?}");
    tokio::join!(leader.halt(), follower.halt());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_sole_master_restarts_in_a_new_term() {
    let data = crate::data_directory::create().unwrap();
    let mut config = restartable("m1", data.path());
    config.initial_masters = vec![("m1".to_owned(), config.cluster_address.to_string())];
    let mut term = 0;
    for _ in 0..2 {
        let master = Master::start(config.clone()).await.unwrap();
        let earlier = std::mem::replace(&mut term, welcome(&master).await.term);
        assert!(term > earlier, "the new process would count the epochs of term {term} again");
        master.halt().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn graceful_leader_shutdown_avoids_the_election_timeout() {
    // The wait for a new leader ends long before these timeouts.
    let timing = RaftTiming { election_min_ms: 600_000, election_max_ms: 1_200_000, ..RaftTiming::default() };
    let mut cluster = MasterTestCluster::start_with(3, |config| config.timing = timing.clone()).await;
    let leader = cluster.leader().await;
    let follower = cluster.follower().await;
    cluster.stop_one(leader).await;
    cluster.leader().await;
    cluster.apply(follower, &spec("web")).await;
    cluster.stop().await;
}

/// A sample from `ago` in which half of the memory is in use.
fn half_full(ago: Duration) -> v1::HostUsage {
    let now = Timestamp::default() + SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    let (memory_bytes, memory_total_bytes) = (1, 2);
    (&HostUsage { at: now - ago, memory_bytes, memory_total_bytes, ..HostUsage::default() }).into()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_leader_backfills_metrics_from_agents() {
    let cluster = MasterTestCluster::start(1).await;
    let (mut agent, _) = ScriptedAgent::join(cluster.address(0), hello(1)).await;
    let moments = (1..=30u32).rev().map(|round| v1::UsageMoment {
        host: Some(half_full(round * Duration::from_secs(20))),
        instances: Vec::new(),
    });
    let history = v1::UsageHistory { moments: moments.collect() };
    agent.send(session_request::Message::History(history)).await;
    // A rule over ten minutes, evaluated seconds after the election.
    let rule = v1::AlertRule {
        name: "Known".to_owned(),
        expr: "count_over_time(skein_node_memory_used_bytes[10m]) >= 15".to_owned(),
        ..v1::AlertRule::default()
    };
    let config = v1::AlertConfig { rules: vec![rule], disabled: vec!["*".to_owned()], ..Default::default() };
    let mut alerts = AlertServiceClient::new(cluster.channel(0));
    let request = v1::SetAlertConfigRequest { config: Some(config), ..Default::default() };
    alerts.set_alert_config(request).await.unwrap();
    until("a rule over the minutes before", async || {
        let heartbeat = v1::Heartbeat { host: Some(half_full(Duration::ZERO)), ..Default::default() };
        agent.send(session_request::Message::Heartbeat(heartbeat)).await;
        while !matches!(agent.next().await.unwrap(), Message::Heartbeat(_)) {}
        let told = alerts.list_alerts(v1::ListAlertsRequest::default()).await.unwrap().into_inner();
        told.alerts.first().map(drop)
    })
    .await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_quorum_writes_fail_fast_and_stale_reads_work() {
    let mut cluster = MasterTestCluster::start(3).await;
    cluster.apply(0, &spec("web")).await;
    let last = cluster.follower().await;
    for other in (0..3).filter(|other| *other != last) {
        cluster.halt(other).await;
    }
    let start = Instant::now();
    let status = cluster.services(last).apply_service(apply_request(&spec("db"))).await.unwrap_err();
    assert_eq!(reason(&status), (Code::Unavailable, "NO_LEADER".to_owned()));
    let read = v1::GetServiceRequest { service: "web".to_owned(), ..Default::default() };
    let status = cluster.services(last).get_service(read.clone()).await.unwrap_err();
    assert_eq!(reason(&status), (Code::Unavailable, "NO_LEADER".to_owned()));
    assert!(start.elapsed() < Duration::from_secs(10), "never a hang");
    let stale = v1::GetServiceRequest { consistency: v1::Consistency::Stale.into(), ..read };
    cluster.services(last).get_service(stale).await.unwrap();
    let status = cluster.cluster(last).get_status(v1::GetStatusRequest {}).await.unwrap().into_inner();
    assert_eq!((status.leader.as_str(), status.members.len()), ("", 3));
    let found = cluster.cluster(last).diagnose(v1::DiagnoseRequest::default()).await.unwrap().into_inner();
    let failed = found.findings.iter().filter(|one| one.status() == v1::FindingStatus::Failed);
    let mut failed = Vec::from_iter(failed.map(|one| one.check.as_str()));
    failed.dedup();
    assert_eq!(failed, ["masters", "cluster"]);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_leader_and_a_follower_report_a_dead_master() {
    let mut cluster = MasterTestCluster::start(3).await;
    let dead = cluster.follower().await;
    cluster.halt(dead).await;
    let mut expected = [v1::MemberHealth::Healthy; 3];
    expected[dead] = v1::MemberHealth::Unreachable;
    for index in (0..3).filter(|index| *index != dead) {
        until("the status shows the dead master", async || {
            let status = cluster.cluster(index).get_status(v1::GetStatusRequest {}).await.ok()?.into_inner();
            status.members.iter().map(v1::Member::health).eq(expected).then_some(())
        })
        .await;
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn transfer_leadership_rpc_changes_the_leader() {
    let cluster = MasterTestCluster::start(3).await;
    let follower = cluster.follower().await;
    let name = format!("m{}", follower + 1);
    let request = v1::TransferLeadershipRequest { to: name.clone() };
    cluster.cluster(follower).transfer_leadership(request).await.unwrap();
    until("it leads", async || (cluster.leader().await == follower).then_some(())).await;
    let status = cluster.cluster(follower).get_status(v1::GetStatusRequest {}).await.unwrap().into_inner();
    assert_eq!(status.leader, name);
    let leaders: Vec<_> = status.members.iter().filter(|member| member.leader).collect();
    assert_eq!(leaders[0].api_address, cluster.address(follower).to_string());
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unresponsive_node_is_marked_down_and_its_instance_replaced() {
    let cluster = MasterTestCluster::start_with(1, |config| {
        config.liveness.heartbeat = Duration::from_millis(500);
        config.liveness.down_after = Duration::from_millis(2_500);
        config.liveness.grace = Duration::from_millis(2_500);
    })
    .await;
    let (mut silent, _) = ScriptedAgent::join(cluster.address(0), hello(1)).await;
    cluster.apply(0, &spec("web")).await;
    let (id, _) = silent.assigned().await;
    silent.report(&[report(id, 1, InstancePhase::Ready)]).await;
    let (mut other, _) = ScriptedAgent::join(cluster.address(0), hello(2)).await;
    let beating = async {
        loop {
            other.beat().await;
            match other.next().await.unwrap() {
                Message::Delta(delta) => return delta,
                _ => tokio::task::yield_now().await,
            }
        }
    };
    let delta = super::harness::within_timeout("a replacement", beating).await;
    assert_eq!(delta.upserts.len(), 1);
    let state = cluster.master(0).store().snapshot();
    assert_eq!(state.node(silent.hello.node_id).unwrap().liveness, Liveness::Down);
    assert!(state.instance(id).unwrap().lost);
    assert_eq!(silent.end().await.code(), Code::DeadlineExceeded);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn forwarded_calls_report_no_leader_during_failover() {
    let mut cluster = MasterTestCluster::start(3).await;
    let (leader, follower) = (cluster.leader().await, cluster.follower().await);
    cluster.apply(follower, &replicated("web", 0)).await;
    let follow = v1::StreamLogsRequest {
        source: Some(v1::stream_logs_request::Source::Service("web".to_owned())),
        follow: true,
        ..Default::default()
    };
    let mut lines = cluster.instances(follower).stream_logs(follow).await.unwrap().into_inner();
    cluster.halt(leader).await;
    let no_leader = (Code::Unavailable, "NO_LEADER".to_owned());
    let end = within_timeout("the logs end", lines.message()).await.unwrap_err();
    assert_eq!(reason(&end), no_leader);
    until("the next leader answers", async || {
        let answer = cluster.usage(follower).list_service_usage(v1::ListServiceUsageRequest {}).await;
        answer.map_err(|status| assert_eq!(reason(&status), no_leader, "{status:?}")).ok()
    })
    .await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_with_a_hung_engine_is_marked_down_despite_heartbeats() {
    let cluster = MasterTestCluster::start_with(1, |config| {
        config.liveness.heartbeat = Duration::from_millis(500);
        config.liveness.down_after = Duration::from_millis(2_500);
        config.liveness.grace = Duration::from_millis(2_500);
    })
    .await;
    let (mut hung, _) = ScriptedAgent::join(cluster.address(0), hello(1)).await;
    cluster.apply(0, &spec("web")).await;
    let (id, _) = hung.assigned().await;
    hung.report(&[report(id, 1, InstancePhase::Ready)]).await;
    let (mut other, _) = ScriptedAgent::join(cluster.address(0), hello(2)).await;
    let beating = async {
        loop {
            let heartbeat = v1::Heartbeat { engine_silent: true, ..Default::default() };
            hung.send(session_request::Message::Heartbeat(heartbeat)).await;
            hung.next().await.unwrap();
            other.beat().await;
            if let Message::Delta(delta) = other.next().await.unwrap() {
                return delta;
            }
        }
    };
    let delta = super::harness::within_timeout("a replacement", beating).await;
    assert_eq!(delta.upserts.len(), 1);
    let node = || cluster.master(0).store().snapshot().node(hung.hello.node_id).unwrap().clone();
    assert_eq!(node().liveness_reason, "the container engine is not responding");
    until("it is back", async || {
        hung.beat().await;
        (node().liveness == Liveness::Ready).then_some(())
    })
    .await;
    cluster.stop().await;
}

//! Measures the agent's overhead over the engine in a single run: the time from an assignment to its Ready report,
//! compared with a bare create and start, and the time from killing a container to its replacement.
//!
//! This is a measurement, not a check: on a shared machine, timings are meaningful only relative to each other.

use std::{process::Command, time::Instant};

use skein_agent::runtime::{
    ContainerConfig, ContainerIdentity, ContainerRuntime, Owner, docker::DockerRuntime,
};
use skein_common::instance::{DesiredState, InstancePhase};

use crate::scripted::{MockMasterHandle, agent_on, assignment, cluster, id};

const HOST: &str = "unix:///var/run/docker.sock";
const IMAGE: &str = "skein-sample:v1";
const ROUNDS: u64 = 15;

#[tokio::test]
#[ignore = "measures; needs Docker and the sample image"]
async fn measure_start_latency_against_bare_docker() {
    let runtime = DockerRuntime::new(HOST).unwrap();
    let folder = tempfile::tempdir().unwrap();
    let mut master = MockMasterHandle::start().await;
    let agent = agent_on(&[&master], folder.path(), runtime.clone()).await;
    let owner = Owner { cluster: cluster(), node: agent.node() };
    let mut session = master.accept_and_welcome(1).await;
    let (mut bare, mut whole, mut replaced) = (Vec::new(), Vec::new(), Vec::new());
    session.set(Vec::new()).await;
    for round in 1..=ROUNDS {
        bare.push(bare_start(&runtime, owner, round).await);

        let mut wanted = assignment(round, DesiredState::Run);
        wanted.container.image = IMAGE.to_owned();
        let began = Instant::now();
        session.delta(session.generation(), wanted.clone()).await;
        session.wait_reported(id(round), 1, InstancePhase::Ready).await;
        whole.push(began.elapsed().as_secs_f64() * 1e3);

        let container = container_of(&agent, round);
        let began = Instant::now();
        assert!(Command::new("docker").args(["kill", &container]).output().unwrap().status.success());
        session.wait_reported(id(round), 2, InstancePhase::Ready).await;
        replaced.push(began.elapsed().as_secs_f64() * 1e3);

        wanted.desired = DesiredState::Remove;
        session.delta(session.generation(), wanted).await;
        session.wait_gone(id(round)).await;
    }
    for (what, mut figures) in
        [("create + start", bare), ("assignment → Ready", whole), ("docker kill → Ready", replaced)]
    {
        figures.sort_by(f64::total_cmp);
        let (least, most) = (figures[0], figures[figures.len() - 1]);
        println!("{what:22} {:6.1} ms ({least:.1}–{most:.1})", figures[figures.len() / 2]);
    }
    agent.stop().await;
}

/// Creates and starts a container like the instance's without the agent, and returns the time taken in milliseconds.
async fn bare_start(runtime: &DockerRuntime, owner: Owner, round: u64) -> f64 {
    let wanted = assignment(round + 1000, DesiredState::Run);
    let identity = ContainerIdentity {
        instance: wanted.instance,
        attempt: 1,
        service: wanted.service,
        service_name: "bare".to_owned(),
        slot: wanted.slot,
        generation: wanted.generation,
    };
    let mut container = wanted.container;
    container.image = IMAGE.to_owned();
    let (resources, ports, files) = (wanted.resources, Vec::new(), Vec::new());
    let (devices, exposed) = (Vec::new(), None);
    let config = ContainerConfig {
        stack: String::new(),
        network: Default::default(),
        identity,
        image: String::new(),
        container,
        resources,
        ports,
        exposed,
        devices,
        files,
        anonymous_volumes: [].into(),
        declared_ports: Vec::new(),
    };
    // The container belongs to another node, so that the agent does not see it.
    let owner = Owner { node: skein_common::NodeId::from_random(4242), ..owner };
    let began = Instant::now();
    let id = runtime.create(owner, &config).await.unwrap();
    runtime.start(&id).await.unwrap();
    let took = began.elapsed().as_secs_f64() * 1e3;
    runtime.remove(&id).await.unwrap();
    took
}

fn container_of(agent: &skein_agent::agent::AgentHandle, number: u64) -> String {
    match agent.holdings().borrow().news.get(&id(number)) {
        Some(skein_common::instance::ReportedStatus::Observed(observed)) => observed.container_id.clone(),
        other => panic!("{other:?}"),
    }
}

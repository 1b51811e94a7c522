//! Fills a large cluster of hollow agents and one real agent with separate stacks, lets it run, and kills its leader.
//!
//! Invariant: the masters are real processes with default settings, and the agents use real streams. The benchmark
//! fails if any node is ever not ready.

use std::{cell::Cell, time::Duration};

use anyhow::{Context as _, Result, ensure};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use skein_common::service::STACK_LABEL;
use skein_master_planner::liveness::LivenessConfig;
use skein_proto::v1::{
    Availability, ListNodesRequest, Liveness, Node, ServiceSpec, node_service_client::NodeServiceClient,
};
use tokio::time::{self, Instant};

use super::{
    BenchSettings,
    fleet::RunningFleet,
    process_usage,
    results::{
        BenchMeasurement, BenchTarget,
        MeasurementUnit::{Count, Kilobytes, Megabytes, Percent, Seconds},
        ResultTable,
    },
};
use crate::{
    client::spec::{self, TestSpecBuilder},
    deployment::{Deployment, DeploymentSetup},
};

const CONCURRENT_CALLS: usize = 50;
const REPLICAS: usize = 100;
const STACKS: usize = 200;
/// The real agent runs as many instances as a hollow one, each in another stack, but at most this many.
const MAX_CONTAINERS: usize = 30;
/// During a busy failover, a service is deployed at this interval, starting this long before the leader is killed.
const DEPLOY_EVERY: Duration = Duration::from_millis(500);
const BUSY_FOR: Duration = Duration::from_secs(5);
const DEPLOYED_REPLICAS: u32 = 10;
const PAGE: u32 = 1_000;
/// The address blocks in the default range. A node needs at least one.
const DEFAULT_BLOCKS: usize = 4_095;

/// # Errors
/// When the cluster does not reach the desired state.
pub async fn measure(plan: &BenchSettings) -> Result<ResultTable> {
    // Hollow nodes respond to no probe, and their addresses lead nowhere.
    let setup = DeploymentSetup { agent: "peer-probes = false", ..super::options() };
    let skein = Deployment::start(3, 1, &setup).await?;
    skein.agents[0].machine.run("ip route add blackhole 10.64.0.0/10").await?;
    if plan.nodes >= DEFAULT_BLOCKS {
        let ranges = "networking.instance_addresses=10.248.0.0/14,10.244.0.0/14";
        skein.skein(&["cluster", "config", "--set", ranges]).await?;
    }
    let mut table = ResultTable::new(format!("{} nodes, {} instances", plan.nodes, plan.instances), "");
    let begin = Instant::now();
    let fleet = RunningFleet::join(&skein, plan.nodes).await?;
    table.add_value("agents started → all have joined", Seconds, begin.elapsed().as_secs_f64());
    let nodes = all_nodes(&skein).await?;
    let measured = async {
        fill(&skein, &fleet, plan, &mut table).await?;
        check_always_ready(&skein, &nodes).await.context("while the cluster was filled")?;
        let mut instances = plan.instances + fill_real_node(&skein, &fleet, plan).await?;
        add_agent_memory(&skein, "real agent's memory with its containers", 60.0, &mut table)?;
        for is_busy in [false, true] {
            instances += fail_over(&skein, &fleet, plan, is_busy, &mut table).await?;
        }
        let begin = Instant::now();
        skein.client.apply(spec::service("everywhere").port(8080).global()).await?;
        fleet.wait_for_endpoints(instances + fleet.nodes + 1).await?;
        table.add_value(
            "global service → every node runs it, and knows all",
            Seconds,
            begin.elapsed().as_secs_f64(),
        );
        add_agent_memory(&skein, "real agent's memory afterward", 80.0, &mut table)?;
        check_always_ready(&skein, &nodes).await.context("during a failover")
    };
    Box::pin(measured).await.with_context(|| format!("after these results:{table}"))?;
    skein.machines.passed();
    Ok(table)
}

async fn fill(
    skein: &Deployment,
    fleet: &RunningFleet,
    plan: &BenchSettings,
    table: &mut ResultTable,
) -> Result<()> {
    eprintln!("  deploying {} instances ...", plan.instances);
    let leader = skein.masters[skein.leader().await?].pid().context("the leader runs")?;
    table.add_value("leader's memory with only the nodes", Megabytes, process_usage::memory(leader)?);
    skein.client.set_availability(skein.agents[0].name(), Availability::Paused).await?;
    let per_service = REPLICAS.min(plan.instances.div_ceil(STACKS));
    let (begin, cpu) = (Instant::now(), process_usage::cpu_time_used(leader)?);
    let apply = async |first: usize| {
        let replicas = u32::try_from(per_service.min(plan.instances - first))?;
        let spec = spec::service(&format!("fill-{first}")).port(8080).replicas(replicas);
        skein.client.apply(in_stack(spec, first * STACKS / plan.instances)).await?;
        anyhow::Ok(())
    };
    let services = stream::iter((0..plan.instances).step_by(per_service));
    services.map(Ok).try_for_each_concurrent(CONCURRENT_CALLS, apply).await?;
    fleet.wait_for_endpoints(plan.instances).await?;
    table.add_value("apply → every node has its endpoints", Seconds, begin.elapsed().as_secs_f64());
    table.add_value("leader's CPU time for that", Seconds, process_usage::cpu_time_used(leader)? - cpu);
    let [scoped, unscoped] = fleet.received_kilobytes();
    table.add_value("routing updates per node", Kilobytes, scoped);
    table.add_value("the same for a node that receives everything", Kilobytes, unscoped);
    eprintln!("  deployed in {:.1?}", begin.elapsed());
    // One long measurement, because the leader's periodic work has intervals of up to a minute.
    table.add_value(
        "leader's CPU afterward, of one core",
        Percent,
        process_usage::cpu(leader, plan.load * 15).await?,
    );
    table.add_value("leader's memory afterward", Megabytes, process_usage::memory(leader)?);
    Ok(())
}

/// Returns the number of its containers.
async fn fill_real_node(skein: &Deployment, fleet: &RunningFleet, plan: &BenchSettings) -> Result<usize> {
    let (node, count) = (skein.agents[0].name(), (plan.instances / plan.nodes).min(MAX_CONTAINERS));
    skein.client.set_availability(node, Availability::Active).await?;
    for number in 0..count {
        let spec = spec::service("real").port(8080).constraint(&format!("node.labels.name=={node}"));
        skein.client.apply(in_stack(spec, number * STACKS / count)).await?;
    }
    fleet.wait_for_endpoints(plan.instances + count).await?;
    Ok(count)
}

fn in_stack(spec: TestSpecBuilder, stack: usize) -> ServiceSpec {
    let mut spec = spec.build();
    spec.name = format!("stack{stack}_{}", spec.name);
    spec.labels.insert(STACK_LABEL.to_owned(), format!("stack{stack}"));
    spec
}

fn add_agent_memory(skein: &Deployment, name: &str, limit: f64, table: &mut ResultTable) -> Result<()> {
    let agent = skein.agents[0].pid().context("the agent runs")?;
    let mut memory = BenchMeasurement::new(Megabytes);
    memory.add(process_usage::memory(agent)?);
    table.add(name, memory, None, Some(BenchTarget::AtMost(limit)));
    table.add_value("the same without the program's pages", Megabytes, process_usage::private_memory(agent)?);
    Ok(())
}

/// A failover is complete when every agent has its routing data from the next leader. Returns the number of instances
/// that were deployed in the meantime.
async fn fail_over(
    skein: &Deployment,
    fleet: &RunningFleet,
    plan: &BenchSettings,
    is_busy: bool,
    table: &mut ResultTable,
) -> Result<usize> {
    let [mut time, mut terms, mut scoped, mut unscoped] =
        [Seconds, Count, Kilobytes, Kilobytes].map(BenchMeasurement::new);
    let (liveness, mut deployed) = (LivenessConfig::default(), 0);
    for _ in 0..plan.kills.div_ceil(2) {
        let leader = skein.leader().await?;
        let (term, is_deploying) = (skein.client.status(leader).await?.term, Cell::new(is_busy));
        let deploy = async {
            while is_deploying.get() {
                let spec = spec::service(&format!("new-{deployed}")).port(8080).replicas(DEPLOYED_REPLICAS);
                skein
                    .client
                    .apply(in_stack(spec.constraint("node.labels.hollow==true"), deployed % STACKS))
                    .await?;
                deployed += 1;
                time::sleep(DEPLOY_EVERY).await; // polls: nothing, this is the rate of deployments
            }
            anyhow::Ok(())
        };
        let kill = async {
            time::sleep(BUSY_FOR * u32::from(is_busy)).await; // polls: nothing, deployments are in progress
            let (begin, before) = (Instant::now(), fleet.received_kilobytes());
            skein.masters[leader].kill().await?;
            fleet.wait_for_leader(term).await?;
            is_deploying.set(false);
            time.add_time(begin.elapsed());
            eprintln!("  failed over in {:.1?}", begin.elapsed());
            let after = fleet.received_kilobytes();
            scoped.add(after[0] - before[0]);
            unscoped.add(after[1] - before[1]);
            Ok(())
        };
        tokio::try_join!(deploy, kill)?;
        skein.masters[leader].start().await?;
        let verdicts = liveness.grace(fleet.nodes) + liveness.down_after;
        time::sleep(verdicts).await; // polls: nothing, a node could be marked as down until then
        terms.add((skein.client.status(skein.leader().await?).await?.term - term) as f64);
    }
    let target = Some(BenchTarget::MedianAndWorst(10.0, 10.0));
    let when = if is_busy { " during deployments" } else { "" };
    table.add(format!("leader killed{when} → every node has reconnected"), time, None, target);
    table.add("Raft terms that it took", terms, None, None);
    table.add("routing updates per node for that", scoped, None, None);
    table.add("the same for a node that receives everything", unscoped, None, None);
    Ok(deployed * DEPLOYED_REPLICAS as usize)
}

async fn check_always_ready(skein: &Deployment, before: &[Node]) -> Result<()> {
    let after = all_nodes(skein).await?;
    let has_changed =
        |(old, new): &(&Node, &Node)| old.liveness_at != new.liveness_at || new.liveness() != Liveness::Ready;
    let changed = before.iter().zip(&after).filter(has_changed).count();
    ensure!(changed == 0, "{changed} nodes did not stay ready");
    Ok(())
}

async fn all_nodes(skein: &Deployment) -> Result<Vec<Node>> {
    let mut request = ListNodesRequest { page_size: PAGE, ..ListNodesRequest::default() };
    let mut nodes = Vec::new();
    loop {
        let page = skein
            .client
            .call(async |channel| NodeServiceClient::new(channel).list_nodes(request.clone()).await)
            .await?;
        nodes.extend(page.nodes);
        if page.next_page_token.is_empty() {
            return Ok(nodes);
        }
        request.page_token = page.next_page_token;
    }
}

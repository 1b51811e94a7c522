//! The data path against the real `nft` and kernel, without a cluster.

use std::{collections::BTreeSet, process::Command};

use anyhow::{Result, ensure};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use skein_agent_network::{DataPath, LocalFacts, NodePlan};
use skein_common::{
    NodeId,
    routed::{MemberState, NetworkView},
    service::Protocol,
};
use skein_tests::{
    bench::endpoint_change::{first_nodes_plan, synthetic_view},
    machines::MachineSet,
};

pub async fn incremental_changes_give_the_same_table_as_a_reload() -> Result<()> {
    let machine = MachineSet::new()?.add_without_skein("n1", 1).await?;
    machine.in_network_of(1, || {
        let mut path = DataPath::start(first_nodes_plan(&random_view(0))?)?;
        for seed in 1..20 {
            let (plan, (handle, _)) = (first_nodes_plan(&random_view(seed))?, listing()?);
            path.update(plan.clone())?;
            let (same_handle, changed) = listing()?;
            ensure!(same_handle == handle, "seed {seed}: the kernel rejected the change");
            path = DataPath::start(plan)?;
            let (new_handle, reloaded) = listing()?;
            let difference = Vec::from_iter(changed.symmetric_difference(&reloaded));
            ensure!(new_handle != handle && difference.is_empty(), "seed {seed}: {difference:?}");
        }
        Ok(())
    })
}

pub async fn a_machine_that_becomes_another_node_gives_up_its_address() -> Result<()> {
    let machine = MachineSet::new()?.add_without_skein("n1", 1).await?;
    for number in [1, 2] {
        let plan = NodePlan::new(&synthetic_view(2, 1), NodeId::from_random(number), &LocalFacts::default());
        machine.in_network_of(1, || DataPath::start(plan.unwrap()))?;
    }
    let addresses = machine.run("ip address").await?;
    ensure!(addresses.contains("10.248.2.1/") && !addresses.contains("10.248.1.1/"), "{addresses}");
    Ok(())
}

fn random_view(seed: u64) -> NetworkView {
    let (mut random, mut view) = (StdRng::seed_from_u64(seed), synthetic_view(5, 3));
    let settings = view.settings.as_mut().unwrap();
    (settings.encrypted, settings.isolated) = random.random();
    settings.instance_addresses.extend(
        random
            .random_bool(0.5)
            .then(|| "10.252.0.0/15".parse::<skein_common::network::Ipv4Network>().unwrap()),
    );
    view.members = view.members.into_iter().filter(|_| random.random_bool(0.7)).collect();
    for address in view.members.clone().keys() {
        let member = &mut view.members[address];
        member.networks =
            ["default", "a.b", "c-d"].into_iter().filter(|_| random.random()).map(str::to_owned).collect();
        member.internal = random.random();
        member.state = if random.random_bool(0.8) { MemberState::Serving } else { MemberState::Lost };
    }
    for id in view.services.clone().keys() {
        view.services[id].proxied =
            [(Protocol::Tcp, 80), (Protocol::Udp, 53)].into_iter().filter(|_| random.random()).collect();
    }
    view
}

/// Returns the line with the table's handle, and the words of each set and chain. They are sorted, because the order of
/// elements and backends is arbitrary.
fn listing() -> Result<(String, BTreeSet<Vec<String>>)> {
    let output = Command::new("nft").args(["--stateless", "--handle", "list table ip skein"]).output()?;
    let text = String::from_utf8(output.stdout)?;
    let (head, body) = text.split_once('\n').expect("a table");
    let objects = body.split("\n\n").map(|object| {
        let lines = object.lines().filter_map(|line| line.split('#').next());
        let words = lines.flat_map(|line| line.split([' ', '\t', ',', '}'])).filter(|word| !word.is_empty());
        let mut words = Vec::from_iter(words.map(str::to_owned));
        words.sort();
        words
    });
    Ok((head.to_owned(), objects.collect()))
}

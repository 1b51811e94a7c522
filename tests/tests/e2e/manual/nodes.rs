//! `docs/operate/nodes.md`: maintaining a node.

use anyhow::{Context as _, Result, ensure};
use skein_proto::v1::{Liveness, Node};
use skein_tests::{
    client::{spec::service, status::show_nodes},
    machines::{Machine, MachineSet, form, join, manual::ManualPage},
    wait,
};

use super::{LIMIT, client, ready};

/// The node that the page uses as its example, and its address.
const NODE: &str = "n2";
const ADDRESS: &str = "10.0.0.2";
/// The headings of the page's blocks, in their order.
const STEPS: [&str; 9] = [
    "Restart or upgrade the agent",
    "Reboot",
    "Reboot",
    "Rename",
    "Change the address",
    "Replace a lost data directory",
    "Reinstall",
    "Remove",
    "Remove",
];

fn find<'a>(nodes: &'a [Node], name: &str) -> Option<&'a Node> {
    let has_name = |node: &&Node| node.description.as_ref().is_some_and(|described| described.name == name);
    nodes.iter().find(has_name)
}

/// Waits until the nodes meet the condition, and returns them.
async fn nodes(master: &Machine, what: &str, condition: impl Fn(&[Node]) -> bool) -> Result<Vec<Node>> {
    let client = client(master);
    wait::until(what, LIMIT, async || {
        let nodes = client.nodes().await.map_err(|status| status.to_string())?;
        wait::expect(condition(&nodes), || show_nodes(&nodes)).map(|()| nodes)
    })
    .await
}

pub async fn documented_node_maintenance_steps_work() -> Result<()> {
    let machines = MachineSet::new()?;
    let add = |name, number| machines.add(name, number);
    let (n1, n2, n3) = tokio::try_join!(add("n1", 1), add(NODE, 2), add("n3", 3))?;
    form(&[&n1]).await?;
    tokio::try_join!(join(&n1, &n1), join(&n2, &n1), join(&n3, &n1))?;
    n2.run(&n1.run("skein user add anna --role admin").await?).await?;
    client(&n1).apply(service("web").replicas(3)).await?;

    let mut page = ManualPage::open("operate/nodes.md")?;
    // The page says to retry this until the masters have noticed that the agent has stopped.
    // It also says to set a new join token after the removal.
    let remove = "until skein node rm n2; do sleep 0.5; done\n\
        sed -i \"s/^join = .*/join = '$(skein cluster join-token node | grep -o 'skj_[^ ]*')'/\" /etc/skein/agent.toml\n";
    page.replace("skein node rm n2\n", remove);
    for heading in STEPS {
        let before = reset(&n1, &n2).await.with_context(|| format!("before {heading}"))?;
        let commands = page.next(heading)?;
        if heading == "Change the address" {
            n2.run("ip address add 10.0.0.12/24 dev eth0").await?;
        }
        // The page gives this command for a machine that will not return.
        let is_lost = commands.text.contains("--force");
        if is_lost {
            n2.power_off().await?;
        }
        commands.run(if is_lost { &n1 } else { &n2 }).await?;
        let condition = |nodes: &[Node]| is_as_described(nodes, heading, &before);
        nodes(&n1, &format!("the node is as the page says under {heading}"), condition).await?;
    }
    ready(&n1, "web", 3).await?;
    ensure!(!n2.is_on(), "the last step is not the removal of a lost machine");
    machines.passed();
    page.finish()
}

/// Gives the node its name and address again, and waits until the cluster is healthy. Returns the node.
async fn reset(master: &Machine, machine: &Machine) -> Result<Node> {
    machine.agent().set("name", NODE)?;
    machine.agent().set("advertise-address", ADDRESS)?;
    machine.run("systemctl restart skein-agent").await?;
    let is_healthy = |nodes: &[Node]| {
        let are_ready = nodes.iter().all(|node| node.liveness() == Liveness::Ready);
        nodes.len() == 3 && are_ready && find(nodes, NODE).is_some()
    };
    let all = nodes(master, "three ready nodes", is_healthy).await?;
    ready(master, "web", 3).await?;
    find(&all, NODE).cloned().context(NODE)
}

fn is_as_described(nodes: &[Node], heading: &str, before: &Node) -> bool {
    let found = find(nodes, if heading == "Rename" { "n9" } else { NODE });
    if heading == "Remove" {
        return found.is_none() && nodes.len() == 2;
    }
    let is_new = matches!(heading, "Replace a lost data directory" | "Reinstall");
    let address = if heading == "Change the address" { "10.0.0.12" } else { ADDRESS };
    let is_there = found.is_some_and(|node| {
        let advertised = node.description.as_ref().map(|description| description.address.as_str());
        (node.id != before.id) == is_new && advertised == Some(address)
    });
    is_there && nodes.len() == 3
}

//! Tests which nodes receive visitors, and how reboots wait for the entry point.

use skein_common::{
    cluster::{EntryPointConfig, entry_point::PUBLIC_ADDRESS_LABEL},
    node::NodeDescription,
};
use skein_master_state::{command::RecoveryCommand, entry_point::EntryPointReport};

use super::*;
use crate::testing::node;

const TTL: Duration = Duration::from_mins(5);

impl Site {
    /// `n1` has a public address, `n2` has one in its label, and `n3` has none.
    fn with_entry_point() -> Self {
        let mut site = Self::new([]);
        site.cluster.accept(CommandKind::RaiseLevel { level: FeatureLevel::SEVENTH });
        let addresses =
            [("192.0.2.1", None), ("10.0.0.2", Some("192.0.2.2, 2001:db8::2")), ("10.0.0.3", None)];
        for (id, (address, label)) in site.nodes.into_iter().zip(addresses) {
            let labels =
                label.iter().map(|label| (PUBLIC_ADDRESS_LABEL.to_owned(), (*label).to_owned())).collect();
            let (address, old) = (address.to_owned(), site.node(id).description.clone());
            let description = Arc::new(NodeDescription { address, labels, balances: true, ..old });
            site.cluster.accept(CommandKind::RegisterNode {
                id,
                description,
                incarnation: 2,
                replaces: None,
            });
            site.boot(id);
        }
        let (provider, names) = (Some("dns".to_owned()), vec!["shop.example".to_owned()]);
        let entry_point = EntryPointConfig { provider, names, ttl: Some(TTL), ..Default::default() };
        let config = Arc::new(ClusterConfig { entry_point, ..Default::default() });
        site.cluster.accept(CommandKind::ConfigureCluster { expected: None, config });
        site.call_provider(None);
        site
    }

    fn config(&self) -> &EntryPointConfig {
        &self.cluster.state.settings().config.entry_point
    }

    fn call_provider(&mut self, problem: Option<&str>) {
        let (state, problem) = (&self.cluster.state, problem.map(str::to_owned));
        let (drawn_from, nodes) =
            (state.settings().modified_revision, state.entry_nodes(self.config()).unwrap());
        self.apply(MaintenanceCommand::EntryPoint(EntryPointReport { drawn_from, nodes, problem }));
    }

    fn addresses(&self) -> Option<String> {
        let nodes = self.cluster.state.entry_nodes(self.config())?;
        let mut addresses = Vec::from_iter(nodes.into_values().flat_map(|node| node.addresses));
        addresses.sort();
        Some(addresses.join(" "))
    }
}

#[test]
fn only_public_addresses_are_published_and_never_none() {
    let mut site = Site::with_entry_point();
    let [n1, n2, _] = site.nodes;
    for (node, liveness, expected) in [
        (n2, Liveness::Unknown, Some("192.0.2.1 192.0.2.2 2001:db8::2")),
        (n2, Liveness::Down, Some("192.0.2.1")),
        (n1, Liveness::Unknown, None),
        (n1, Liveness::Down, None),
    ] {
        site.cluster.judge(node, liveness);
        assert_eq!(site.addresses().as_deref(), expected, "{liveness:?}");
        assert!(site.cluster.state.has_ipv6_entry(site.config()));
    }
}

#[test]
fn a_reboot_waits_for_the_provider_and_then_for_the_ttl() {
    let mut site = Site::with_entry_point();
    let [_, n2, n3] = site.nodes;
    site.queue(&[n3], INTERRUPTING);
    assert_eq!(site.finish(), [n3], "it is no entry node");
    site.queue(&[n2], INTERRUPTING);
    (0..100).for_each(|_| site.tick());
    site.call_provider(Some("the key has expired"));
    site.tick();
    assert!(format!("{:?}", site.reboot(n2)).contains("the key has expired"), "{:?}", site.reboot(n2));
    assert_eq!(site.cluster.state.machine_orders(site.node(n2), site.cluster.now).leaving_since, None);

    site.call_provider(None);
    let withdrawn_at = site.cluster.now;
    assert_eq!(site.next_order(), Some(n2));
    assert!(site.cluster.now.since(withdrawn_at) >= TTL);
}

#[test]
fn only_a_cluster_on_other_machines_suspends_its_provider() {
    let mut site = Site::with_entry_point();
    site.cluster.finish_restore();
    assert!(site.config().provider.is_some());
    site.cluster.accept(CommandKind::Recovery(RecoveryCommand::Open { backup_created_at: site.cluster.now }));
    for id in site.nodes {
        site.cluster.accept(CommandKind::DeleteNode { id, expected: None, force: true });
    }
    site.cluster.add_node(node("n1"));
    let (adopt, specs, forget, moves) = Default::default();
    site.cluster.accept(CommandKind::Recovery(RecoveryCommand::Finish { adopt, specs, forget, moves }));
    assert_eq!((&site.config().provider, site.config().names.len()), (&None, 1));
}

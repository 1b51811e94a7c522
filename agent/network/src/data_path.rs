//! Makes the kernel match a plan, and repairs what other software has removed. All calls block.
//!
//! Invariant: every step is idempotent, and what a failed step leaves undone is retried by the next call. The routing
//! rules exist before any route to an instance.

use std::{
    collections::BTreeSet,
    io,
    time::{Duration, Instant},
};

use skein_common::{InstanceId, network::Ipv4Network};

use crate::{
    client_tag::ClientTag,
    command::{self, failed_to},
    conntrack,
    family::IpFamily,
    firewall::{OtherFirewalls, docker_bridges},
    flows::FlowSweep,
    guests::{self, endpoint},
    ipv6,
    keys::PrivateKey,
    links,
    loopback_addresses::LoopbackInterface,
    nft::{self, TableFingerprint, run_nft},
    plan::NodePlan,
    routes::{self, Route},
    table::{self, Table},
    tunnel::Tunnel,
    veth::VethPair,
};

/// Changes made with iptables-legacy do not show in the nftables generation.
const CHECK_FIREWALLS_EVERY: Duration = Duration::from_secs(15);
const CHECK_INTERFACES_EVERY: Duration = Duration::from_secs(2);

/// What this process has put into the kernel. Dropping it changes nothing.
#[derive(Debug)]
pub struct DataPath {
    pub(crate) plan: NodePlan,
    table: Table,
    /// The kernel's handle of the table of each family.
    handles: Vec<u64>,
    /// The nftables generation at which the table and the other firewalls were last known to be correct.
    verified: Option<(u32, Instant)>,
    firewalls: OtherFirewalls,
    bridges: BTreeSet<String>,
    check_interfaces_at: Instant,
    pub(crate) tunnel: Option<Tunnel>,
    routes: BTreeSet<Route>,
    /// `None` = the node has nothing for IPv6.
    ipv6_routes: Option<BTreeSet<Route>>,
    /// The kernel lacks a module that the rules for IPv6 need.
    pub(crate) rejects_ipv6: bool,
    sweep: FlowSweep,
    /// Includes IPv6 until the connections of its last instance are forgotten.
    swept_families: &'static [IpFamily],
    /// Stopping instances that have connections from this node's kernel path.
    pub(crate) draining: BTreeSet<InstanceId>,
    /// Why containers see this node instead of their clients.
    pub(crate) client_address_error: Option<String>,
}

impl DataPath {
    /// Replaces the table of an earlier run. Follow it with [`Self::maintain`].
    ///
    /// # Errors
    /// An instance range overlaps a route of this machine, or the kernel rejects a change.
    pub fn start(plan: NodePlan) -> io::Result<Self> {
        Self::resume(plan, &[])
    }

    /// Like [`Self::start`], on a node that has used the `claimed` instance ranges before.
    pub(crate) fn resume(mut plan: NodePlan, claimed: &[Ipv4Network]) -> io::Result<Self> {
        // Agents of 0.4 did not record their ranges, but their address is still there.
        if !(claimed.is_empty() && LoopbackInterface::routed().own_addresses()?.contains(&plan.address)) {
            routes::check_overlap(&plan.settings, claimed)?;
        }
        remove_previous_addresses(&plan).map_err(failed_to("remove the node's previous address"))?;
        add_rules_and_addresses(&plan)?;
        routes::remove_rules_around(&plan.settings.instance_addresses)?;
        let bridges = docker_bridges(&BTreeSet::new());
        let rejects_ipv6 = rejects_ipv6(&plan);
        drop_unusable_ipv6(&mut plan, rejects_ipv6);
        let mut table = Table::new(&plan, &bridges);
        let mut clients =
            ClientTag::check_permission().map_err(failed_to("set IP options, which needs CAP_NET_RAW"));
        // The rest of the network does not need conntrack zones. The second attempt rules out a transient failure.
        let handles = load(&table).or_else(|_| load(&table)).or_else(|error| {
            clients = Err(io::Error::other(format!(
                "their rules, which need conntrack zones, were rejected: {error}"
            )));
            plan.translates_clients = false;
            table = Table::new(&plan, &bridges);
            load(&table)
        })?;
        let mut sweep = FlowSweep::default();
        sweep.is_due = true;
        Ok(Self {
            handles,
            client_address_error: clients.err().map(|error| error.to_string()),
            swept_families: plan.families(),
            plan,
            table,
            verified: None,
            firewalls: OtherFirewalls::default(),
            bridges,
            check_interfaces_at: Instant::now(),
            tunnel: None,
            routes: BTreeSet::new(),
            ipv6_routes: ipv6::is_set_up().then(BTreeSet::new),
            rejects_ipv6,
            sweep,
            draining: BTreeSet::new(),
        })
    }

    /// Changes the table in one transaction. Follow it with [`Self::maintain`].
    ///
    /// # Errors
    /// As [`Self::start`]. The previous plan stays in effect.
    pub fn update(&mut self, mut plan: NodePlan) -> io::Result<()> {
        if plan.settings.instance_addresses != self.plan.settings.instance_addresses {
            routes::check_overlap(&plan.settings, &self.plan.settings.instance_addresses)?;
            add_rules_and_addresses(&plan)?;
        }
        plan.keep_backend_order(&self.plan);
        plan.translates_clients = self.plan.translates_clients;
        self.rejects_ipv6 = self.rejects_ipv6 || (!self.plan.has_ipv6() && rejects_ipv6(&plan));
        drop_unusable_ipv6(&mut plan, self.rejects_ipv6);
        let table = Table::new(&plan, &self.bridges);
        let script = table.changes_since(&self.table);
        if plan.has_ipv6() != self.plan.has_ipv6() {
            (self.handles, self.verified) = (load(&table)?, None);
        } else if !script.is_empty() {
            if let Err(error) = run_nft(&script) {
                tracing::info!(%error, "failed to update the nftables table; replacing it");
                self.handles = load(&table)?;
            }
            self.verified = self.verified.map(|(generation, at)| (generation.wrapping_add(1), at));
        }
        if plan.has_ipv6() {
            self.swept_families = plan.families();
        }
        self.sweep.note(&self.plan, &plan);
        self.table = table;
        let old = std::mem::replace(&mut self.plan, plan).settings.instance_addresses;
        let mut removed =
            old.into_iter().filter(|range| !self.plan.settings.instance_addresses.contains(range));
        removed.try_for_each(routes::remove_rules)
    }

    /// Brings everything else in line with the plan. It costs a few netlink requests if nothing has changed.
    ///
    /// # Errors
    /// The first step that failed. The others have run regardless.
    pub fn maintain(&mut self, key: &PrivateKey) -> io::Result<()> {
        add_rules_and_addresses(&self.plan)?;
        let firewalls = self.verify_firewalls().map_err(failed_to("configure the firewall"));
        let tunnel = Tunnel::sync(self.tunnel.take(), &self.plan, key).map(|tunnel| self.tunnel = tunnel);
        let routes = self.sync_routes().map_err(failed_to("add routes"));
        let routes = routes.and_then(|()| self.sync_ipv6().map_err(failed_to("configure IPv6")));
        let interfaces = self.repair_interfaces().map_err(failed_to("repair the interfaces of containers"));
        let flows = self.sweep_flows().map_err(failed_to("update tracked connections"));
        tunnel.map_err(failed_to("set up the tunnel")).and(routes).and(firewalls).and(interfaces).and(flows)
    }

    /// Removes everything that was added for this plan, even by an earlier run.
    ///
    /// # Errors
    /// The first step that failed.
    pub fn remove(plan: &NodePlan) -> io::Result<()> {
        // Containers that are still running would no longer be isolated.
        plan.local
            .keys()
            .chain([&plan.probe])
            .try_for_each(|address| links::delete(&links::instance_link(*address)))?;
        endpoint::remove_all()?;
        routes::remove_rules(guests::range())?;
        Tunnel::remove()?;
        if ipv6::is_set_up() {
            ipv6::remove()?;
        }
        routes::replace_all(IpFamily::V4, &BTreeSet::new())?;
        plan.settings.instance_addresses.iter().copied().try_for_each(routes::remove_rules)?;
        routes::remove_rules_around(&plan.settings.instance_addresses)?;
        for address in [plan.settings.gateway, plan.address] {
            LoopbackInterface::routed().remove_address(address)?;
        }
        run_nft(table::DELETE)?;
        OtherFirewalls::close()
    }

    fn verify_firewalls(&mut self) -> io::Result<()> {
        let generation = nft::generation()?;
        if self
            .verified
            .is_some_and(|(known, at)| Some(known) == generation && at.elapsed() < CHECK_FIREWALLS_EVERY)
        {
            return Ok(());
        }
        let expected = self
            .table
            .parts()
            .zip(&self.handles)
            .map(|(part, &handle)| Some(TableFingerprint { handle, rules: part.rule_count() }));
        if !expected.eq(fingerprints(&self.table)?) {
            tracing::info!("another process changed the nftables table; restoring it");
            self.handles = load(&self.table)?;
            self.sweep.is_due = true;
        }
        let bridges = docker_bridges(&self.bridges);
        if bridges != self.bridges {
            let table = Table::new(&self.plan, &bridges);
            run_nft(&table.changes_since(&self.table))?;
            (self.table, self.bridges) = (table, bridges);
        }
        self.firewalls.open(self.plan.families())?;
        self.verified = generation.map(|generation| (generation, Instant::now()));
        Ok(())
    }

    fn repair_interfaces(&mut self) -> io::Result<()> {
        if self.check_interfaces_at <= Instant::now() {
            let (gateway, mtu) = (self.plan.settings.gateway, self.plan.settings.mtu);
            for &address in self.plan.local.keys().chain([&self.plan.probe]) {
                VethPair { address, gateway, mtu, ipv6: self.plan.ipv6.contains(&address) }.repair()?;
            }
            self.check_interfaces_at = Instant::now() + CHECK_INTERFACES_EVERY;
        }
        Ok(())
    }

    fn sync_routes(&mut self) -> io::Result<()> {
        // A device that could not be reconfigured still serves its peers, but it must be of the right kind.
        let index = match &self.tunnel {
            Some(tunnel) => Some(tunnel.index),
            None => crate::tunnel::existing(&self.plan)?.filter(|link| link.is_up).map(|link| link.index),
        };
        let wanted = routes::wanted(&self.plan, index);
        let were_lost = wanted == self.routes && routes::restore_sample(IpFamily::V4, &wanted)?;
        if were_lost {
            // An interface that was down has also lost its neighbors.
            self.tunnel = None;
        }
        if were_lost || wanted != self.routes {
            self.routes.clear();
            routes::replace_all(IpFamily::V4, &wanted)?;
            self.routes = wanted;
        }
        self.tunnel.as_mut().map_or(Ok(()), |tunnel| tunnel.greet(self.plan.address))
    }

    fn sync_ipv6(&mut self) -> io::Result<()> {
        if self.plan.has_ipv6() {
            ipv6::maintain(self.ipv6_routes.get_or_insert_default(), routes::for_ipv6(&self.routes))?;
        } else if self.ipv6_routes.is_some() {
            ipv6::remove()?;
            self.ipv6_routes = None;
        }
        Ok(())
    }

    fn sweep_flows(&mut self) -> io::Result<()> {
        if self.sweep.is_due || !self.draining.is_empty() {
            let (services, mut draining) = (self.plan.settings.service_addresses, BTreeSet::new());
            for &family in self.swept_families {
                draining
                    .extend(conntrack::sweep(family, services, |flow| self.sweep.action(&self.plan, flow))?);
            }
            (self.draining, self.swept_families) = (draining, self.plan.families());
            self.sweep = FlowSweep::default();
        }
        Ok(())
    }
}

/// Returns the handle for each family.
fn load(table: &Table) -> io::Result<Vec<u64>> {
    run_nft(&table.replacement())
        .map_err(failed_to("load the table, which needs nft 0.9.8 and Linux 5.10"))?;
    Ok(fingerprints(table)?.into_iter().map(|found| found.map_or(0, |found| found.handle)).collect())
}

fn fingerprints(table: &Table) -> io::Result<Vec<Option<TableFingerprint>>> {
    table.parts().map(|part| nft::fingerprint(part.family.netfilter(), table::NAME)).collect()
}

/// Both families are loaded in one transaction, which IPv6 must not make fail. A second check rules out a
/// transient error.
fn rejects_ipv6(plan: &NodePlan) -> bool {
    let check =
        || command::run("nft", &["-c", "-f", "-"], &Table::for_ipv6(plan, &BTreeSet::new()).replacement());
    let warn =
        |error: &io::Error| tracing::warn!(%error, "the kernel rejects the rules for IPv6; using only IPv4");
    plan.has_ipv6() && check().or_else(|_| check()).and_then(|_| ipv6::add_rules()).inspect_err(warn).is_err()
}

/// The view shows a node's loss of IPv6 only once a master has recorded it.
fn drop_unusable_ipv6(plan: &mut NodePlan, is_rejected: bool) {
    if plan.has_ipv6() && (is_rejected || !ipv6::is_available()) {
        plan.ipv6.clear();
    }
}

/// A machine that lost its data directory returns as a new node, and another node may receive its old address.
fn remove_previous_addresses(plan: &NodePlan) -> io::Result<()> {
    for address in LoopbackInterface::routed().own_addresses()? {
        if ![plan.settings.gateway, plan.address].contains(&address) {
            // The tunnel has the address too.
            Tunnel::remove()?;
            LoopbackInterface::routed().remove_address(address)?;
        }
    }
    Ok(())
}

fn add_rules_and_addresses(plan: &NodePlan) -> io::Result<()> {
    let mut ranges = plan.settings.instance_addresses.iter().copied().chain([guests::range()]);
    ranges.try_for_each(routes::add_rules).map_err(failed_to("add routing rules"))?;
    let mut addresses = [plan.settings.gateway, plan.address].into_iter();
    let added = addresses.try_for_each(|address| LoopbackInterface::routed().add_address(address));
    added.map_err(failed_to("add the node's addresses"))
}

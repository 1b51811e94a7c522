//! Chooses the address ranges of a new cluster, and checks those of an existing one against this machine.
//!
//! Invariant: the ranges are settled before an agent starts here, because it routes them into the cluster.

use std::net::Ipv4Addr;

use skein_common::{Violations, cluster::NetworkingConfig, network::Ipv4Network};
use skein_output::check::{CheckResult, CheckStatus::Failed};
use skein_proto::v1::CheckJoinResponse;

use super::{address, used_addresses::UsedAddresses};
use crate::{
    api::ApiClient,
    failure::{Failure, Result},
    terminal::Terminal,
};

const PRIVATE: [Ipv4Network; 3] = [
    Ipv4Network::cut(Ipv4Addr::new(10, 0, 0, 0), 8),
    // Docker takes its networks from the rest of 172.16.0.0/12, and then from the start of the next range.
    Ipv4Network::cut(Ipv4Addr::new(172, 16, 0, 0), 16),
    Ipv4Network::cut(Ipv4Addr::new(192, 168, 0, 0), 16),
];
/// The size of a range if none of the default size is free.
const SMALL_PREFIX: u8 = 18;

#[derive(Debug, Default, clap::Args)]
pub struct RangeArgs {
    /// Address range for instances [default: 10.248.0.0/14, or another if this machine uses it]
    #[arg(long, value_name = "CIDR")]
    pub instance_addresses: Option<Ipv4Network>,
    /// Address range for service virtual IPs [default: 10.254.0.0/16, or another if this machine uses it]
    #[arg(long, value_name = "CIDR")]
    pub service_addresses: Option<Ipv4Network>,
}

/// The ranges for a cluster that has no node yet.
pub struct ChosenRanges {
    instances: ChosenRange,
    services: ChosenRange,
}

struct ChosenRange {
    range: Ipv4Network,
    is_given: bool,
    /// What the given range, or else the default, overlaps.
    conflict: Option<String>,
}

impl RangeArgs {
    pub fn choose(&self) -> Result<ChosenRanges> {
        self.choose_among(&used()).map_err(Failure::Usage)
    }

    fn choose_among(&self, used: &UsedAddresses) -> Result<ChosenRanges, String> {
        let choose = |kind: &str, given: Option<Ipv4Network>, default, other: Ipv4Network| {
            let is_free = |range: &Ipv4Network| used.conflict(*range).is_none() && !range.overlaps(other);
            let range = given.or_else(|| candidates(default).find(is_free)).ok_or_else(|| {
                format!("found no free private range for {kind}s\nnext: repeat the command with --{kind}-addresses CIDR")
            })?;
            let wanted = given.unwrap_or(default);
            let conflict = used.conflict(wanted).map(|what| format!("{wanted} overlaps {what}"));
            Ok::<_, String>(ChosenRange { range, is_given: given.is_some(), conflict })
        };
        let (defaults, mut found) = (NetworkingConfig::default(), Violations::default());
        let given = NetworkingConfig {
            instance_addresses: self.instance_addresses.into_iter().collect(),
            service_addresses: self.service_addresses,
            ..NetworkingConfig::default()
        };
        given.check(&mut found);
        found
            .into_result(())
            .map_err(|found| found.to_string().replace("config.networking.", "--").replace('_', "-"))?;
        let instances = choose(
            "instance",
            self.instance_addresses,
            defaults.instance_addresses()[0],
            given.service_addresses(),
        )?;
        let services =
            choose("service", self.service_addresses, defaults.service_addresses(), instances.range)?;
        if services.range.overlaps(instances.range) {
            return Err("--instance-addresses overlaps --service-addresses".to_owned());
        }
        Ok(ChosenRanges { instances, services })
    }
}

/// The default, then the private ranges from their ends, because most sites use their beginnings.
fn candidates(default: Ipv4Network) -> impl Iterator<Item = Ipv4Network> {
    let parts = |prefix: u8| {
        PRIVATE.into_iter().filter(move |whole| whole.prefix() < prefix).flat_map(move |whole| {
            let numbers = (0..1 << (prefix - whole.prefix())).rev();
            numbers.map(move |number: u32| Ipv4Network::cut(whole.host(number << (32 - prefix)), prefix))
        })
    };
    [default].into_iter().chain(parts(default.prefix())).chain(parts(SMALL_PREFIX))
}

impl ChosenRanges {
    pub fn checks(&self) -> Vec<CheckResult> {
        let given = [&self.instances, &self.services].into_iter().filter(|one| one.is_given);
        let remedy = "pass another range, or omit the flag to get a free one";
        given.filter_map(|one| Some(Failed.of("ranges", one.conflict.clone()?, remedy))).collect()
    }

    /// Stores the ranges unless the cluster has nodes. Without a flag, the choice of an interrupted run is kept.
    pub async fn apply(&self, api: &ApiClient, terminal: &Terminal) -> Result<()> {
        let (known, has_nodes) = (api.cluster_config().await?, !api.nodes().await?.is_empty());
        let current = known.effective.and_then(|config| config.networking).unwrap_or_default();
        let change = |kind: &str, chosen: &ChosenRange, current: &str, is_unset: bool| {
            let range = chosen.range.to_string();
            if range == current || (!chosen.is_given && (has_nodes || !is_unset)) {
                return Ok(None);
            }
            if has_nodes {
                return Err(usage!(
                    "the cluster already uses {current} for {kind}s\n\
                     next: skein cluster config --set networking.{kind}_addresses={range}"
                ));
            }
            let reason =
                chosen.conflict.as_ref().filter(|_| !chosen.is_given).map(|why| format!(", because {why}"));
            terminal.note(&format!("using {range} for {kind}s{}", reason.unwrap_or_default()));
            Ok(Some(range))
        };
        let mut config = known.config.unwrap_or_default();
        let stored = config.networking.get_or_insert_default();
        let before = stored.clone();
        let first = current.instance_addresses.first().map_or("", String::as_str);
        if let Some(range) = change("instance", &self.instances, first, before.instance_addresses.is_empty())?
        {
            stored.instance_addresses = vec![range];
        }
        if let Some(range) = change(
            "service",
            &self.services,
            &current.service_addresses,
            before.service_addresses.is_empty(),
        )? {
            stored.service_addresses = range;
        }
        if *stored != before {
            api.set_cluster_config(config, &known.etag).await?;
        }
        Ok(())
    }
}

/// Checks the ranges of the cluster that this machine is about to join.
pub fn check_offer(offer: &CheckJoinResponse) -> Vec<CheckResult> {
    let used = used();
    let instances = offer.instance_addresses.iter().map(|range| ("instance", range));
    let failure = |(kind, range): (&str, &String)| {
        let message = format!(
            "the cluster's range for {kind}s, {range}, overlaps {}",
            used.conflict(range.parse().ok()?)?
        );
        let remedy = format!(
            "on a master, choose a free range with skein cluster config --set networking.{kind}_addresses=CIDR (docs/deploy/networks.md)"
        );
        Some(Failed.of("ranges", message, remedy))
    };
    instances.chain([("service", &offer.service_addresses)]).filter_map(failure).collect()
}

/// Where an agent has already claimed the ranges, its own addresses and routes would look like conflicts.
fn used() -> UsedAddresses {
    // Agents label their addresses with `lo:` and twelve more characters.
    let is_claimed =
        address::interfaces().iter().any(|(label, _)| label.starts_with("lo:") && label.len() == 15);
    if is_claimed { UsedAddresses(Vec::new()) } else { UsedAddresses::of_this_machine() }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn choose(instances: &str, services: &str, used: &[&str]) -> Result<ChosenRanges, String> {
        let args = RangeArgs {
            instance_addresses: instances.parse().ok(),
            service_addresses: services.parse().ok(),
        };
        args.choose_among(&UsedAddresses(
            used.iter().map(|one| (one.parse().unwrap(), String::new())).collect(),
        ))
    }

    #[test]
    fn the_ranges_avoid_the_machine_and_each_other() {
        for (given, used, expected) in [
            ("", &["10.0.0.0/24"][..], ["10.248.0.0/14", "10.254.0.0/16"]),
            ("", &["10.254.7.0/24", "10.250.3.9/32"], ["10.244.0.0/14", "10.255.0.0/16"]),
            ("", &["10.0.0.0/9", "10.128.0.0/9"], ["172.16.192.0/18", "172.16.128.0/18"]),
            ("10.252.0.0/14", &[], ["10.252.0.0/14", "10.251.0.0/16"]),
        ] {
            let chosen = choose(given, "", used).unwrap();
            assert_eq!([&chosen.instances, &chosen.services].map(|one| one.range.to_string()), expected);
            assert!(chosen.checks().is_empty());
        }
    }

    #[test]
    fn unusable_flags_are_rejected() {
        assert_eq!(choose("10.1.0.0/16", "", &["10.1.2.0/24"]).unwrap().checks().len(), 1);
        for (instances, services) in
            [("10.1.0.0/16", "10.1.2.0/24"), ("10.1.0.0/28", ""), ("127.0.0.0/16", "")]
        {
            assert!(choose(instances, services, &[]).err().unwrap().contains("--instance-addresses"));
        }
    }
}

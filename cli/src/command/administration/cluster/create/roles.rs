//! Decides which machines become masters, from what they and the cluster already are.

use std::{collections::BTreeSet, net::Ipv4Addr};

use serde::{Deserialize, Serialize};

use crate::{
    failure::Result,
    host::{address, setup::MachineArgs, unit::Installation},
};

const MASTERS: usize = 3;

/// What a machine reports about itself. CLIs of other versions read it, so a new field needs a default.
#[derive(Debug, Default, Serialize, Deserialize)]
#[allow(clippy::struct_excessive_bools, reason = "a flat report that other versions parse")]
pub struct MachineFacts {
    pub name: String,
    pub is_master: bool,
    pub is_node: bool,
    pub is_master_only: bool,
    /// Its name among the masters, which a manual setup may have chosen separately.
    pub master_name: String,
    /// Its master may not have been admitted yet.
    pub is_joining: bool,
    pub socket: String,
    pub key_file: String,
    pub addresses: Vec<Ipv4Addr>,
    /// The address in its settings.
    pub configured_address: Option<String>,
}

impl MachineFacts {
    pub fn of_this_machine() -> Result<Self> {
        let host = Installation::read()?;
        let (name, settings) = (MachineArgs::default().name(&host)?, &host.master.settings);
        Ok(Self {
            master_name: settings.get("name").filter(|_| host.has_master()).unwrap_or(&name).to_owned(),
            name,
            is_master: host.has_master(),
            is_node: host.has_node(),
            is_master_only: host.is_master_only(),
            is_joining: settings.get("join").is_some(),
            socket: host.master_socket(),
            key_file: host.master.data_dir().join("cluster.key").display().to_string(),
            addresses: address::usable(),
            configured_address: MachineArgs::default().address(&host),
        })
    }
}

/// Returns the index of the machine that the others join: an existing master, or the first of only new machines.
pub fn first_master(machines: &[MachineFacts]) -> Result<usize, String> {
    let mut names = BTreeSet::new();
    if let Some(MachineFacts { name, .. }) = machines.iter().find(|machine| !names.insert(&machine.name)) {
        return Err(format!(
            "two machines are named {name}\nnext: run hostnamectl set-hostname NAME on one, and repeat this command"
        ));
    }
    let masters = machines.iter().enumerate().filter(|(_, machine)| machine.is_master);
    match (
        masters.min_by_key(|(_, machine)| machine.is_joining),
        machines.iter().find(|machine| machine.is_node),
    ) {
        (Some((index, _)), _) => Ok(index),
        (None, None) => Ok(0),
        (None, Some(MachineFacts { name, .. })) => Err(format!(
            "{name} is already a node of a cluster\nnext: also list one of its masters, or run skein leave on {name}"
        )),
    }
}

/// Returns whether each machine is to be a master. `members` are the names of the cluster's masters, including lost ones.
pub fn masters<'a>(machines: &'a [MachineFacts], members: impl Iterator<Item = &'a str>) -> Vec<bool> {
    let name = |machine: &'a MachineFacts| machine.master_name.as_str();
    let mut masters: BTreeSet<_> =
        members.chain(machines.iter().filter(|machine| machine.is_master).map(name)).collect();
    let candidates: Vec<_> = machines.iter().map(name).filter(|name| !masters.contains(name)).collect();
    // All that are missing or none, because two masters fail more often than one.
    masters.extend(candidates.get(..MASTERS.saturating_sub(masters.len())).unwrap_or_default());
    machines.iter().map(|machine| masters.contains(name(machine))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each word is a name, followed by `M` for a master, `J` for one that is joining, or `N` for a node.
    fn machines(words: &str) -> Vec<MachineFacts> {
        let machine = |word: &str| MachineFacts {
            name: word.trim_end_matches(char::is_uppercase).to_owned(),
            master_name: word.trim_end_matches(char::is_uppercase).to_owned(),
            is_master: word.ends_with(['M', 'J']),
            is_node: word.ends_with(['M', 'N']),
            is_joining: word.ends_with('J'),
            ..MachineFacts::default()
        };
        words.split(' ').map(machine).collect()
    }

    #[test]
    fn a_cluster_is_created_only_from_new_machines_with_distinct_names() {
        for (words, first) in
            [("a b c", Some(0)), ("a bM", Some(1)), ("aJ bM", Some(1)), ("a bN", None), ("a b a", None)]
        {
            assert_eq!(first_master(&machines(words)).ok(), first, "{words}");
        }
    }

    #[test]
    fn a_cluster_grows_from_one_master_directly_to_three() {
        for (words, members, expected) in [
            ("a b", "a", "MN"),
            ("a b c d", "a", "MMMN"),
            ("aM bN c", "a", "MMM"),
            ("aM c d bJ", "a", "MMNM"),
            ("aM d", "a b c", "MN"),
            ("aM d", "a b", "MM"),
            ("d a bM", "a b c", "NMM"),
        ] {
            let roles = masters(&machines(words), members.split(' '));
            let roles: String =
                roles.into_iter().map(|is_master| if is_master { 'M' } else { 'N' }).collect();
            assert_eq!(roles, expected, "{words}");
        }
    }
}

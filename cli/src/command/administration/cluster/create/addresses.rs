//! Decides which network the cluster uses, and at which address visitors reach each machine.

use std::{io::ErrorKind, net::Ipv4Addr, time::Duration};

use skein_common::cluster::entry_point::is_public;
use tokio::{net::TcpStream, time::timeout};

use super::roles::MachineFacts;
use crate::{host::address, masters::DEFAULT_PORT};

const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// Whether another machine has this address. No master listens there yet, so a refusal counts.
pub async fn responds(at: Ipv4Addr) -> bool {
    let result = timeout(PROBE_TIMEOUT, TcpStream::connect((at, DEFAULT_PORT))).await;
    let has_response = result
        .is_ok_and(|result| result.err().is_none_or(|error| error.kind() == ErrorKind::ConnectionRefused));
    has_response && !address::is_local(&at.to_string())
}

/// Returns the machine's public and private addresses.
fn by_kind(machine: &MachineFacts) -> (Vec<Ipv4Addr>, Vec<Ipv4Addr>) {
    machine.addresses.iter().partition(|address| is_public((**address).into()))
}

/// Returns the address for a new cluster's first machine, or `None` if `skein init` has no choice to make. A private
/// network is preferred if every machine has one.
pub fn of_first(machines: &[MachineFacts]) -> Result<Option<Ipv4Addr>, String> {
    let Some(first) = machines.first().filter(|first| first.configured_address.is_none()) else {
        return Ok(None);
    };
    let (public, private) = by_kind(first);
    let is_shared = machines.iter().all(|machine| !by_kind(machine).1.is_empty());
    match &(if is_shared || public.is_empty() { private } else { public })[..] {
        [] => Ok(None),
        [only] => Ok(Some(*only)),
        several @ [example, ..] => Err(format!(
            "{} has several addresses: {}\n\
             next: repeat the command with the one that the other machines reach, such as --address {example}",
            first.name,
            Vec::from_iter(several.iter().map(Ipv4Addr::to_string)).join(", ")
        )),
    }
}

/// Returns the machine's public address, if that is certain. `reached` are the addresses at which `ssh` connects to it.
pub fn public_of(machine: &MachineFacts, reached: &[Ipv4Addr]) -> Option<Ipv4Addr> {
    let (own, _) = by_kind(machine);
    let reached = Vec::from_iter(reached.iter().copied().filter(|address| is_public((*address).into())));
    match (&own[..], &reached[..]) {
        // Only NAT explains the second case.
        ([only], _) | ([], [only]) => Some(*only),
        _ => own.iter().copied().find(|address| reached.contains(address)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn addresses(words: &str) -> Vec<Ipv4Addr> {
        words.split_whitespace().map(|word| word.parse().unwrap()).collect()
    }

    fn machine(words: &str) -> MachineFacts {
        MachineFacts { addresses: addresses(words), ..MachineFacts::default() }
    }

    #[test]
    fn the_private_network_is_chosen_if_every_machine_has_one() {
        for (machines, expected) in [
            ("192.0.2.1 10.0.0.1, 192.0.2.2 10.0.0.2", Ok("10.0.0.1")),
            ("192.0.2.1 10.0.0.1, 192.0.2.2", Ok("192.0.2.1")),
            ("10.0.0.1, 192.0.2.2", Ok("10.0.0.1")),
            (", ", Ok("")),
            ("192.0.2.1 10.0.0.1 100.64.0.1, 10.0.0.2", Err("--address 10.0.0.1")),
            ("192.0.2.1 192.0.2.9", Err("--address 192.0.2.1")),
        ] {
            match (of_first(&Vec::from_iter(machines.split(',').map(machine))), expected) {
                (Ok(found), Ok(expected)) => assert_eq!(found, expected.parse().ok(), "{machines}"),
                (Err(message), Err(hint)) => assert!(message.ends_with(hint), "{message}"),
                other => panic!("{machines}: {other:?}"),
            }
        }
    }

    #[test]
    fn a_public_address_is_never_guessed() {
        for (own, reached, expected) in [
            ("192.0.2.1 10.0.0.1", "100.64.0.1", "192.0.2.1"),
            ("10.0.0.1", "192.0.2.1", "192.0.2.1"),
            ("192.0.2.1 192.0.2.9", "192.0.2.9", "192.0.2.9"),
            ("192.0.2.1 192.0.2.9", "10.0.0.1", ""),
            ("10.0.0.1", "10.0.0.1", ""),
            ("10.0.0.1", "192.0.2.1 192.0.2.2", ""),
        ] {
            assert_eq!(
                public_of(&machine(own), &addresses(reached)),
                expected.parse().ok(),
                "{own}, {reached}"
            );
        }
    }
}

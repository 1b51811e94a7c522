//! Session affinity in `tcp` mode: remembers which endpoint each client address was connected to.
//!
//! Invariant: memory is bounded. An entry expires after the time set in the policy. While the table is full, new
//! clients are assigned by the balancing algorithm.

use std::{
    collections::HashMap,
    net::IpAddr,
    time::{Duration, Instant},
};

use parking_lot::Mutex;

/// Maximum number of clients of one port on one node. They take about 4 MB.
const CLIENTS_MAX: usize = 65_536;
/// Removing expired entries visits the whole table, so a full table is not cleaned for every new client.
const FORGET_EVERY: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(crate) struct ClientAffinity(Mutex<AffinityTable>);

#[derive(Debug, Default)]
struct AffinityTable {
    /// For each client, the endpoint's mark and when it was last used.
    known: HashMap<IpAddr, (u64, Instant)>,
    forgot: Option<Instant>,
}

impl ClientAffinity {
    /// Returns the endpoint that this client was connected to within `time`.
    pub(crate) fn previous_endpoint(&self, client: IpAddr, time: Duration, now: Instant) -> Option<u64> {
        let table = self.0.lock();
        let (mark, at) = table.known.get(&client.to_canonical())?;
        (now.duration_since(*at) <= time).then_some(*mark)
    }

    /// Remembers the endpoint that the client is connected to now.
    pub(crate) fn remember_endpoint(&self, client: IpAddr, mark: u64, time: Duration, now: Instant) {
        let mut table = self.0.lock();
        let client = client.to_canonical();
        let is_full = table.known.len() >= CLIENTS_MAX && !table.known.contains_key(&client);
        if is_full && table.forgot.is_none_or(|at| now.duration_since(at) >= FORGET_EVERY) {
            table.forgot = Some(now);
            table.known.retain(|_, (_, at)| now.duration_since(*at) <= time);
        }
        if !is_full || table.known.len() < CLIENTS_MAX {
            table.known.insert(client, (mark, now));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn client(number: u32) -> IpAddr {
        std::net::Ipv4Addr::from_bits(number).into()
    }

    #[test]
    fn affinity_entries_expire_and_are_bounded() {
        let (clients, began, time) = (ClientAffinity::default(), Instant::now(), Duration::from_secs(60));
        let at = |seconds| began + Duration::from_secs(seconds);
        clients.remember_endpoint(client(1), 7, time, at(0));
        assert_eq!(clients.previous_endpoint(client(1), time, at(60)), Some(7));
        assert_eq!(clients.previous_endpoint(client(1), time, at(61)), None);
        assert_eq!(clients.previous_endpoint(client(2), time, at(0)), None);
        for number in 2..=70_000 {
            clients.remember_endpoint(client(number), 8, time, at(30));
        }
        assert_eq!(clients.0.lock().known.len(), CLIENTS_MAX);
        assert_eq!(clients.previous_endpoint(client(70_000), time, at(30)), None, "no room");
        clients.remember_endpoint(client(70_000), 9, time, at(100));
        assert_eq!(
            (clients.previous_endpoint(client(70_000), time, at(100)), clients.0.lock().known.len()),
            (Some(9), 1)
        );
    }
}

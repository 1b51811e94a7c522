//! The memory budget for connections that have not authenticated yet.
//!
//! A user's new connection looks like any other until its first call arrives. An exhausted budget therefore closes old
//! connections instead of rejecting new ones. The first authenticated call takes a connection out of the budget.
//!
//! Invariant: the estimated memory of one port's anonymous connections never exceeds [`BUDGET_BYTES`].
//!
//! See `listener.rs` for where input is metered, and `server/access_check.rs` for calls.

use std::{
    cmp::Reverse,
    collections::BTreeMap,
    future::pending,
    net::{IpAddr, Ipv6Addr},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst},
    },
    task::{Context, Poll},
    time::Duration,
};

use futures_util::task::AtomicWaker;
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

const BUDGET_BYTES: usize = 64 * 1024 * 1024;
/// The TLS and HTTP/2 buffers of one connection.
const CONNECTION_BYTES: usize = 64 * 1024;
/// Memory per byte of input, at worst: one byte of HPACK can become a whole entry in a header map.
const EXPANSION: usize = 128;
/// After this much input, a connection is not read again until it authenticates.
const INPUT_BYTES: usize = 32 * 1024;
/// Input is read in slices of this size, so that a call's token is checked before its body is buffered.
pub const SLICE_BYTES: usize = 1024;
/// Concurrent anonymous calls on one connection.
pub const CALLS: usize = 64;
/// The task, headers and message buffers of one call.
const CALL_BYTES: usize = 64 * 1024;
/// Deadline of an anonymous call.
pub const CALL_WITHIN: Duration = Duration::from_secs(10);
/// How long an anonymous connection accepts new calls.
const LIFETIME: Duration = Duration::from_secs(30);
/// Clients with more connections than this lose theirs first.
const FAIR_SHARE: usize = 4;

/// The budget of one port.
#[derive(Debug, Default)]
pub struct AnonymousBudget(Arc<Mutex<Ledger>>);

#[derive(Debug, Default)]
struct Ledger {
    /// Each client's connections by their serial number. No inner map is empty.
    clients: BTreeMap<IpAddr, BTreeMap<u64, LedgerEntry>>,
    bytes: usize,
    serial: u64,
}

#[derive(Debug)]
struct LedgerEntry {
    bytes: usize,
    evicted: CancellationToken,
}

type ConnectionKey = (IpAddr, u64);

impl Ledger {
    /// Changes a connection's share, then evicts connections until all shares fit.
    fn resize(&mut self, (client, serial): ConnectionKey, change: impl FnOnce(usize) -> usize) {
        let Some(entry) = self.clients.get_mut(&client).and_then(|own| own.get_mut(&serial)) else { return };
        self.bytes -= entry.bytes;
        entry.bytes = change(entry.bytes);
        self.bytes += entry.bytes;
        while self.bytes > BUDGET_BYTES
            && let Some(victim) = self.victim().and_then(|key| self.remove(key))
        {
            victim.evicted.cancel();
        }
    }

    /// The oldest connection of the client that is furthest above its fair share, or else the oldest of all.
    fn victim(&self) -> Option<ConnectionKey> {
        let oldest = self.clients.iter().filter_map(|(client, own)| {
            Some((own.len().max(FAIR_SHARE), Reverse(*own.keys().next()?), *client))
        });
        oldest.max().map(|(_, Reverse(serial), client)| (client, serial))
    }

    fn remove(&mut self, (client, serial): ConnectionKey) -> Option<LedgerEntry> {
        let own = self.clients.get_mut(&client)?;
        let entry = own.remove(&serial)?;
        if own.is_empty() {
            self.clients.remove(&client);
        }
        self.bytes -= entry.bytes;
        Some(entry)
    }
}

impl AnonymousBudget {
    /// Adds a new connection, which may evict others.
    #[must_use]
    pub fn admit(&self, address: IpAddr) -> Arc<ConnectionAccount> {
        // One IPv6 host usually controls a whole /64.
        let client = match address.to_canonical() {
            IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
            address @ IpAddr::V4(_) => address,
        };
        let (mut ledger, evicted) = (self.0.lock(), CancellationToken::new());
        ledger.serial += 1;
        let key = (client, ledger.serial);
        ledger
            .clients
            .entry(client)
            .or_default()
            .insert(key.1, LedgerEntry { bytes: 0, evicted: evicted.clone() });
        ledger.resize(key, |_| CONNECTION_BYTES);
        let (is_authenticated, input, calls, reader, retired) = Default::default();
        Arc::new(ConnectionAccount {
            ledger: self.0.clone(),
            key,
            evicted,
            is_authenticated,
            input,
            calls,
            reader,
            retired,
        })
    }
}

/// One connection's share of the budget.
#[derive(Debug)]
pub struct ConnectionAccount {
    ledger: Arc<Mutex<Ledger>>,
    key: ConnectionKey,
    is_authenticated: AtomicBool,
    input: AtomicUsize,
    calls: AtomicUsize,
    reader: AtomicWaker,
    /// Canceled at half of the allowed input, so that a busy client moves to a new connection before it stalls.
    retired: CancellationToken,
    pub evicted: CancellationToken,
}

impl ConnectionAccount {
    #[must_use]
    pub fn is_anonymous(&self) -> bool {
        !self.is_authenticated.load(SeqCst)
    }

    /// Permanently takes the connection out of the budget.
    pub fn authenticate(&self) {
        if !self.is_authenticated.swap(true, SeqCst) {
            self.ledger.lock().remove(self.key);
            self.reader.wake();
        }
    }

    /// Ready if another slice may be read.
    pub fn poll_input(&self, context: &Context<'_>) -> Poll<()> {
        self.reader.register(context.waker());
        if self.is_anonymous() && self.input.load(SeqCst) >= INPUT_BYTES {
            Poll::Pending
        } else {
            Poll::Ready(())
        }
    }

    pub fn charge_input(&self, bytes: usize) {
        if self.input.fetch_add(bytes, SeqCst) + bytes >= INPUT_BYTES / 2 {
            self.retired.cancel();
        }
        self.ledger.lock().resize(self.key, |share| share + bytes * EXPANSION);
    }

    /// Charges an anonymous call that counts as `weight` calls. Returns `None` if the connection has too many.
    #[must_use]
    pub fn begin_call(self: &Arc<Self>, weight: usize) -> Option<AnonymousCall> {
        self.calls
            .fetch_update(SeqCst, SeqCst, |calls| Some(calls + weight).filter(|all| *all <= CALLS))
            .ok()?;
        self.ledger.lock().resize(self.key, |share| share + weight * CALL_BYTES);
        Some(AnonymousCall { account: self.clone(), weight })
    }

    /// Resolves when the connection should stop accepting calls.
    pub async fn retired(&self) {
        let _ = timeout(LIFETIME, self.retired.cancelled()).await;
        if !self.is_anonymous() {
            pending::<()>().await;
        }
    }

    /// Resolves when the connection must be dropped: it was evicted, or it is retired and idle but still open.
    pub async fn expired(&self) {
        let idle = async {
            self.retired().await;
            loop {
                sleep(CALL_WITHIN).await;
                if self.is_anonymous() && self.calls.load(SeqCst) == 0 {
                    break;
                }
            }
        };
        self.evicted.run_until_cancelled(idle).await;
    }
}

impl Drop for ConnectionAccount {
    fn drop(&mut self) {
        self.ledger.lock().remove(self.key);
    }
}

/// Returns a call's share of the budget when it is dropped.
#[derive(Debug)]
pub struct AnonymousCall {
    account: Arc<ConnectionAccount>,
    weight: usize,
}

impl Drop for AnonymousCall {
    fn drop(&mut self) {
        self.account.calls.fetch_sub(self.weight, SeqCst);
        self.account.ledger.lock().resize(self.account.key, |share| share - self.weight * CALL_BYTES);
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use super::*;

    const CONNECTIONS: usize = BUDGET_BYTES / CONNECTION_BYTES;

    fn host(number: usize) -> IpAddr {
        u32::try_from(number).unwrap().to_be_bytes().into()
    }

    #[test]
    fn a_flood_evicts_only_its_own_connections() {
        let budget = AnonymousBudget::default();
        let in_subnet = |last: u16| IpAddr::from([0x2001, 0xdb8, 0, 0, 0, 0, 0, last]);
        let (other, user) = (budget.admit(host(1)), budget.admit(in_subnet(0)));
        user.authenticate();
        let flood: Vec<_> = (1..=3000).map(|number| budget.admit(in_subnet(number))).collect();
        assert!(!other.evicted.is_cancelled() && !user.evicted.is_cancelled());
        assert_eq!(flood.iter().filter(|one| !one.evicted.is_cancelled()).count(), CONNECTIONS - 1);
        drop((flood, other));
        let ledger = budget.0.lock();
        assert_eq!((ledger.bytes, ledger.clients.len()), (0, 0));
    }

    #[test]
    fn calls_and_input_evict_the_oldest_of_many_clients() {
        let budget = AnonymousBudget::default();
        let all: Vec<_> = (0..CONNECTIONS).map(|number| budget.admit(host(number))).collect();
        let latest = all.last().unwrap();
        let calls = latest.begin_call(CALLS).unwrap();
        assert!(latest.begin_call(1).is_none());
        latest.charge_input(CONNECTION_BYTES / EXPANSION);
        assert_eq!(all.iter().position(|one| !one.evicted.is_cancelled()), Some(CALLS + 1));
        drop(calls);
        assert!(latest.begin_call(1).is_some());
    }

    #[test]
    fn input_pauses_until_the_connection_authenticates() {
        let (account, context) =
            (AnonymousBudget::default().admit(host(1)), Context::from_waker(Waker::noop()));
        account.charge_input(INPUT_BYTES);
        assert!(account.poll_input(&context).is_pending());
        account.authenticate();
        assert!(account.poll_input(&context).is_ready());
    }

    #[tokio::test(start_paused = true)]
    async fn only_idle_anonymous_connections_expire() {
        let budget = AnonymousBudget::default();
        let [idle, watching, user] = [1, 2, 3].map(|number| budget.admit(host(number)));
        let _call = watching.begin_call(1);
        user.authenticate();
        for (account, expires) in [(idle, true), (watching, false), (user, false)] {
            assert_eq!(timeout(Duration::from_secs(60), account.expired()).await.is_ok(), expires);
        }
    }
}

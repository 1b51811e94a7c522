//! Aborts connections to instances on nodes that the masters have declared down.
//!
//! TCP cannot detect a frozen node, whose kernel still acknowledges packets, and it takes minutes to detect a dead one
//! while data is unacknowledged.
//!
//! Invariant: level-triggered. While an address is lost, all its connections fail, including those opened later. Each
//! listener thread has its own registry, so connections share no lock.

use std::{
    cell::RefCell,
    collections::BTreeSet,
    io,
    net::IpAddr,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    task::Context,
};

use futures_util::task::AtomicWaker;

pub(crate) type LostAddresses = Arc<BTreeSet<IpAddr>>;

thread_local! {
    static LOST: RefCell<LostAddresses> = RefCell::default();
    static WATCHES: RefCell<Vec<Weak<NodeWatch>>> = RefCell::default();
}

/// Watches the node at the other end of one connection. It is atomic only because hyper requires `Send` for upgrades.
#[derive(Debug)]
pub(crate) struct NodeWatch {
    address: IpAddr,
    is_lost: AtomicBool,
    waker: AtomicWaker,
}

impl NodeWatch {
    pub(crate) fn new(address: IpAddr) -> Arc<Self> {
        let is_lost = check_address(address).is_err().into();
        let watch = Arc::new(Self { address, is_lost, waker: AtomicWaker::new() });
        WATCHES.with_borrow_mut(|watches| watches.push(Arc::downgrade(&watch)));
        watch
    }

    /// Fails if the node is lost. Otherwise the task is woken when that happens.
    pub(crate) fn check(&self, context: &Context<'_>) -> io::Result<()> {
        self.waker.register(context.waker());
        if self.is_lost() { Err(node_is_down()) } else { Ok(()) }
    }

    pub(crate) fn is_lost(&self) -> bool {
        self.is_lost.load(Relaxed)
    }
}

pub(crate) fn check_address(address: IpAddr) -> io::Result<()> {
    if LOST.with_borrow(|lost| lost.contains(&address)) { Err(node_is_down()) } else { Ok(()) }
}

/// Replaces this thread's lost addresses, and aborts its connections to them.
pub(crate) fn replace(lost: LostAddresses) {
    WATCHES.with_borrow(|watches| {
        for watch in watches.iter().filter_map(Weak::upgrade).filter(|watch| lost.contains(&watch.address)) {
            watch.is_lost.store(true, Relaxed);
            watch.waker.wake();
        }
    });
    LOST.set(lost);
}

/// Forgets this thread's closed connections.
pub(crate) fn sweep() {
    WATCHES.with_borrow_mut(|watches| watches.retain(|watch| watch.strong_count() > 0));
}

fn node_is_down() -> io::Error {
    io::Error::new(io::ErrorKind::ConnectionAborted, "the instance's node is down")
}

//! The loop that scales node pools: lists each provider's machines, proposes the planner's steps, and then calls the
//! provider.
//!
//! Invariant: a provider is called only for steps that are in the log, and only based on a list that is newer than the
//! last step. A provider that hangs delays only its own pool. A failure is recorded as a step (and therefore an event)
//! and is retried with increasing backoff.
//!
//! See `skein_master_planner::node_pools` for the decisions.

use std::{
    collections::{BTreeMap, BTreeSet},
    error::Error,
    sync::Arc,
    time::Duration,
};

use futures_util::{FutureExt as _, future::join_all};
use parking_lot::{Mutex, MutexGuard};
use skein_common::{
    ConfigId, NodeId, PoolId, Timestamp, access::credential::HasCredentials as _, pool::PoolSpec,
};
use skein_master_consensus::store::Store;
use skein_master_planner::{
    disruption::DeletionPermit,
    node_pools::{
        LIST, NodeFailures, NodeOperation, PoolController, ProviderCall, ProviderListing, ProviderListings,
        listing_interval,
    },
};
use skein_master_state::{
    ClusterState, Command, CommandKind,
    command::{Actor, PoolChange, PoolStep},
};
use skein_os::settings::with_causes;
use tokio::{
    sync::mpsc,
    time::{MissedTickBehavior, interval},
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use crate::{
    blocking,
    provider::{self, Provider, ProviderContext},
};

/// Interval between passes over all pools.
const LOOK_EVERY: Duration = Duration::from_millis(500);
/// A failed listing suspends everything else, and costs little, so it is retried sooner than the backoff allows.
const RELIST_WITHIN: Duration = Duration::from_secs(60);
/// Maximum number of rounds in one pass, because a step may require further steps.
const MOST_ROUNDS: usize = 8;

/// Saves the logs of a node before its machine is deleted.
#[tonic::async_trait]
pub trait LogMover: std::fmt::Debug + Send + Sync {
    /// Copies as many logs as possible within a time limit, latest first.
    async fn evacuate(&self, from: NodeId);
}

/// What the leader knows about pools in addition to the replicated state, for the API.
#[derive(Debug, Default)]
pub struct LeaderPools(Mutex<(ProviderListings, BTreeMap<PoolId, String>)>);

impl LeaderPools {
    fn lock(&self) -> MutexGuard<'_, (ProviderListings, BTreeMap<PoolId, String>)> {
        self.0.lock()
    }

    /// The latest listing from each provider.
    #[must_use]
    pub fn listings(&self) -> ProviderListings {
        self.lock().0.clone()
    }

    /// Describes what a pool is waiting for.
    #[must_use]
    pub fn note(&self, pool: PoolId) -> String {
        self.lock().1.get(&pool).cloned().unwrap_or_default()
    }

    fn put(&self, listings: &ProviderListings, notes: &BTreeMap<PoolId, String>) {
        *self.lock() = (listings.clone(), notes.clone());
    }
}

/// A finished call to a provider, with its result.
#[derive(Debug)]
enum ProviderEvent {
    List {
        pool: PoolId,
        at: Timestamp,
        result: Result<Box<ProviderListing>, String>,
    },
    Called {
        call: ProviderCall,
        failures: NodeFailures,
    },
    /// No call for this pool is in flight any more.
    Free(PoolId),
}

/// A provider, with the settings from which it was created.
#[derive(Debug)]
struct ProviderClient {
    spec: Arc<PoolSpec>,
    masters: Vec<String>,
    /// The latest version of each secret that the settings use.
    secrets: Vec<ConfigId>,
    provider: Arc<dyn Provider>,
    /// When it was last asked for its machines.
    listed_at: Option<Timestamp>,
}

/// The leader's controller for node pools.
#[derive(Debug)]
pub struct PoolLoop {
    store: Store,
    status: Arc<LeaderPools>,
    logs: Arc<dyn LogMover>,
    context: ProviderContext,
    keeper: PoolController,
    listings: ProviderListings,
    /// The provider of each pool, created from its current spec.
    providers: BTreeMap<PoolId, ProviderClient>,
    busy: BTreeSet<PoolId>,
    /// Pools whose provider was just called or reconfigured, so a new listing is due immediately.
    eager: BTreeSet<PoolId>,
    tracker: TaskTracker,
    sender: mpsc::UnboundedSender<ProviderEvent>,
    ended: mpsc::UnboundedReceiver<ProviderEvent>,
}

impl PoolLoop {
    /// `grace`: how long agents have to find a new leader.
    #[must_use]
    pub fn new(
        store: Store,
        status: Arc<LeaderPools>,
        logs: Arc<dyn LogMover>,
        context: ProviderContext,
        grace: Duration,
    ) -> Self {
        // At most one job per pool is in flight, so the number of pools limits the queue.
        let (sender, ended) = mpsc::unbounded_channel();
        Self {
            keeper: PoolController::new(store.now(), grace),
            store,
            status,
            logs,
            context,
            listings: ProviderListings::new(),
            providers: BTreeMap::new(),
            busy: BTreeSet::new(),
            eager: BTreeSet::new(),
            tracker: TaskTracker::new(),
            sender,
            ended,
        }
    }

    /// Runs until `stop`, then abandons calls in flight. Provider executables run to completion.
    pub async fn run(mut self, stop: CancellationToken) {
        let calls = stop.clone();
        tokio::select! {
            () = self.follow(&calls) => {}
            () = stop.cancelled() => {}
        }
        self.tracker.close();
        self.tracker.wait().await;
    }

    async fn follow(&mut self, stop: &CancellationToken) {
        let mut ticks = interval(LOOK_EVERY);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                _ = ticks.tick() => {}
                Some(ended) = self.ended.recv() => self.handle_provider_event(ended).await,
            }
            while let Ok(ended) = self.ended.try_recv() {
                self.handle_provider_event(ended).await;
            }
            if self.store.snapshot().pools().next().is_some() {
                self.reconcile_pools(stop).await;
            }
        }
    }

    async fn reconcile_pools(&mut self, stop: &CancellationToken) {
        let state = self.store.snapshot();
        self.sync_providers(&state);
        for _ in 0..MOST_ROUNDS {
            let state = self.store.snapshot();
            let steps = self.decide(state).await;
            if steps.is_empty() || !self.propose(steps).await {
                break;
            }
        }
        self.status.put(&self.listings, self.keeper.notes());
        let (state, busy) = (self.store.snapshot(), &self.busy);
        let now = self.store.now();
        let mut jobs: BTreeMap<PoolId, Vec<ProviderCall>> = BTreeMap::new();
        for call in self.keeper.due(&state, &self.listings, now, |pool| !busy.contains(&pool)) {
            jobs.entry(call.pool).or_default().push(call);
        }
        for (pool, calls) in jobs {
            self.call(pool, calls, stop);
        }
        self.list(&state, now, stop);
    }

    /// Runs on a blocking thread, because it tries out placements, which may take a while.
    async fn decide(&mut self, state: Arc<ClusterState>) -> Vec<PoolStep> {
        let (mut keeper, listings, now) = (self.keeper.clone(), self.listings.clone(), self.store.now());
        let decided = blocking::run(move || {
            let steps = keeper.next_steps(&state, &listings, now, &mut rand::random);
            (keeper, steps)
        });
        let (keeper, steps) = decided.await;
        self.keeper = keeper;
        steps
    }

    /// Creates the providers of all pools, and replaces those whose settings have changed.
    fn sync_providers(&mut self, state: &ClusterState) {
        let masters = self.store.api_addresses();
        let is_known = |pool: &PoolId| state.pool(*pool).is_some();
        self.providers.retain(|pool, _| is_known(pool));
        self.listings.retain(|pool, _| is_known(pool));
        for pool in state.pools() {
            let known = self.providers.get(&pool.id);
            let version = |name: &String| Some(state.access().secrets.get(name)?.newest()?.id);
            let secrets: Vec<_> = pool.spec.provider.secret_names().iter().filter_map(version).collect();
            if known.is_some_and(|known| {
                known.spec == pool.spec && known.masters == masters && known.secrets == secrets
            }) {
                continue;
            }
            if known.is_some_and(|known| known.spec != pool.spec) {
                // The size and the price may belong to another machine type.
                self.listings.remove(&pool.id);
                self.eager.insert(pool.id);
            }
            let context = ProviderContext {
                masters: masters.clone(),
                cluster: state.cluster_id(),
                ..self.context.clone()
            };
            let provider = provider::of(&pool.spec, &context);
            let known = ProviderClient {
                spec: pool.spec.clone(),
                masters: masters.clone(),
                secrets,
                provider,
                listed_at: None,
            };
            self.providers.insert(pool.id, known);
        }
    }

    fn list(&mut self, state: &ClusterState, now: Timestamp, stop: &CancellationToken) {
        for pool in state.pools().filter(|pool| !pool.spec.provider.is_static()) {
            let Some(client) = self.providers.get_mut(&pool.id) else { continue };
            let held = pool.trouble.starts_with(LIST)
                && client.listed_at.is_some_and(|at| now.since(at) < RELIST_WITHIN)
                && pool.retry_at.is_some_and(|at| at > now);
            let every = listing_interval(state, pool, now);
            let is_old = self.listings.get(&pool.id).is_none_or(|listing| now.since(listing.at) >= every);
            // If the latest step is newer than the listing, a new listing is needed before any further action.
            let newest = pool.nodes.values().map(|node| node.phase_at).max();
            let is_behind = self.listings.get(&pool.id).is_some_and(|listing| newest > Some(listing.at));
            let is_due = is_old || is_behind || self.eager.contains(&pool.id);
            if held || !is_due || self.busy.contains(&pool.id) {
                continue;
            }
            client.listed_at = Some(now);
            let (provider, sender, id) = (client.provider.clone(), self.sender.clone(), pool.id);
            // Timestamp the listing later than every decision in this state.
            let at = now.max(state.time() + Duration::from_millis(1));
            self.eager.remove(&id);
            self.spawn(id, stop, async move {
                let result = provider.list().await.map(Box::new).map_err(|error| with_causes(&error));
                let _ = sender.send(ProviderEvent::List { pool: id, at, result });
            });
        }
    }

    fn call(&mut self, pool: PoolId, calls: Vec<ProviderCall>, stop: &CancellationToken) {
        let Some(ProviderClient { provider, .. }) = self.providers.get(&pool) else { return };
        let (provider, sender, logs) = (provider.clone(), self.sender.clone(), self.logs.clone());
        let store = self.store.clone();
        self.spawn(pool, stop, async move {
            for call in calls {
                let failures = match call.verb {
                    NodeOperation::Create => provider.create(&call).await,
                    NodeOperation::Delete => {
                        let nodes: Vec<_> = call.nodes.iter().filter_map(|record| record.node).collect();
                        join_all(nodes.into_iter().map(|node| logs.evacuate(node))).await;
                        // That took up to a minute, in which the state or the leader may have changed.
                        let state = store.linearize().await.ok().map(|_| store.snapshot());
                        let permit = state
                            .and_then(|state| DeletionPermit::issue(&state, pool, &call.nodes, store.now()));
                        let Some(permit) = permit else { continue };
                        provider.delete(permit).await
                    }
                };
                let _ = sender.send(ProviderEvent::Called { call, failures });
            }
        });
    }

    fn spawn(
        &mut self,
        pool: PoolId,
        stop: &CancellationToken,
        job: impl Future<Output = ()> + Send + 'static,
    ) {
        self.busy.insert(pool);
        let (sender, stop) = (self.sender.clone(), stop.clone());
        self.tracker.spawn(
            async move {
                tokio::select! {
                    () = job => {}
                    () = stop.cancelled() => {}
                }
                let _ = sender.send(ProviderEvent::Free(pool));
            }
            .boxed(),
        );
    }

    async fn handle_provider_event(&mut self, ended: ProviderEvent) {
        let steps = match ended {
            ProviderEvent::Free(pool) => {
                self.busy.remove(&pool);
                return;
            }
            // The pool was reconfigured during the call.
            ProviderEvent::List { pool, .. } if self.eager.contains(&pool) => return,
            ProviderEvent::List { pool, at, result: Ok(listing) } => {
                self.listings.insert(pool, ProviderListing { at, ..*listing });
                return;
            }
            ProviderEvent::List { pool, result: Err(error), .. } => {
                // The previous listing may be stale, so do not act on it.
                self.listings.remove(&pool);
                let reason = format!("{LIST}{error}");
                vec![PoolStep { pool, node: String::new(), change: PoolChange::Fail, reason }]
            }
            ProviderEvent::Called { call, failures } => {
                self.eager.insert(call.pool);
                self.keeper.steps_after_call(&call, &failures)
            }
        };
        if !steps.is_empty() {
            self.propose(steps).await;
        }
    }

    /// Proposes the steps, and waits until this master has applied them.
    async fn propose(&self, steps: Vec<PoolStep>) -> bool {
        let kind = CommandKind::PoolSteps { steps };
        let actor = Actor::Controller("pools".to_owned());
        let command = Command::by(actor, kind);
        match self.store.propose(command).await {
            Ok(committed) => {
                self.store.changed().wait_for(|applied| *applied >= committed.revision).await.is_ok()
            }
            Err(error) => {
                tracing::warn!(error = &error as &dyn Error, "pool changes not committed; retrying");
                // The steps may still be committed. Wait until that is decided.
                let _ = self.store.linearize().await;
                false
            }
        }
    }
}

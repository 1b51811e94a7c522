//! Scales node pools: lists each provider's machines, proposes the planner's steps, and then calls the provider.
//!
//! Invariant: a provider is called only for steps that are in the log, and only based on a list that is newer than the
//! last step. A provider that hangs delays only its own pool. A failure is recorded as a step (and therefore an event)
//! and is retried with increasing backoff.
//!
//! See `skein_master_planner::node_pools` for the decisions.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    sync::Arc,
    time::Duration,
};

use skein_common::{PoolId, Timestamp, access::credential::HasCredentials as _, cause::recorded::FailedCall};
use skein_master_planner::node_pools::{PoolController, ProviderListing, ProviderListings, listing_interval};
use skein_master_state::{
    ClusterState, CommandKind,
    command::{PoolChange, PoolStep},
};

use crate::{
    controller::{Controller, Output, Pass, Policy, Runner},
    effect::{Effect, Event, PoolStatus, ProviderSettings},
};

pub const NAME: &str = "pools";
const LOOK_EVERY: Duration = Duration::from_millis(500);
/// A failed listing suspends everything else, and costs little, so it is retried sooner than the backoff allows.
const RELIST_WITHIN: Duration = Duration::from_secs(60);
/// Maximum number of commands before providers are called, because a step may require further steps.
const MAX_ROUNDS: usize = 8;

/// What the next pass does. Each stage sees the steps that the previous one has committed.
#[derive(Debug, Clone, Copy)]
enum Stage {
    HandleEvents,
    Decide { round: usize },
    CallProviders,
}

#[derive(Debug)]
struct Pools {
    keeper: PoolController,
    stage: Stage,
    events: Vec<Event>,
    listings: ProviderListings,
    /// Each pool's provider, and when it was last asked for its machines.
    providers: BTreeMap<PoolId, (Arc<ProviderSettings>, Option<Timestamp>)>,
    /// Pools with a listing or calls in flight.
    busy: BTreeSet<PoolId>,
    /// Pools whose provider was just called or reconfigured, so a new listing is due immediately.
    eager: BTreeSet<PoolId>,
}

/// `grace`: how long agents have to find a new leader.
pub(crate) fn runner(now: Timestamp, grace: Duration) -> Runner {
    let warning = Some("pool changes not committed; retrying");
    let pools = Pools {
        keeper: PoolController::new(now, grace),
        stage: Stage::HandleEvents,
        events: Vec::new(),
        listings: ProviderListings::new(),
        providers: BTreeMap::new(),
        busy: BTreeSet::new(),
        eager: BTreeSet::new(),
    };
    Runner::new(Policy { warning, is_slow: has_pools, ..Policy::named(NAME) }, pools)
}

fn has_pools(state: &ClusterState) -> bool {
    state.pools().next().is_some()
}

impl Controller for Pools {
    fn pass(&mut self, Pass { state, now, inputs, mut events, has_failed, .. }: Pass<'_>) -> Output {
        self.events.append(&mut events);
        let steps = match self.stage {
            Stage::HandleEvents if self.events.is_empty() && !has_pools(state) => {
                return Output::new([], LOOK_EVERY);
            }
            Stage::HandleEvents => {
                let steps =
                    mem::take(&mut self.events).into_iter().flat_map(|event| self.handle(event)).collect();
                self.sync_providers(state, &inputs.masters());
                self.stage = Stage::Decide { round: 1 };
                steps
            }
            Stage::Decide { round } if round == 1 || (round <= MAX_ROUNDS && !has_failed) => {
                let steps = self.keeper.next_steps(state, &self.listings, now, &mut || inputs.random());
                self.stage =
                    if steps.is_empty() { Stage::CallProviders } else { Stage::Decide { round: round + 1 } };
                steps
            }
            Stage::Decide { .. } | Stage::CallProviders => {
                self.stage = Stage::HandleEvents;
                let wake_in = if self.events.is_empty() { LOOK_EVERY } else { Duration::ZERO };
                return Output { effects: self.call_providers(state, now), ..Output::new([], wake_in) };
            }
        };
        Output::new((!steps.is_empty()).then_some(CommandKind::PoolSteps { steps }), Duration::ZERO)
    }
}

impl Pools {
    fn handle(&mut self, event: Event) -> Vec<PoolStep> {
        match event {
            Event::Listed(pool, at, result) => {
                self.busy.remove(&pool);
                match result {
                    // The pool was reconfigured during the call.
                    _ if self.eager.contains(&pool) => {}
                    Ok(listing) => _ = self.listings.insert(pool, ProviderListing { at, ..*listing }),
                    Err(error) => {
                        // The previous listing may be stale, so do not act on it.
                        self.listings.remove(&pool);
                        let reason = FailedCall::List.record(error);
                        return vec![PoolStep {
                            pool,
                            node: String::new(),
                            change: PoolChange::Fail,
                            reason,
                        }];
                    }
                }
            }
            Event::Called(call, failures) => {
                self.eager.insert(call.pool);
                return self.keeper.steps_after_call(&call, &failures);
            }
            Event::CallsFinished(pool) => _ = self.busy.remove(&pool),
            _ => {}
        }
        Vec::new()
    }

    fn sync_providers(&mut self, state: &ClusterState, masters: &[String]) {
        self.providers.retain(|pool, _| state.pool(*pool).is_some());
        self.listings.retain(|pool, _| state.pool(*pool).is_some());
        for pool in state.pools() {
            let version = |name: &String| Some(state.access().secrets.get(name)?.newest()?.id);
            let secrets = pool.spec.provider.secret_names().iter().filter_map(version).collect();
            let settings = ProviderSettings {
                pool: pool.id,
                spec: pool.spec.clone(),
                masters: masters.to_vec(),
                secrets,
            };
            let known = self.providers.get(&pool.id).map(|(known, _)| &**known);
            if known.is_some_and(|known| known.spec != pool.spec) {
                // The size and the price may belong to another machine type.
                self.listings.remove(&pool.id);
                self.eager.insert(pool.id);
            }
            if known != Some(&settings) {
                self.providers.insert(pool.id, (Arc::new(settings), None));
            }
        }
    }

    fn call_providers(&mut self, state: &ClusterState, now: Timestamp) -> Vec<Effect> {
        let status = PoolStatus { listings: self.listings.clone(), notes: self.keeper.notes.clone() };
        let mut effects = vec![Effect::PublishPools(status)];
        let mut due = self.keeper.due(state, &self.listings, now, |pool| !self.busy.contains(&pool));
        for pool in state.pools().filter(|pool| !pool.spec.provider.is_static()) {
            let provider = self.providers.get_mut(&pool.id).filter(|_| !self.busy.contains(&pool.id));
            let Some((settings, listed_at)) = provider else { continue };
            let calls: Vec<_> = due.extract_if(.., |call| call.pool == pool.id).collect();
            let is_held = pool.failed_call() == Some(FailedCall::List)
                && listed_at.is_some_and(|at| now.since(at) < RELIST_WITHIN)
                && pool.retry_at.is_some_and(|at| at > now);
            // If the latest step is newer than the listing, a new listing is needed before any further action.
            let newest = pool.nodes.values().map(|node| node.phase_at).max();
            let is_old = self.listings.get(&pool.id).is_none_or(|listing| {
                now.since(listing.at) >= listing_interval(state, pool, now) || newest > Some(listing.at)
            });
            if !calls.is_empty() {
                effects.push(Effect::Call(settings.clone(), calls));
            } else if !is_held && (self.eager.remove(&pool.id) || is_old) {
                *listed_at = Some(now);
                // Timestamp the listing later than every decision in this state.
                effects
                    .push(Effect::List(settings.clone(), now.max(state.time() + Duration::from_millis(1))));
            } else {
                continue;
            }
            self.busy.insert(pool.id);
        }
        effects
    }
}

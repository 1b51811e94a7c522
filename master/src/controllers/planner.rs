//! The planner loop: reconciles the desired state with the observed state, and proposes one plan at a time.
//!
//! Invariant: the loop is level-triggered. Changes only narrow the scope of a pass, and a less frequent full pass
//! catches anything that was missed. Each plan is computed from a state that includes the previous plan. There is no
//! debouncing: changes that arrive while a plan is committing form the next batch.
//!
//! See `orchestrator` for the decisions.

use std::{
    collections::{BTreeMap, BTreeSet},
    error::Error,
    mem,
    sync::Arc,
    time::Duration,
};

use futures_util::{FutureExt as _, future::BoxFuture};
use skein_common::{InstanceId, Revision, ServiceId, Timestamp};
use skein_master_consensus::{
    state_scans,
    store::{ChangeBatch, ChangeFeed, FeedEnd, Store},
};
use skein_master_planner::{
    monitored::{self, MonitoredInstance},
    orchestrator::{self, ImagePulls, PlanScope, PlannerOutput, PullKey},
};
use skein_master_state::{Command, CommandKind, command::Actor};
use tokio::{
    task::JoinSet,
    time::{Instant, sleep, sleep_until},
};
use tokio_util::sync::CancellationToken;

use crate::{blocking, measurements::Measurements};

/// Interval between full passes; longer in a large cluster.
const FULL_PASS_EVERY: Duration = Duration::from_secs(30);
/// Delay after a plan that was not committed.
const RETRY_AFTER: Duration = Duration::from_millis(200);
/// Minimum interval between passes that find nothing to do. Changes that arrive in between share the next pass.
const QUIET_PAUSE: Duration = Duration::from_millis(10);
/// Interval between passes for a rollout that waits for the response of a node.
const CONFIRM_EVERY: Duration = Duration::from_millis(50);
/// Number of ids in a plan that are independent of each other, and therefore easy to tell apart.
const INDEPENDENT_IDS: u64 = 64;

/// See [`ImagePulls::finish`].
type FinishedPull = (PullKey, Option<Result<(), String>>);
/// Has a node pull an image.
pub type StartPull = Box<dyn Fn(PullKey) -> BoxFuture<'static, FinishedPull> + Send + Sync>;
/// Returns whether the nodes have confirmed that these instances are still ready.
pub type Confirm = Box<dyn Fn(&[MonitoredInstance]) -> bool + Send + Sync>;

/// The leader's planner.
pub struct Planner {
    store: Store,
    measurements: Measurements,
    start_pull: StartPull,
    confirm: Confirm,
    pulls: ImagePulls,
    running_pulls: JoinSet<FinishedPull>,
    dirty: PlanScope,
    /// See [`PlannerOutput::backlog`].
    backlog: BTreeMap<ServiceId, usize>,
    /// Services that are planned again at `confirm_at`.
    unconfirmed: BTreeSet<ServiceId>,
    confirm_at: Instant,
    last_full_pass: Instant,
    /// The earliest [`PlannerOutput::wake_at`] since then.
    wake_at: Option<Instant>,
    /// The last pass found nothing to do.
    is_quiet: bool,
}

impl Planner {
    #[must_use]
    pub fn new(store: Store, measurements: Measurements, start_pull: StartPull, confirm: Confirm) -> Self {
        Self {
            store,
            measurements,
            start_pull,
            confirm,
            pulls: ImagePulls::default(),
            running_pulls: JoinSet::new(),
            dirty: PlanScope::All,
            backlog: BTreeMap::new(),
            unconfirmed: BTreeSet::new(),
            confirm_at: Instant::now(),
            last_full_pass: Instant::now(),
            wake_at: None,
            is_quiet: false,
        }
    }

    /// Runs until `stop`.
    pub async fn run(mut self, stop: CancellationToken) {
        tokio::select! {
            () = self.follow() => {}
            () = stop.cancelled() => {}
        }
    }

    async fn follow(&mut self) {
        loop {
            // Changes from before the feed started are unknown, so start with a full pass.
            self.dirty = PlanScope::All;
            let Ok(mut feed) = self.store.feed(self.store.snapshot().revision()) else { continue };
            loop {
                self.pass().await;
                match self.next(&mut feed).await {
                    Ok(()) => {}
                    Err(FeedEnd::Lagged { .. } | FeedEnd::Replaced) => break,
                    Err(FeedEnd::Closed) => return,
                }
            }
        }
    }

    fn next_full_pass(&self) -> Instant {
        let instances = self.store.snapshot().instance_count();
        let periodic = self.last_full_pass + state_scans::interval(FULL_PASS_EVERY, instances);
        self.wake_at.map_or(periodic, |at| at.min(periodic))
    }

    /// Waits until there is something to plan.
    async fn next(&mut self, feed: &mut ChangeFeed) -> Result<(), FeedEnd> {
        let full_pass_at = self.next_full_pass();
        if full_pass_at <= Instant::now() {
            self.dirty = PlanScope::All;
        }
        while self.dirty.is_nothing() && self.backlog.is_empty() {
            tokio::select! {
                batches = feed.next() => self.mark(&batches?),
                Some(Ok(pull)) = self.running_pulls.join_next() => self.finish_pull(pull),
                () = sleep_until(self.confirm_at), if !self.unconfirmed.is_empty() => break,
                () = sleep_until(full_pass_at) => self.dirty = PlanScope::All,
            }
        }
        if !self.unconfirmed.is_empty() && self.confirm_at <= Instant::now() {
            self.confirm_at = Instant::now() + CONFIRM_EVERY;
            if let PlanScope::Only { services, .. } = &mut self.dirty {
                services.append(&mut self.unconfirmed);
            }
        }
        while let Some(Ok(pull)) = self.running_pulls.try_join_next() {
            self.finish_pull(pull);
        }
        // The feed returns a limited number of batches per call, so drain it.
        while let Some(batches) = feed.next().now_or_never() {
            self.mark(&batches?);
        }
        Ok(())
    }

    fn mark(&mut self, batches: &[Arc<ChangeBatch>]) {
        batches.iter().flat_map(|batch| &batch.changes).for_each(|change| self.dirty.add(change));
    }

    /// Computes and commits one plan for everything marked as dirty.
    async fn pass(&mut self) {
        self.dirty.take_from(&mut self.backlog);
        let scope = mem::take(&mut self.dirty);
        if scope == PlanScope::All {
            (self.last_full_pass, self.wake_at) = (Instant::now(), None);
        }
        let began = Instant::now();
        let (mut planned, now) = self.decide(scope.clone()).await;
        self.measurements.history.planner.record(began.elapsed());
        if let Some(at) = planned.wake_at.filter(|at| *at > now) {
            self.wake_at = self.wake_at.into_iter().chain([Instant::now() + at.since(now)]).min();
        }
        self.backlog.append(&mut planned.backlog);
        let has_more = planned.is_truncated || planned.wake_at.is_some_and(|at| at <= now);
        if has_more && !planned.plan.is_empty() {
            self.dirty = scope;
        }
        let was_quiet = mem::replace(&mut self.is_quiet, planned.plan.is_empty());
        if self.is_quiet {
            if was_quiet {
                sleep_until(began + QUIET_PAUSE).await;
            }
        } else if !self.commit(planned).await {
            self.dirty = PlanScope::All;
            sleep(RETRY_AFTER).await;
        }
    }

    /// Computes one plan, on a blocking thread because it may take a while, and starts the pulls that it waits for.
    async fn decide(&mut self, scope: PlanScope) -> (PlannerOutput, Timestamp) {
        let (state, now, measured) =
            (self.store.snapshot(), self.store.now(), self.measurements.usage.measured());
        let mut pulls = mem::take(&mut self.pulls);
        let pass = blocking::run(move || {
            let mut ids = id_generator();
            let planned =
                orchestrator::plan_measured(&state, &scope, now, &measured, Some(&mut pulls), &mut ids);
            (planned, pulls, state)
        });
        let (mut planned, pulls, state) = pass.await;
        let withheld = monitored::withhold_unconfirmed(&state, &mut planned.plan, &self.confirm);
        self.unconfirmed.extend(withheld);
        self.pulls = pulls;
        for key in self.pulls.take_requests() {
            self.running_pulls.spawn((self.start_pull)(key));
        }
        (planned, now)
    }

    fn finish_pull(&mut self, (key, result): FinishedPull) {
        self.pulls.finish(key, result, self.store.now());
        if let PlanScope::Only { services, .. } = &mut self.dirty {
            services.insert(key.service);
        }
    }

    /// Proposes the plan and waits until this master has applied it.
    async fn commit(&self, planned: PlannerOutput) -> bool {
        let kind = CommandKind::Plan(planned.plan);
        let actor = Actor::Controller("planner".to_owned());
        let command = Command::by(actor, kind);
        match self.store.propose(command).await {
            Ok(committed) => self.applied(committed.revision).await,
            Err(error) => {
                tracing::warn!(error = &error as &dyn Error, "plan not committed; retrying");
                // The plan may still be committed. Wait until that is decided before planning again.
                let _ = self.store.linearize().await;
                false
            }
        }
    }

    async fn applied(&self, revision: Revision) -> bool {
        self.store.changed().wait_for(|applied| *applied >= revision).await.is_ok()
    }
}

/// Generates the ids of one plan. Most ids of a large plan are consecutive: neighbors share the nodes of the state's
/// persistent maps, whereas each scattered id makes every master copy a path of its own.
fn id_generator() -> impl FnMut() -> InstanceId {
    let (mut count, mut bits) = (0, 0_u64);
    move || {
        count += 1;
        bits = if count <= INDEPENDENT_IDS { rand::random() } else { bits.wrapping_add(1) };
        InstanceId::from_random(bits)
    }
}

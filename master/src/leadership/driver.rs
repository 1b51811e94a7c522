//! Drives the controllers of `skein-master-leader`: waits for their next pass, runs it, and commits its commands.
//!
//! Invariant: each controller has its own task, so a slow pass or commit delays no other controller.
//!
//! See `inputs` and `effects` for their I/O.

use std::{collections::BTreeMap, error::Error, future::pending, sync::Arc};

use futures_util::{FutureExt as _, future::join_all};
use skein_common::{Revision, Timestamp};
use skein_master_consensus::{
    shared::ErasedArc,
    store::{ChangeFeed, FeedEnd, MAX_COMMAND_BYTES, Store},
};
use skein_master_leader::{
    controller::{BATCH_BYTES, LeaderTime, Policy, Runner, Signal},
    effect::Event,
    planner,
};
use skein_master_state::CommandKind;
use tokio::{
    sync::{mpsc, watch},
    time::{Instant, sleep},
};

use super::{LeaderServices, effects::Effects};
use crate::{blocking, provider::ProviderContext};

const _: () = assert!(BATCH_BYTES <= MAX_COMMAND_BYTES / 4);

pub(super) fn time(leader: &LeaderServices) -> LeaderTime {
    LeaderTime { now: leader.sessions.store.now(), elapsed: leader.sessions.receivers.heard.now() }
}

/// Drives the controllers until the epoch ends.
pub(super) fn start(runners: Vec<Runner>, leader: &ErasedArc<LeaderServices>, providers: &ProviderContext) {
    for runner in runners {
        let (sender, events) = mpsc::unbounded_channel();
        let (context, providers) = (providers.clone(), BTreeMap::new());
        let effects = Effects { leader: leader.clone(), context, providers, events: sender };
        let driver = Driver {
            leader: leader.clone(),
            effects,
            events,
            feed: None,
            applied: leader.sessions.store.changed(),
            recorded: leader.measurements.history.recorded(),
        };
        leader.sessions.tasks.spawn_vital_until_end(runner.policy.name, driver.run(runner));
    }
}

struct Driver {
    leader: ErasedArc<LeaderServices>,
    effects: Effects,
    /// Controllers limit their effects in flight, and thus this queue.
    events: mpsc::UnboundedReceiver<Event>,
    feed: Option<ChangeFeed>,
    applied: watch::Receiver<Revision>,
    recorded: watch::Receiver<Timestamp>,
}

impl Driver {
    async fn run(mut self, mut runner: Runner) {
        let (store, policy) = (self.leader.sessions.store.clone(), runner.policy);
        loop {
            self.wait(&mut runner).await;
            let (state, leader, began) = (store.snapshot(), self.leader.clone(), Instant::now());
            let is_slow = (policy.is_slow)(&state);
            let pass = move || (runner.pass(&state, time(&leader), &*leader), runner);
            let output;
            (output, runner) = if is_slow { blocking::run(pass).await } else { pass() };
            let busy = began.elapsed();
            if policy.name == planner::NAME {
                self.leader.measurements.history.planner.record(busy);
            }
            output.effects.into_iter().for_each(|effect| self.effects.start(effect));
            let is_committed = commit_all(&store, policy, output.commands).await;
            runner.finish(is_committed, busy, self.leader.sessions.receivers.heard.now());
        }
    }

    /// Returns when a pass is due, and the runner has all signals and events so far.
    async fn wait(&mut self, runner: &mut Runner) {
        let clock = Arc::clone(&self.leader.sessions.receivers.heard);
        if let Some(pause) = runner.not_before().checked_sub(clock.now()) {
            sleep(pause).await;
        }
        loop {
            while self.receive(runner).now_or_never().is_some() {}
            let left = runner.next_pass().map(|at| at.saturating_sub(clock.now()));
            if left.is_some_and(|left| left.is_zero()) {
                return;
            }
            tokio::select! {
                () = self.receive(runner) => {}
                () = sleep(left.unwrap_or_default()), if left.is_some() => {}
            }
        }
    }

    /// Passes one signal or event to the runner. Cancel-safe.
    async fn receive(&mut self, runner: &mut Runner) {
        let (signal, sessions) = (runner.policy.signal, &self.leader.sessions);
        let is = |wanted| signal == Some(wanted);
        tokio::select! {
            Some(event) = self.events.recv() => runner.send(event),
            () = follow(&mut self.feed, &sessions.store, runner), if is(Signal::Changes) => {}
            Ok(()) = self.applied.changed(), if is(Signal::Commit) => runner.wake(),
            Ok(()) = self.recorded.changed(), if is(Signal::Recording) => runner.wake(),
            () = sessions.receivers.observer.queued.notified(), if is(Signal::Reports) => runner.wake(),
            () = sessions.receivers.autoscaler.poked.notified(), if is(Signal::Demand) => runner.wake(),
            () = sessions.receivers.measurements.load.reported.notified(), if is(Signal::Traffic) => runner.wake(),
        }
    }
}

async fn follow(feed: &mut Option<ChangeFeed>, store: &Store, runner: &mut Runner) {
    let Some(open) = feed else {
        *feed = store.feed(store.snapshot().revision()).ok();
        return runner.observe(None);
    };
    match open.next().await {
        Ok(batches) => batches.iter().for_each(|batch| runner.observe(Some(&batch.changes))),
        Err(FeedEnd::Lagged { .. } | FeedEnd::Replaced) => *feed = None,
        Err(FeedEnd::Closed) => pending().await,
    }
}

async fn commit_all(store: &Store, policy: Policy, commands: Vec<CommandKind>) -> bool {
    if policy.is_concurrent {
        let commits: Vec<_> = commands.into_iter().map(|kind| commit(store, policy, kind)).collect();
        return !join_all(commits).await.contains(&false);
    }
    let mut is_committed = true;
    for kind in commands {
        is_committed &= commit(store, policy, kind).await;
        if !is_committed && policy.stops_at_failure {
            break;
        }
    }
    is_committed
}

/// Returns whether the command was committed, once this master has applied it.
async fn commit(store: &Store, policy: Policy, kind: CommandKind) -> bool {
    match store.propose(policy.command(kind)).await {
        Ok(committed) => store.changed().wait_for(|applied| *applied >= committed.revision).await.is_ok(),
        Err(error) => {
            if let Some(warning) = policy.warning {
                tracing::warn!(error = &error as &dyn Error, "{warning}");
            } else {
                tracing::debug!(
                    error = &error as &dyn Error,
                    controller = policy.name,
                    "command not committed"
                );
            }
            // The command may still be committed. Wait until that is decided.
            let _ = store.linearize().await;
            false
        }
    }
}

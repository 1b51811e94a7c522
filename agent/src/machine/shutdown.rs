//! Shuts the node down before its machine. Names, the balancer and the session work until the containers have stopped.

use std::{sync::atomic::Ordering::Relaxed, time::Duration};

use skein_agent_balancer::Admission;
use skein_agent_core::shutdown::DrainNews;
use skein_common::node::maintenance::OPEN_REQUESTS_LIMIT;
use skein_os::systemd;
use tokio::time::{Instant, sleep, timeout};

use super::{Machine, MachineParts, POLL_EVERY, until};

/// How long the agent waits for a leader to record the shutdown.
const ANNOUNCE_LIMIT: Duration = Duration::from_secs(2);
/// Docker stops the containers that still run after this time.
const CONTAINERS_LIMIT: Duration = Duration::from_mins(5);
/// The time that the agent has to exit after the last step.
const EXIT_WITHIN: Duration = Duration::from_secs(30);

impl Machine {
    pub(crate) async fn shut_down(&self) {
        self.update(|state| state.facts.shutting_down = true);
        // The next response may belong to an earlier heartbeat.
        let recorded = self.responses.load(Relaxed) + 2;
        let _ = timeout(ANNOUNCE_LIMIT, until(|| self.responses.load(Relaxed) >= recorded)).await;
        let delay = self.state.borrow().orders().leave_delay + POLL_EVERY * 10;
        step("leaving traffic", delay, until(|| self.state.borrow().is_departure_noticed())).await;
        step("stopping containers", CONTAINERS_LIMIT, self.stop_containers()).await;
        self.admit(Admission::Refuse);
        step("finishing requests", OPEN_REQUESTS_LIMIT, until(|| !self.has_open_requests())).await;
    }

    async fn stop_containers(&self) {
        let MachineParts { worker, balancer, engine, .. } = &self.parts;
        let (started, running) = (Instant::now(), worker.running());
        worker.shut_down().await;
        while !running.borrow().is_empty() && *engine.borrow() {
            // Without a leader, this is all that is known about open requests.
            if let Some(balancer) = balancer.as_ref().filter(|_| started.elapsed() < OPEN_REQUESTS_LIMIT) {
                worker.note_drains(balancer.applied().busy, DrainNews::InUse).await;
            }
            sleep(POLL_EVERY).await;
        }
    }
}

async fn step(step: &str, limit: Duration, work: impl Future<Output = ()>) {
    tracing::info!(step, "the machine is shutting down");
    systemd::status(step);
    systemd::extend_timeout(limit + EXIT_WITHIN);
    if timeout(limit, work).await.is_err() {
        tracing::warn!(step, ?limit, "a step of the shutdown has timed out");
    }
}

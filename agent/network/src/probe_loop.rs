//! Keeps the container probe attached while the node's network changes.

use std::time::Duration;

use skein_common::NodeId;
use tokio::time::sleep;

use crate::{
    NetworkHandle,
    plan::probe_address,
    probe::{ATTEMPT_EVERY, ProbeNamespace},
    veth::VethPair,
};

const RETRY_SETUP_AFTER: Duration = Duration::from_secs(10);
/// systemd starts a process for each attempt, which can fail once on a busy machine.
const QUIET_FAILURES: u32 = 2;

impl NetworkHandle {
    /// Runs the probe whenever the node is in a routed network. `has_names`: the agent runs a name server.
    pub async fn run_probe(&self, node: NodeId, has_names: bool) {
        let (view, mut progress, mut failures) = (self.view(), self.progress(), 0_u32);
        let wanted = || {
            let view = view.borrow();
            let (settings, address) = (view.settings.as_ref()?, probe_address(view.peers.get(&node)?)?);
            Some(VethPair { address, gateway: settings.gateway, mtu: settings.mtu, ipv6: false })
        };
        while progress.wait_for(|progress| progress.is_running).await.is_ok() {
            if let Some(pair) = wanted() {
                match ProbeNamespace::create(pair).await {
                    Ok(namespace) => {
                        failures = 0;
                        self.probe().watch(namespace, has_names, || wanted() == Some(pair)).await;
                    }
                    Err(error) => {
                        let (warns, delay) = after_failure(failures);
                        if warns {
                            tracing::warn!(%error, "failed to start the network probe; check skein-probe.socket");
                        }
                        sleep(delay).await;
                        failures = failures.saturating_add(1);
                    }
                }
            }
            sleep(ATTEMPT_EVERY).await;
        }
    }
}

/// Whether to warn, and the additional delay before the next attempt. `earlier` counts the consecutive failures before
/// this one.
const fn after_failure(earlier: u32) -> (bool, Duration) {
    (earlier == QUIET_FAILURES, if earlier < QUIET_FAILURES { Duration::ZERO } else { RETRY_SETUP_AFTER })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn setup_is_retried_quietly_then_warns_once_and_slows_down() {
        let (quick, slow) = (Duration::ZERO, RETRY_SETUP_AFTER);
        assert_eq!(
            [0, 1, 2, 3].map(after_failure),
            [(false, quick), (false, quick), (true, slow), (false, slow)]
        );
    }
}

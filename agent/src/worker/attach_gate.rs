//! Delays the start of a one-off container until its client has attached, so that no output is lost.
//!
//! Invariant: a container with `attached` never starts without a client. A command therefore does not run a second
//! time when its instance is replaced.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use skein_agent_core::RuntimeError;
use skein_common::InstanceId;
use tokio::{sync::watch, time::timeout};

const ATTACHED_WITHIN: Duration = Duration::from_secs(60);

/// The instances that need a client, and whether each has had one.
#[derive(Debug, Default)]
pub(crate) struct AttachGate(watch::Sender<BTreeMap<InstanceId, bool>>);

impl AttachGate {
    /// Makes the instance's new container wait for a client.
    pub(crate) fn close(&self, instance: InstanceId) {
        self.0.send_modify(|known| {
            known.insert(instance, false);
        });
    }

    /// Forgets the instances that should no longer run, which ends their wait.
    pub(crate) fn retain(&self, wanted: &BTreeSet<InstanceId>) {
        self.0.send_modify(|known| known.retain(|id, _| wanted.contains(id)));
    }

    /// Lets the instance start. Returns whether it was waiting for a client.
    pub(crate) fn open(&self, instance: InstanceId) -> bool {
        self.0.send_if_modified(|known| {
            known.get_mut(&instance).is_some_and(|open| !std::mem::replace(open, true))
        })
    }

    /// Waits until the instance has a client or does not need one.
    pub(crate) async fn wait(&self, instance: InstanceId) -> Result<(), RuntimeError> {
        let mut known = self.0.subscribe();
        let opened = known.wait_for(|known| known.get(&instance) != Some(&false));
        let late = |_| RuntimeError::Rejected(format!("no client attached within {ATTACHED_WITHIN:?}"));
        timeout(ATTACHED_WITHIN, opened).await.map(drop).map_err(late)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn an_instance_starts_only_with_its_first_client() {
        let [one_off, other] = [1, 2].map(InstanceId::from_random);
        let gate = AttachGate::default();
        gate.close(one_off);
        gate.retain(&[one_off].into());
        assert!(gate.wait(other).await.is_ok());
        assert!(matches!(gate.wait(one_off).await, Err(RuntimeError::Rejected(_))));
        assert_eq!([other, one_off, one_off].map(|id| gate.open(id)), [false, true, false]);
        assert!(gate.wait(one_off).await.is_ok());
    }
}

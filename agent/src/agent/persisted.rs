//! Opens an agent's data directory, and loads what the previous run has left there.

use std::{error::Error, path::Path};

use skein_agent_balancer::SavedEndpoints;
use skein_agent_core::AgentCheckpoint;
use skein_agent_network::NetworkController;
use skein_common::endpoint::EndpointsUpdate;

use super::errors::StartAgentError;
use crate::{
    configs_and_secrets::secrets_directory::SecretsDirectory,
    credentials::{Credentials, JoinTarget},
    identity::PersistentIdentity,
    images::PulledImageTracker,
    machine::{SavedMachine, StartKind},
    session::seen_revision::SeenRevision,
    volume_tasks::complete_interrupted_restore,
    worker::checkpoint::{self, LoadedCheckpoint},
};

/// The state that a previous run persisted.
#[derive(Default)]
pub(super) struct PersistedState {
    pub(super) checkpoint: Option<AgentCheckpoint>,
    /// The endpoints that the balancer last used.
    pub(super) memory: Option<(SavedEndpoints, Option<EndpointsUpdate>)>,
    /// The images that the agent pulled.
    pub(super) pulled: PulledImageTracker,
    pub(super) credentials: Credentials,
    pub(super) network: Option<NetworkController>,
    pub(super) machine: Option<SavedMachine>,
    pub(super) revision: SeenRevision,
}

pub(super) fn open(
    folder: &Path,
    secrets: &Path,
    join: Option<JoinTarget>,
    bits: u64,
) -> Result<(PersistentIdentity, PersistedState), StartAgentError> {
    let identity = PersistentIdentity::open(folder, bits)?;
    let credentials = Credentials::open(Some(folder), join)?;
    complete_interrupted_restore(folder);
    let mut checkpoint = match checkpoint::load(folder).map_err(StartAgentError::Checkpoint)? {
        LoadedCheckpoint::Absent => None,
        LoadedCheckpoint::Found(checkpoint) => Some(*checkpoint),
        LoadedCheckpoint::SetAside { to, reason } => {
            let error = &reason as &dyn Error;
            let to = to.display();
            tracing::warn!(error, %to, "the checkpoint is corrupt and was renamed; recovering state from the container engine");
            None
        }
    };
    let machine = SavedMachine::load(folder);
    if let (Some(checkpoint), StartKind::Boot) = (&mut checkpoint, machine.start) {
        checkpoint.note_boot(skein_os::clock::now());
    }
    let memory = match credentials.is_secure() {
        true => keys_in_memory(SavedEndpoints::new(folder), &SecretsDirectory::new(secrets, identity.node)),
        false => SavedEndpoints::new(folder),
    };
    let last = memory.load();
    let pulled = PulledImageTracker::open(Some(folder));
    Ok((
        identity,
        PersistedState {
            checkpoint,
            memory: Some((memory, last)),
            pulled,
            credentials,
            network: None,
            machine: Some(machine),
            revision: SeenRevision::load(folder.to_owned()),
        },
    ))
}

/// Route certificates contain private keys, which a secured cluster writes to disk only if its settings allow that.
fn keys_in_memory(saved: SavedEndpoints, folder: &SecretsDirectory) -> SavedEndpoints {
    let folder = folder.open().inspect_err(|error| {
        let error = error as &dyn Error;
        tracing::warn!(
            error,
            "route certificates will not be saved; the agent will fetch them from a master after a restart"
        );
    });
    saved.with_certificates_in(folder.ok())
}

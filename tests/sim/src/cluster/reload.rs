//! Writes values in the form in which masters and agents store them, and reads them back.

#![expect(
    clippy::expect_used,
    reason = "a value that cannot be stored or loaded is a bug, which ends the test"
)]

use skein_agent_core::AgentCheckpoint;
use skein_master_state::{ClusterState, Command};

pub(super) fn bytes(state: &ClusterState) -> Vec<u8> {
    let mut bytes = Vec::new();
    state.write_to(&mut bytes).expect("a state is written");
    bytes
}

pub(super) fn state(state: &ClusterState) -> ClusterState {
    ClusterState::read_from(&mut bytes(state).as_slice()).expect("a written state is read")
}

pub(super) fn command(command: &Command) -> Command {
    let bytes = command.to_bytes().expect("a command is written");
    Command::from_bytes(&bytes).expect("a written command is read")
}

pub(super) fn checkpoint(checkpoint: &AgentCheckpoint) -> AgentCheckpoint {
    let bytes = checkpoint.to_bytes().expect("a checkpoint is written");
    AgentCheckpoint::from_bytes(&bytes).expect("a written checkpoint is read")
}

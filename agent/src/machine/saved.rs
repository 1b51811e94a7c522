//! Remembers the last boot and the last orders, so that a node that has left traffic stays out of it after a restart.
//!
//! Invariant: a saved order never causes a reboot.

use std::{
    fs,
    path::{Path, PathBuf},
};

use serde::{Deserialize, Serialize};
use skein_agent_core::machine::MachineState;
use skein_common::node::maintenance::MachineOrders;
use skein_os::durable_file;
use tokio::sync::watch;

use crate::host::{blocking, system};

const FILE: &str = "machine.json";

/// What preceded this run of the agent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StartKind {
    /// No earlier run is known to have served traffic.
    First,
    Boot,
    /// Only the agent has restarted.
    Restart,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
struct MachineFile {
    boot: String,
    orders: MachineOrders,
}

#[derive(Debug)]
pub(crate) struct SavedMachine {
    pub(crate) start: StartKind,
    /// The current boot.
    pub(super) boot: String,
    directory: PathBuf,
    file: MachineFile,
}

impl SavedMachine {
    pub(crate) fn load(directory: &Path) -> Self {
        let bytes = fs::read(directory.join(FILE)).unwrap_or_default();
        let (file, boot) =
            (serde_json::from_slice::<MachineFile>(&bytes).unwrap_or_default(), system::boot());
        let start = match file.boot.as_str() {
            "" => StartKind::First,
            last if last == boot => StartKind::Restart,
            _ => StartKind::Boot,
        };
        Self { start, boot, directory: directory.to_owned(), file }
    }

    /// A node that left traffic for a reboot returns to it even if no master does.
    pub(super) fn orders(&self) -> MachineOrders {
        let MachineOrders { leaving_since, leave_delay, ref reboot_from } = self.file.orders;
        let is_over = self.start == StartKind::Boot && reboot_from.is_some();
        MachineOrders { leaving_since: leaving_since.filter(|_| !is_over), leave_delay, reboot_from: None }
    }

    pub(super) async fn keep_current(mut self, mut state: watch::Receiver<MachineState>) {
        state.mark_changed();
        while state.changed().await.is_ok() {
            let file = MachineFile { boot: self.boot.clone(), orders: state.borrow().orders().clone() };
            if std::mem::replace(&mut self.file, file.clone()) == file {
                continue;
            }
            let directory = self.directory.clone();
            let writing =
                blocking(move || durable_file::replace(&directory, FILE, &serde_json::to_vec(&file)?));
            if let Err(error) = writing.await {
                tracing::warn!(file = FILE, %error, "failed to save the machine's state");
            }
        }
    }
}

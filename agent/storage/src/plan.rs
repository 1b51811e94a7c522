//! Expands the protocol's actions into ordered steps. A crash may interrupt a plan after any of them.

use skein_storage_protocol::{Action, Command};

use crate::host::Step;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Task {
    Local(Step),
    /// The rest of the plan runs only if the command is committed.
    Commit(Command),
}

pub fn plan(action: Action) -> Vec<Task> {
    use Step::*;
    let local = |steps: &[Step]| steps.iter().cloned().map(Task::Local).collect();
    match action {
        Action::Create { is_formatted } => {
            local(&[StageData { is_formatted }, StageMetadata { is_current: is_formatted }, CommitCopy])
        }
        // The attachment is renewed first, so that a reattached disk never appears under the previous one.
        Action::Attach => local(&[BindLoops, AddDevice, ApplyActivityLog, RenewAttachment, AttachDisk]),
        Action::Detach => local(&[Disconnect, RemoveDevice, UnbindLoops]),
        Action::Reset => local(&[Disconnect, RemoveDevice, UnbindLoops, ReplaceMetadata]),
        Action::Connect { discards } => local(&[Connect { discards }]),
        Action::Disconnect => local(&[Disconnect]),
        Action::Promote => local(&[Promote]),
        Action::Mount => local(&[Mount]),
        Action::Release => local(&[Unmount, Demote]),
        // The mount point goes before the kill, so that no new writer can start between the kill and the thaw.
        Action::Depose => local(&[Disconnect, UnmountLazily, KillWriters, ResumeIo, Demote]),
        Action::Thaw => vec![Task::Local(Flush), Task::Commit(Command::GoAlone), Task::Local(ResumeIo)],
        Action::Verify(_) => local(&[StartVerification]),
        Action::Propose(Command::GoAlone) => vec![Task::Local(Flush), Task::Commit(Command::GoAlone)],
        Action::Propose(command) => vec![Task::Commit(command)],
    }
}

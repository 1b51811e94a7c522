//! Simulates a cluster at an earlier feature level, and the end of its upgrade.
//!
//! Invariant: every promise applies at both levels. The user finishes the upgrade before a step that needs it.

use skein_master_state::{Command, CommandKind, FeatureLevel, command::required_level};

use crate::{
    cluster::{SimCluster, user::UserCommand},
    story::Action,
};

impl SimCluster {
    /// Returns the line of the story, or `None` if the cluster is already at the newest level.
    pub(in crate::cluster) fn upgrade(&mut self) -> Option<String> {
        let level = FeatureLevel::NEWEST;
        if self.settings.level == level || self.raft.state.level() == level {
            return None;
        }
        self.ask_and_wait(UserCommand::Send(CommandKind::RaiseLevel { level }.into()));
        Some(format!("finish the upgrade to version {}", level.version()))
    }

    pub(in crate::cluster) fn upgrade_for(&mut self, action: Action) {
        if (matches!(action, Action::RetireNode(_))
            || action.capability().is_some_and(|needed| !self.raft.state.supports(needed)))
            && let Some(line) = self.upgrade()
        {
            self.narrate(&line);
        }
    }

    /// Does what the store does before it proposes a command. An older master must understand the result.
    pub(in crate::cluster) fn adapt_to_level(&mut self, command: Command) -> Command {
        // The command that forms the cluster may still be in flight.
        let level = self.raft.state.level().max(self.settings.level);
        if required_level(&command) > level {
            self.fail(format!("masters at level {level} do not support {:?}", command.kind));
        }
        command
    }
}

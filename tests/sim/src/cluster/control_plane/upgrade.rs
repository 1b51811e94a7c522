//! Simulates a cluster at the feature level of the last release, and the end of its upgrade.
//!
//! Invariant: every promise applies at both levels. The user finishes the upgrade before a step that needs it.

use skein_master_state::{Command, CommandKind, FeatureLevel, command::required_level};

use crate::{
    cluster::{SimCluster, user::UserCommand},
    story::{Action, VOLUME_IMAGE},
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
        // Until then, the masters reject an update that would renew the anonymous volume of a stack.
        let has_image_volume = self
            .raft
            .state
            .services()
            .any(|one| one.spec.container.image == VOLUME_IMAGE && !one.spec.is_in_project());
        if (matches!(action, Action::RetireNode(_) | Action::RebootAllWithData)
            || (has_image_volume && matches!(action, Action::Service(..) | Action::Deploy(_))))
            && let Some(line) = self.upgrade()
        {
            self.narrate(&line);
        }
    }

    /// The command that removes a lost node, for which the user may first have to finish the upgrade.
    pub(in crate::cluster) fn forced_removal(&mut self, node: usize) -> UserCommand {
        if let Some(line) = self.upgrade() {
            self.narrate(&line);
        }
        UserCommand::Forget { node, force: true }
    }

    /// Masters of the last release must understand every command until the upgrade is complete.
    pub(in crate::cluster) fn check_level(&mut self, command: &Command) {
        // The command that forms the cluster may still be in flight.
        let level = self.raft.state.level().max(self.settings.level);
        if required_level(command) > level {
            self.fail(format!("masters at level {level} do not support {:?}", command.kind));
        }
    }
}

//! How a node leaves traffic, shuts down and reboots.
//!
//! Invariant: agents report a [`MachineStatus`] and receive [`MachineOrders`]. Both are complete values that refer to a
//! specific boot or departure, so a repeated or late message has no further effect.

use std::{collections::BTreeMap, time::Duration};

use serde::{Deserialize, Serialize};

use super::{Availability, Node};
use crate::{ServiceId, Timestamp};

/// How long a leaving node waits for the requests that it has accepted.
pub const OPEN_REQUESTS_LIMIT: Duration = Duration::from_secs(30);
/// How long a machine may take from the order to reboot until its services have recovered.
pub const RETURN_LIMIT: Duration = Duration::from_mins(15);

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeMaintenance {
    pub machine: MachineStatus,
    /// Since when the operating system has required a reboot.
    pub required_since: Option<Timestamp>,
    /// Set by a user or a pool, until the node is activated.
    pub leaving_since: Option<Timestamp>,
    /// The current or most recent reboot.
    pub reboot: Option<Reboot>,
    /// `None` = the node is not drained, or an earlier version drained it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub drained_by: Option<DrainedBy>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum DrainedBy {
    User,
    Pool,
    Reboot,
}

impl DrainedBy {
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::User => "user",
            Self::Pool => "pool",
            Self::Reboot => "reboot",
        }
    }
}

/// What an agent reports about its machine.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct MachineStatus {
    /// Differs after every boot; empty = the agent does not support [`MachineOrders`].
    pub boot: String,
    /// Why the agent cannot reboot the machine; empty = it can.
    pub reboot_error: String,
    pub reboot_required: bool,
    /// A master runs on the machine, possibly under another address.
    pub has_master: bool,
    pub shutting_down: bool,
    /// The [`MachineOrders::leaving_since`] for which the node has finished its requests.
    pub left_for: Option<Timestamp>,
}

/// What the masters want from a machine.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct MachineOrders {
    /// Identifies the departure. Agents do not compare it with their own clocks.
    pub leaving_since: Option<Timestamp>,
    pub leave_delay: Duration,
    /// Reboot the machine if this is still its [`MachineStatus::boot`].
    pub reboot_from: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reboot {
    pub options: RebootOptions,
    /// The boot that this reboot ends.
    pub boot: String,
    pub requested_at: Timestamp,
    pub step: RebootStep,
    /// When the step began. While queued: when the reboot was first blocked.
    pub step_at: Timestamp,
    pub started_at: Option<Timestamp>,
    pub rebooted_at: Option<Timestamp>,
    /// The availability to restore; `None` = it is restored, or a user has changed it.
    pub restore: Option<Availability>,
    /// The serving instances of each affected service before the drain.
    pub serving_before: BTreeMap<ServiceId, u32>,
    /// What the reboot waits for, or why it was skipped.
    pub message: String,
    /// [`RETURN_LIMIT`] has passed.
    pub stalled: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct RebootOptions {
    pub allow_interruption: bool,
    /// Allows rebooting a locked master, or one that the quorum needs.
    pub force: bool,
    /// Requested by the maintenance schedule.
    pub scheduled: bool,
    /// Any data moves away if that avoids an interruption, not only that of highly available services.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub move_data: bool,
}

/// The steps of a reboot, in order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum RebootStep {
    Queued,
    Leaving,
    Draining,
    Rebooting,
    /// The machine has booted, but its master or its services have not recovered.
    Recovering,
    /// Everything has recovered, and must stay healthy for the settle time.
    Settling,
    Done,
    Skipped,
}

impl RebootStep {
    #[must_use]
    pub const fn is_finished(self) -> bool {
        matches!(self, Self::Done | Self::Skipped)
    }

    /// At most one node is in such a step.
    #[must_use]
    pub const fn is_active(self) -> bool {
        !matches!(self, Self::Queued | Self::Done | Self::Skipped)
    }
}

impl NodeMaintenance {
    #[must_use]
    pub fn is_unused(&self) -> bool {
        *self == Self::default()
    }
}

impl Node {
    /// The reboot that is queued or in progress.
    #[must_use]
    pub fn reboot(&self) -> Option<&Reboot> {
        self.maintenance.reboot.as_ref().filter(|reboot| !reboot.step.is_finished())
    }

    /// Since when the node should receive no traffic from outside the cluster.
    #[must_use]
    pub fn leaving_since(&self) -> Option<Timestamp> {
        let reboot = self.reboot().filter(|reboot| reboot.boot == self.maintenance.machine.boot);
        self.maintenance.leaving_since.or_else(|| reboot?.started_at)
    }

    /// The end of the period in which a reboot explains the node's absence.
    #[must_use]
    pub fn expected_back_by(&self) -> Option<Timestamp> {
        Some(self.reboot()?.rebooted_at? + RETURN_LIMIT)
    }

    /// Whether Skein is rebooting the machine, so that it must not be repaired, restored elsewhere or alerted on.
    #[must_use]
    pub fn is_under_maintenance(&self, now: Timestamp) -> bool {
        self.expected_back_by().is_some_and(|by| now < by)
    }

    /// Whether the node is drained only for its reboot.
    #[must_use]
    pub fn is_drained_for_reboot(&self) -> bool {
        self.availability == Availability::Drained && self.reboot().is_some_and(|one| one.restore.is_some())
    }
}

//! The steps that an agent requests from its container engine, and their results.
//!
//! Invariant: names and ids make every action idempotent, so it can be retried after a crash.
//!
//! See `agent/src/worker/executor` for how actions are executed, and for their timeouts.

use std::{sync::Arc, time::Duration};

use skein_common::{
    InstanceId,
    instance::{PortBinding, assignment::Assignment},
};

use crate::{
    container::RuntimeError,
    engine_view::{ContainerList, ObservationSequence},
};

/// One step. A pull belongs to an image, every other action to one instance; each has at most one in flight.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum EngineAction {
    Pull {
        image: String,
        /// The pull is skipped if the node's image of this name was built or loaded there.
        spares_own: bool,
    },
    /// `exposed`: the host ports that the last attempt used for the image's exposed ports. Other ports are acceptable.
    /// `image`: the engine's image id from the last attempt, so that a restart does not change the version; empty = the
    /// image that the name currently refers to.
    /// `kept`: a container to use instead of a new one, if its mounts and ports still fit. It then belongs to this
    /// attempt, and is `Created` until its next start. Every start thus passes the same checks.
    Create {
        assignment: Arc<Assignment>,
        attempt: u32,
        image: String,
        exposed: Vec<PortBinding>,
        kept: Option<String>,
    },
    Start {
        instance: InstanceId,
        container: String,
    },
    Stop {
        instance: InstanceId,
        container: String,
        grace: Duration,
    },
    Remove {
        instance: InstanceId,
        container: String,
    },
}

/// The result of an action.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FinishedAction {
    pub action: EngineAction,
    /// Taken after the engine responded and before `look` started.
    pub at: ObservationSequence,
    pub outcome: Result<ActionOutput, RuntimeError>,
    /// The engine's view of the instance right after the action, if the engine responded.
    pub look: Option<ContainerList>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ActionOutput {
    /// The engine's id of the attempt's container.
    Created(String),
    /// The TCP ports on which the container listened before it was stopped.
    Stopped(Vec<u16>),
    Done,
}

impl EngineAction {
    /// The instance that the action belongs to; `None` for a pull.
    #[must_use]
    pub fn instance(&self) -> Option<InstanceId> {
        match self {
            Self::Pull { .. } => None,
            Self::Create { assignment, .. } => Some(assignment.instance),
            Self::Start { instance, .. } | Self::Stop { instance, .. } | Self::Remove { instance, .. } => {
                Some(*instance)
            }
        }
    }
}

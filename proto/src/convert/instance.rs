//! Conversions of instances: phases, desired states and observations.

use skein_common::{
    InstanceId, Timestamp,
    instance::{
        AttemptProgress, DesiredState, InstancePhase, InstanceReport, ObservedState, ObservedVolume,
        PortBinding, ReadinessCounter, ReportedRestarts, ReportedStatus,
    },
    service::Protocol,
};

use super::{InvalidMessage, id, port, required, timestamp_from_wire, timestamp_to_wire};
use crate::v1;

impl From<InstancePhase> for v1::Phase {
    fn from(phase: InstancePhase) -> Self {
        match phase {
            InstancePhase::Pending => Self::Pending,
            InstancePhase::Assigned => Self::Assigned,
            InstancePhase::Pulling => Self::Pulling,
            InstancePhase::Creating => Self::Creating,
            InstancePhase::Starting => Self::Starting,
            InstancePhase::Running => Self::Running,
            InstancePhase::Ready => Self::Ready,
            InstancePhase::Draining => Self::Draining,
            InstancePhase::Stopping => Self::Stopping,
            InstancePhase::Stopped => Self::Stopped,
            InstancePhase::Failed => Self::Failed,
            InstancePhase::Rejected => Self::Rejected,
        }
    }
}

impl TryFrom<v1::Phase> for InstancePhase {
    type Error = InvalidMessage;

    fn try_from(wire: v1::Phase) -> Result<Self, InvalidMessage> {
        Ok(match wire {
            v1::Phase::Unspecified => return Err(InvalidMessage::Missing { field: "phase" }),
            v1::Phase::Pending => Self::Pending,
            v1::Phase::Assigned => Self::Assigned,
            v1::Phase::Pulling => Self::Pulling,
            v1::Phase::Creating => Self::Creating,
            v1::Phase::Starting => Self::Starting,
            v1::Phase::Running => Self::Running,
            v1::Phase::Ready => Self::Ready,
            v1::Phase::Draining => Self::Draining,
            v1::Phase::Stopping => Self::Stopping,
            v1::Phase::Stopped => Self::Stopped,
            v1::Phase::Failed => Self::Failed,
            v1::Phase::Rejected => Self::Rejected,
        })
    }
}

impl From<DesiredState> for v1::Desired {
    fn from(desired: DesiredState) -> Self {
        match desired {
            DesiredState::Run => Self::Run,
            DesiredState::Stop => Self::Stop,
            DesiredState::Remove => Self::Remove,
        }
    }
}

impl TryFrom<v1::Desired> for DesiredState {
    type Error = InvalidMessage;

    fn try_from(wire: v1::Desired) -> Result<Self, InvalidMessage> {
        Ok(match wire {
            v1::Desired::Unspecified => return Err(InvalidMessage::Missing { field: "desired" }),
            v1::Desired::Run => Self::Run,
            v1::Desired::Stop => Self::Stop,
            v1::Desired::Remove => Self::Remove,
        })
    }
}

impl From<&ObservedState> for v1::Observed {
    fn from(observed: &ObservedState) -> Self {
        Self {
            attempt: observed.progress.attempt,
            phase: v1::Phase::from(observed.progress.phase).into(),
            at: Some(timestamp_to_wire(observed.at)),
            container_id: observed.container_id.clone(),
            exit_code: observed.exit_code,
            message: observed.message.clone(),
            readiness: observed.readiness.0,
            restarts: restarts_to_wire(&observed.restarts),
            exposed: observed.exposed.iter().map(v1::PortBinding::from).collect(),
            warns: observed.warns,
            has_closed_route: observed.has_closed_route,
            volumes: observed.volumes.iter().cloned().map(Into::into).collect(),
        }
    }
}

impl TryFrom<v1::Observed> for ObservedState {
    type Error = InvalidMessage;

    fn try_from(wire: v1::Observed) -> Result<Self, InvalidMessage> {
        let phase = v1::Phase::try_from(wire.phase).map_err(|e| InvalidMessage::invalid("phase", e))?;
        if wire.attempt == 0 {
            return Err(InvalidMessage::Missing { field: "attempt" });
        }
        Ok(Self {
            progress: AttemptProgress { attempt: wire.attempt, phase: phase.try_into()? },
            at: timestamp_from_wire("at", required("at", wire.at)?)?,
            container_id: wire.container_id,
            exit_code: wire.exit_code,
            message: wire.message,
            readiness: ReadinessCounter(wire.readiness),
            restarts: wire.restarts.map(ReportedRestarts::try_from).transpose()?.unwrap_or_default(),
            exposed: wire.exposed.into_iter().map(PortBinding::try_from).collect::<Result<_, _>>()?,
            warns: wire.warns,
            has_closed_route: wire.has_closed_route,
            volumes: wire.volumes.into_iter().map(Into::into).collect(),
        })
    }
}

impl From<ObservedVolume> for v1::ObservedVolume {
    fn from(ObservedVolume { name, target, anonymous, origin, conflicts }: ObservedVolume) -> Self {
        Self { name, target, anonymous, origin, conflicts }
    }
}

impl From<v1::ObservedVolume> for ObservedVolume {
    fn from(v1::ObservedVolume { name, target, anonymous, origin, conflicts }: v1::ObservedVolume) -> Self {
        Self { name, target, anonymous, origin, conflicts }
    }
}

impl v1::Observed {
    /// Whether the instance may receive traffic.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        self.phase() == v1::Phase::Ready && ReadinessCounter(self.readiness).is_serving()
    }
}

/// Absent when there were no restarts, which is the usual case.
pub(super) fn restarts_to_wire(restarts: &ReportedRestarts) -> Option<v1::Restarts> {
    (*restarts != ReportedRestarts::default()).then(|| v1::Restarts {
        total: restarts.total,
        streak: restarts.streak,
        in_window: restarts.in_window,
        recent: restarts.recent.iter().copied().map(timestamp_to_wire).collect(),
        not_before: Some(timestamp_to_wire(restarts.not_before)),
        interrupted: restarts.interrupted,
    })
}

impl TryFrom<v1::Restarts> for ReportedRestarts {
    type Error = InvalidMessage;

    fn try_from(wire: v1::Restarts) -> Result<Self, InvalidMessage> {
        let recent = wire.recent.into_iter().take(Self::KEPT);
        Ok(Self {
            total: wire.total,
            streak: wire.streak,
            in_window: wire.in_window,
            recent: recent.map(|at| timestamp_from_wire("restarts.recent", at)).collect::<Result<_, _>>()?,
            not_before: match wire.not_before {
                Some(at) => timestamp_from_wire("restarts.not_before", at)?,
                None => Timestamp::default(),
            },
            interrupted: wire.interrupted,
        })
    }
}

impl From<&InstanceReport> for v1::InstanceReport {
    fn from(report: &InstanceReport) -> Self {
        Self {
            instance_id: report.instance.to_string(),
            news: Some(match &report.news {
                ReportedStatus::Observed(observed) => v1::instance_report::News::Observed(observed.into()),
                ReportedStatus::Gone => v1::instance_report::News::Gone(v1::Gone {}),
            }),
        }
    }
}

impl TryFrom<v1::InstanceReport> for InstanceReport {
    type Error = InvalidMessage;

    fn try_from(wire: v1::InstanceReport) -> Result<Self, InvalidMessage> {
        let instance: InstanceId = id("instance_id", &wire.instance_id)?;
        let news = match required("news", wire.news)? {
            v1::instance_report::News::Observed(observed) => ReportedStatus::Observed(observed.try_into()?),
            v1::instance_report::News::Gone(_) => ReportedStatus::Gone,
        };
        Ok(Self { instance, news })
    }
}

impl From<&PortBinding> for v1::PortBinding {
    fn from(binding: &PortBinding) -> Self {
        Self {
            container_port: binding.container_port.into(),
            host_port: binding.host_port.into(),
            protocol: v1::Protocol::from(binding.protocol).into(),
            public: binding.public,
        }
    }
}

impl TryFrom<v1::PortBinding> for PortBinding {
    type Error = InvalidMessage;

    fn try_from(wire: v1::PortBinding) -> Result<Self, InvalidMessage> {
        let protocol =
            v1::Protocol::try_from(wire.protocol).map_err(|e| InvalidMessage::invalid("protocol", e))?;
        Ok(Self {
            container_port: port("container_port", wire.container_port)?,
            host_port: port("host_port", wire.host_port)?,
            protocol: Protocol::from(protocol),
            public: wire.public,
        })
    }
}

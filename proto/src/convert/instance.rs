//! Conversions of instances: phases, desired states and observations.

use skein_common::{
    InstanceId,
    cause::recorded,
    instance::{
        AttemptProgress, DesiredState, InstanceCause, InstancePhase, InstanceReport, MAX_LISTENED_PORTS,
        ObservedProcess, ObservedState, ObservedVolume, PortBinding, ReadinessCounter, ReportedRestarts,
        ReportedStatus,
    },
};

use super::{
    InvalidMessage,
    mirrored::{WireEnum, checked, unless_default},
    parse, required, timestamp_from_wire, timestamp_to_wire,
};
use crate::v1;

mirror_enum!(InstancePhase <=> v1::Phase {
    Pending, Assigned, Pulling, Creating, Starting, Running, Ready, Draining, Stopping, Stopped, Failed,
    Rejected,
});
mirror_enum!(DesiredState <=> v1::Desired { Run, Stop, Remove });
mirror_enum!(InstanceCause <=> v1::InstanceCause {
    Other, OutOfMemory, NodeOutOfMemory, UnknownImage, MissingPath, NeverHealthy, Stalled, StoppedInDocker,
    StartedInDocker, Paused,
});
mirror!(ObservedVolume <=> v1::ObservedVolume { name, target, anonymous, origin, conflicts });
mirror_checked!(ObservedProcess <=> v1::ObservedProcess { started_at, is_checked, is_last_resort });
mirror_checked!(PortBinding <=> v1::PortBinding { container_port, host_port, protocol, public });
field!(ReadinessCounter, u32, |counter| counter.0, |wire| ReadinessCounter(wire));
field!(InstanceReport, v1::InstanceReport, |report| report.into(), |_name, wire| wire.try_into());
// Absent when there were no restarts, which is the usual case.
field!(ReportedRestarts, Option<v1::Restarts>, |restarts| unless_default(restarts), |_name, wire| {
    wire.map(ReportedRestarts::try_from).transpose().map(Option::unwrap_or_default)
});

impl TryFrom<v1::Phase> for InstancePhase {
    type Error = InvalidMessage;

    fn try_from(wire: v1::Phase) -> Result<Self, InvalidMessage> {
        required("phase", wire.into())
    }
}

impl TryFrom<v1::Desired> for DesiredState {
    type Error = InvalidMessage;

    fn try_from(wire: v1::Desired) -> Result<Self, InvalidMessage> {
        required("desired", wire.into())
    }
}

mirror_checked! {
    ObservedState <=> v1::Observed {
        at, container_id, exit_code, message, readiness, restarts, exposed, warns, has_closed_route, volumes,
        process, has_served,
        stayed_up,
    }
    to_wire(observed) {
        attempt: observed.progress.attempt,
        phase: observed.progress.phase.number(),
        cause: observed.reported_cause.map_or(0, WireEnum::number),
        listened: observed
            .listened
            .as_ref()
            .map(|ports| v1::ListeningPorts { ports: ports.iter().copied().map(u32::from).collect() }),
    }
    from_wire(wire) {
        reported_cause: wire.cause().into(),
        listened: wire.listened.as_ref().map(|listened| {
            listened.ports.iter().filter_map(|port| u16::try_from(*port).ok()).take(MAX_LISTENED_PORTS).collect()
        }),
        progress: AttemptProgress {
            attempt: required("attempt", Some(wire.attempt).filter(|attempt| *attempt > 0))?,
            phase: checked("phase", wire.phase)?,
        },
    }
}

impl v1::Observed {
    /// The cause that the message describes, even if the agent or the masters are too old to report it.
    #[must_use]
    pub fn known_cause(&self) -> InstanceCause {
        recorded::instance_cause(self.cause().into(), &self.message)
    }

    /// Whether the instance may receive traffic.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        self.phase() == v1::Phase::Ready && ReadinessCounter(self.readiness).is_serving()
    }
}

mirror_checked! {
    ReportedRestarts <=> v1::Restarts { total, streak, in_window, interrupted }
    to_wire(restarts) {
        recent: restarts.recent.iter().copied().map(timestamp_to_wire).collect(),
        not_before: Some(timestamp_to_wire(restarts.not_before)),
    }
    from_wire(wire) {
        recent: checked("restarts.recent", Vec::from_iter(wire.recent.into_iter().take(Self::KEPT)))?,
        not_before: timestamp_from_wire("restarts.not_before", wire.not_before.unwrap_or_default())?,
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
        let instance: InstanceId = parse("instance_id", &wire.instance_id)?;
        let news = match required("news", wire.news)? {
            v1::instance_report::News::Observed(observed) => ReportedStatus::Observed(observed.try_into()?),
            v1::instance_report::News::Gone(_) => ReportedStatus::Gone,
        };
        Ok(Self { instance, news })
    }
}

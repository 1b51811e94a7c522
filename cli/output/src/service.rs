//! Table rows for services and stacks.

use std::time::Duration;

use serde_json::{Value, json};
use skein_common::{Timestamp, service::STACK_LABEL};
pub use skein_proto::v1::StackSummary;
use skein_proto::v1::{
    JobPhase, Protocol, PublishMode, RolloutPhase, RunState, Service, ServiceSpec, ServiceStatus,
    TrafficVerdict, service_spec::Mode,
};

use super::{Column, TableRow, column, text};

const SHOW_OOM_KILL_FOR: Duration = Duration::from_hours(1);

impl TableRow for Service {
    columns!(|service, now| {
        let spec = service.spec.clone().unwrap_or_default();
        let status = service.status.clone().unwrap_or_default();
        let message = if service.deleting {
            "being removed".to_owned()
        } else {
            // No instance is replaced while a `pre_start` step is running or has failed.
            let step = status.readiness.as_ref().filter(|readiness| readiness.reason.starts_with("PreStart"));
            let said = step
                .map(|step| step.message.clone())
                .or_else(|| rollout(service))
                .into_iter()
                .chain(failure(service))
                .chain(next(service))
                .chain([status.message.clone()])
                .chain(oom_kill(&status, now));
            said.filter(|text| !text.is_empty()).collect::<Vec<_>>().join("; ")
        };
        [
            column("NAME", spec.name.clone()),
            column("ID", service.id.clone()),
            column("MODE", mode(&spec).to_owned()),
            column("READY", ready_text(service, &status)),
            column(
                "IMAGE",
                spec.container
                    .as_ref()
                    .map(|container| crate::image::short(&container.image))
                    .unwrap_or_default(),
            ),
            column("PORTS", ports(&spec)),
            column("AGE", text::age(service.created_at.as_ref(), now)),
            wide("STACK", stack(service).unwrap_or_default().to_owned()),
            wide("GENERATION", service.generation.to_string()),
            wide("UPDATED", status.updated.to_string()),
            wide("ETAG", service.etag.clone()),
            column("STATUS", crate::instance::state_word(state(service))),
            column("MESSAGE", message),
        ]
    });

    name_and_json!(|row| name(row).to_owned(), "Service");
}

pub fn name(service: &Service) -> &str {
    service.spec.as_ref().map_or(&service.id, |spec| &spec.name)
}

/// Returns whether the schedule of a job created this service.
pub const fn is_run(service: &Service) -> bool {
    !service.owner_id.is_empty()
}

/// Returns the name of the stack that the service belongs to.
pub fn stack(service: &Service) -> Option<&str> {
    service.spec.as_ref()?.labels.get(STACK_LABEL).map(String::as_str)
}

pub fn state(service: &Service) -> RunState {
    service.status.as_ref().map_or(RunState::Unknown, ServiceStatus::state)
}

fn oom_kill(status: &ServiceStatus, now: Timestamp) -> Option<String> {
    let age = now.since(text::instant(status.last_oom_kill.as_ref())?);
    (age < SHOW_OOM_KILL_FOR).then(|| format!("OOM kill {} ago", text::duration(age)))
}

/// Returns `2/3`, or `2/3 done` for a job.
fn ready_text(service: &Service, status: &ServiceStatus) -> String {
    if let Some(schedule) = &service.schedule {
        return format!("{} running", schedule.active);
    }
    if service.job.is_some() || (status.completed > 0 && status.ready == 0) {
        format!("{}/{} done", status.completed, status.desired)
    } else {
        format!("{}/{}", status.ready, status.desired)
    }
}

/// Returns the next due time of the schedule.
fn next(service: &Service) -> Option<String> {
    let schedule = service.schedule.as_ref()?;
    Some(match text::instant(schedule.next.as_ref()) {
        Some(next) => format!("next run at {}", text::rfc3339_seconds(next)),
        None => "suspended".to_owned(),
    })
}

/// Returns why a job failed, or which nodes it skipped.
fn failure(service: &Service) -> Option<String> {
    let run = service.job.as_ref()?;
    match run.phase() {
        JobPhase::Failed => Some(format!("failed: {}", run.reason)),
        _ => Some(run.reason.clone()).filter(|reason| !reason.is_empty()),
    }
}

fn mode(spec: &ServiceSpec) -> &'static str {
    match spec.mode {
        Some(Mode::Global(_)) => "global",
        Some(Mode::Job(_)) => "replicated-job",
        Some(Mode::GlobalJob(_)) => "global-job",
        Some(Mode::Replicated(_)) | None => "replicated",
    }
}

/// `8080->80/tcp`, `*->80/tcp` for a dynamic port, `53=>53/udp` for the node's own port.
fn ports(spec: &ServiceSpec) -> String {
    let ports = spec.ports.iter().map(|port| {
        let protocol = if port.protocol == i32::from(Protocol::Udp) { "udp" } else { "tcp" };
        let outside = if port.published_port == 0 { "*".to_owned() } else { port.published_port.to_string() };
        let arrow = if port.mode == i32::from(PublishMode::Host) { "=>" } else { "->" };
        format!("{outside}{arrow}{}/{protocol}", port.container_port)
    });
    ports.collect::<Vec<_>>().join(",")
}

impl TableRow for StackSummary {
    const COLUMNS: &'static [Column] = &[column("NAME"), column("SERVICES"), column("READY")];

    fn cells(&self, _now: Timestamp) -> Vec<String> {
        let copy = self.copy.as_ref().map(|copy| {
            let end = text::instant(copy.expires_at.as_ref())
                .map(|at| format!(" until {}", text::rfc3339_seconds(at)));
            format!(" (sealed {} of {}{})", copy.purpose, copy.source, end.unwrap_or_default())
        });
        let ready = format!("{}/{}{}", self.ready, self.desired, copy.unwrap_or_default());
        vec![self.name.clone(), self.services.to_string(), ready]
    }

    fn name(&self) -> String {
        self.name.clone()
    }

    fn json(&self) -> Value {
        let mut value = json!({ "name": self.name, "services": self.services, "ready": self.ready, "desired": self.desired });
        if let Some(copy) = &self.copy {
            let expires_at = text::instant(copy.expires_at.as_ref()).map(text::rfc3339_seconds);
            value["copy"] =
                json!({ "source": copy.source, "purpose": copy.purpose, "expiresAt": expires_at });
        }
        value
    }
}

/// Describes a rollout that is not complete, or a release whose requests fail.
pub fn rollout(service: &Service) -> Option<String> {
    let rollout = service.rollout.as_ref()?;
    let what = if rollout.is_rollback { "rollback" } else { "rollout" };
    let state = match rollout.phase() {
        RolloutPhase::Completed | RolloutPhase::Unspecified => {
            let traffic = rollout.traffic.as_ref().filter(|_| !rollout.is_rollback)?;
            let is_failing = matches!(traffic.verdict(), TrafficVerdict::Degraded | TrafficVerdict::Failed);
            return is_failing.then(|| format!("release {}", traffic.message));
        }
        RolloutPhase::Running => format!("{what} in progress"),
        RolloutPhase::AwaitingPromotion => format!("{what} waiting for promotion"),
        RolloutPhase::Paused => format!("{what} paused"),
    };
    Some(text::with_reason(&state, &rollout.reason))
}

#[cfg(test)]
mod tests {
    use skein_proto::v1::JobRun;

    use super::*;

    #[test]
    fn a_stack_row_shows_the_source_and_the_end_of_a_copy() {
        let (source, purpose) = ("shop".to_owned(), "clone".to_owned());
        let expires_at = Some(Default::default());
        let copy = Some(skein_proto::v1::SealedCopy { source, purpose, expires_at, ..Default::default() });
        let cells = StackSummary { copy, ..Default::default() }.cells(Timestamp::default());
        assert_eq!(cells[2], "0/0 (sealed clone of shop until 1970-01-01T00:00:00Z)");
    }

    #[test]
    fn job_row_shows_completions_and_failure_reason() {
        let status = ServiceStatus { completed: 2, desired: 3, ..Default::default() };
        let run =
            JobRun { phase: JobPhase::Failed.into(), reason: "7 failures".to_owned(), ..Default::default() };
        let job = Service { status: Some(status), job: Some(run), ..Default::default() };
        let cells = job.cells(Timestamp::default());
        assert!(cells.contains(&"2/3 done".to_owned()), "{cells:?}");
        assert_eq!(cells.last().map(String::as_str), Some("failed: 7 failures"));
    }
}

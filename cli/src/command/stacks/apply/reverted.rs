//! Reports the changes made with other commands that a deployment reverts.

use skein_output::service::name;
use skein_proto::v1::{Service, service_spec::Mode};

use crate::app::App;

/// Reports changes to values that users often set by hand: the number of instances, and whether a schedule is
/// suspended.
pub fn report_reverted_changes(app: &App, known: &[Service], applied: Option<&Service>) {
    let Some(applied) = applied else { return };
    let before = known.iter().find(|service| name(service) == name(applied));
    for change in before.map(|before| reverted_changes(before, applied)).unwrap_or_default() {
        app.terminal.note(&format!("{}: {change}", name(applied)));
    }
}

fn reverted_changes(before: &Service, applied: &Service) -> Vec<String> {
    let replicas = |service: &Service| match service.spec.as_ref()?.mode.as_ref()? {
        Mode::Replicated(mode) => mode.replicas,
        _ => None,
    };
    let suspended = |service: &Service| Some(service.spec.as_ref()?.schedule.as_ref()?.suspend);
    let mut found = Vec::new();
    if let (Some(before), Some(now)) = (replicas(before), replicas(applied))
        && before != now
    {
        found.push(format!("this changes the number of instances from {before} to {now}"));
    }
    match (suspended(before), suspended(applied)) {
        (Some(true), Some(false)) => {
            found.push("the file resumes the schedule, which was suspended".to_owned());
        }
        (Some(false), Some(true)) => found.push("the file suspends the schedule".to_owned()),
        _ => {}
    }
    found
}

#[cfg(test)]
mod tests {
    use skein_proto::v1::{ReplicatedMode, Schedule, ServiceSpec};

    use super::*;

    #[test]
    fn reverted_manual_changes_are_reported() {
        let service = |replicas, suspend| {
            let mode = Some(Mode::Replicated(ReplicatedMode { replicas: Some(replicas) }));
            let schedule = Some(Schedule { suspend, ..Default::default() });
            Service { spec: Some(ServiceSpec { mode, schedule, ..Default::default() }), ..Default::default() }
        };
        for (before, applied, changes) in [
            ((5, false), (3, false), vec!["this changes the number of instances from 5 to 3"]),
            ((3, true), (3, false), vec!["the file resumes the schedule, which was suspended"]),
            ((3, false), (3, true), vec!["the file suspends the schedule"]),
            ((3, true), (3, true), vec![]),
        ] {
            let found = reverted_changes(&service(before.0, before.1), &service(applied.0, applied.1));
            assert_eq!(found, changes);
        }
        assert!(reverted_changes(&Service::default(), &service(3, false)).is_empty());
    }
}

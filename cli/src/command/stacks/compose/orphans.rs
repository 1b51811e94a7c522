//! Finds what a project has in the cluster although its files lack it.

use skein_compose::Stack;
use skein_output::service::{is_run, name};
use skein_proto::v1::{JobPhase, Service};

use crate::{app::App, failure::Result, project::Project};

/// The deployed services that the files lack.
pub fn services(stack: &Stack, known: &[Service]) -> Vec<Service> {
    let mut listed = stack.kept_names();
    listed.extend(stack.services.iter().map(|service| service.spec.name.clone()));
    known.iter().filter(|one| !is_run(one) && listed.iter().all(|own| own != name(one))).cloned().collect()
}

/// Whether this is a command of `run`. The runs of a service with a schedule do not show who has started them.
pub fn is_command(run: &Service, all: &[Service]) -> bool {
    let is_owner = |one: &Service| one.id == run.owner_id && one.schedule.is_none();
    !run.deleting && run.pre_start_run.is_none() && all.iter().any(is_owner)
}

fn is_set(app: &App, project: &Project, variable: &str) -> bool {
    let is_true = |value: &String| ["1", "t", "true", "y", "yes"].contains(&value.to_lowercase().as_str());
    app.conventions.reads_docker_settings && project.variables().get(variable).is_some_and(is_true)
}

/// Only `up` and `down` may ask, because Docker Compose removes no orphan for this variable in `create`, `scale` or `run`.
pub fn are_removed_by_default(app: &App, project: &Project) -> bool {
    is_set(app, project, "COMPOSE_REMOVE_ORPHANS")
}

/// Reports the orphans, or removes the finished commands among them. The deployment removes the services.
pub async fn settle(
    app: &App,
    project: &Project,
    stack: &Stack,
    known: &[Service],
    removes: bool,
    dry_run: bool,
) -> Result<()> {
    let has_finished = |run: &&Service| run.job.as_ref().is_some_and(|job| job.phase() != JobPhase::Running);
    let runs =
        known.iter().filter(|one| app.conventions.keeps_runs && is_command(one, known)).filter(has_finished);
    if removes {
        for run in runs.filter(|_| !dry_run) {
            match app.api.delete_service(&run.id).await {
                Err(failure) if !failure.is_not_found() => return Err(failure),
                _ => app.terminal.note(&format!("{} being removed", name(run))),
            }
        }
    } else if !is_set(app, project, "COMPOSE_IGNORE_ORPHANS") {
        let orphans =
            Vec::from_iter(services(stack, known).iter().map(|one| name(one).to_owned())).join(", ");
        if !orphans.is_empty() {
            app.terminal
                .note(&format!("{orphans} is no longer in the files: add --remove-orphans to remove it"));
        }
        if runs.count() > 0 {
            app.terminal.note("earlier runs have left their containers: add --remove-orphans to remove them");
        }
    }
    Ok(())
}

//! Finds the stack of a project that version 0.4 named differently than Docker Compose does. That version resolved
//! symbolic links, kept the capitals in `name:`, and ignored the `.env` that selects the Compose files.
//!
//! Invariant: no new stack is created, with empty volumes, while another one may have the project's data.

use std::{collections::BTreeSet, fs};

use skein_compose::{service_name, stack::name_of_folder};
use skein_output::service::{is_run, name};

use crate::{app::App, failure::Result, project::Project};

/// What a command would do to the wrong stack.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CommandEffect {
    Deploys,
    DeletesVolumes,
    Reversible,
}

#[derive(Debug, PartialEq, Eq)]
enum StackChoice<'a> {
    Current,
    Earlier,
    /// This stack may be the project's, or another one's.
    Ambiguous(&'a str),
}

/// `known` are the services that exist or have left data. `siblings` are the other directories to which a link may
/// have pointed.
fn choose<'a>(
    known: &BTreeSet<String>,
    keys: &[String],
    current: &str,
    earlier: &'a str,
    siblings: &'a [String],
) -> StackChoice<'a> {
    let matching = |stack: &str| keys.iter().filter(|key| known.contains(&service_name(stack, key))).count();
    let all = |stack: &str| known.iter().filter(|name| name.starts_with(&format!("{stack}_"))).count();
    match matching(earlier) {
        _ if matching(current) > 0 => StackChoice::Current,
        0 => siblings
            .iter()
            .find(|stack| matching(stack) > 0)
            .map_or(StackChoice::Current, |stack| StackChoice::Ambiguous(stack)),
        count if count == all(earlier) => StackChoice::Earlier,
        _ => StackChoice::Ambiguous(earlier),
    }
}

/// Gives the project the name that it has in the cluster.
pub async fn settle(app: &App, mut project: Project, effect: CommandEffect) -> Result<Project> {
    let Some(earlier) = project.earlier.take() else { return Ok(project) };
    // The files themselves name that stack, so it cannot be another project's.
    let has_capitals = earlier.0.eq_ignore_ascii_case(&project.name);
    if has_capitals && !app.api.stack_services(&earlier.1).await?.is_empty() {
        (project.name, project.stack) = earlier;
        return Ok(project);
    }
    if !project.deployed(app, &[]).await?.is_empty() {
        return Ok(project);
    }
    let services = app.api.services(&[]).await?;
    let mut known: BTreeSet<_> =
        services.iter().filter(|one| !is_run(one)).map(|one| name(one).to_owned()).collect();
    let replicas = app.api.volumes().await?.volumes.into_iter().flat_map(|volume| volume.replicas);
    known.extend(replicas.filter_map(|replica| Some(replica.rsplit_once('.')?.0.to_owned())));
    let entries = project
        .folder
        .parent()
        .filter(|_| effect == CommandEffect::Deploys && !has_capitals)
        .and_then(|parent| fs::read_dir(parent).ok());
    let siblings: Vec<_> =
        entries.into_iter().flatten().flatten().filter_map(|entry| name_of_folder(&entry.path())).collect();
    let current = project.name.clone();
    let must_confirm = effect == CommandEffect::DeletesVolumes
        || (effect == CommandEffect::Deploys && project.has_name_variable());
    let choice =
        choose(&known, &project.all_keys().unwrap_or_default(), &project.stack, &earlier.1, &siblings);
    let choice = match choice {
        StackChoice::Earlier | StackChoice::Ambiguous(_) if has_capitals => StackChoice::Earlier,
        StackChoice::Earlier if must_confirm => StackChoice::Ambiguous(&earlier.1),
        other => other,
    };
    match choice {
        StackChoice::Current => {}
        StackChoice::Earlier => {
            app.warn(&format!(
                "using the existing stack {0} for project {current}: set COMPOSE_PROJECT_NAME={0} to keep it, or \
                 add -p {current} if it belongs to another project",
                earlier.0
            ));
            (project.name, project.stack) = earlier;
        }
        StackChoice::Ambiguous(stack) => {
            return Err(failed!(
                "project {current} is not deployed, but the stack {stack} may have its data\nnext: set \
                 COMPOSE_PROJECT_NAME={stack} to use that stack, or add -p {current} to start with empty volumes"
            ));
        }
    }
    Ok(project)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_earlier_stack_is_used_only_if_all_its_services_belong_to_the_project() {
        let (keys, siblings) = (["web", "db"].map(str::to_owned), ["r41".to_owned()]);
        for (known, choice) in [
            ("", StackChoice::Current),
            ("r42_mail", StackChoice::Current),
            ("shop_db r42_db", StackChoice::Current),
            ("r42_db r41_db", StackChoice::Earlier),
            ("r42_db r42_mail", StackChoice::Ambiguous("r42")),
            ("r41_db", StackChoice::Ambiguous("r41")),
        ] {
            let names = known.split(' ').map(str::to_owned).collect();
            assert_eq!(choose(&names, &keys, "shop", "r42", &siblings), choice, "{known}");
        }
    }
}

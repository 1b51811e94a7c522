//! Tells the user where a project's data is, and what keeps a service at its home.

use std::path::Path;

use skein_common::service::{Mount, ServiceSpec};
use skein_compose::{ProjectPath, Stack};
use skein_output::{
    instance::{has_terminated, is_wanted},
    text::printable,
};
use skein_proto::v1::Service;

use super::{PathUse, SettledHome, sent_versions};
use crate::{app::App, failure::Result, images::spec_of};

/// Why the service runs on only one node, and the remedy.
pub fn tie_notice(spec: &ServiceSpec) -> Option<String> {
    Some(printable(&format!("{} stays on one node, because {}", spec.name, spec.home_tie()?)))
}

/// Where a run of the service `key` writes to the project's paths; `None` = only in this checkout, or nowhere.
pub fn remote_writes_notice(stack: &Stack, key: &str, run: &ServiceSpec) -> Option<String> {
    let describe = |mount: &Mount| {
        let path = stack.paths.iter().find(|path| path.holds_data && path.name == mount.source)?;
        let is_here = mount
            .options
            .home
            .as_ref()
            .is_some_and(|home| path.project == Path::new(&home.project.directory));
        // `-v` can replace a mount of the service.
        let is_written =
            |own: &Mount| own.source == mount.source && own.target == mount.target && !own.read_only;
        (!is_here && run.container.mounts.iter().any(is_written)).then(|| {
            printable(&format!(
                "writes to {0} go to the volume {1} in the cluster, not to this checkout's {2}; to fetch them, run \
                 skein compose cp {key}:{0} DESTINATION",
                mount.target, path.name, path.key
            ))
        })
    };
    let service = stack.services.iter().find(|one| one.key == key)?;
    let lines: Vec<_> = service.spec.container.mounts.iter().filter_map(describe).collect();
    (!lines.is_empty()).then(|| lines.join("\n"))
}

/// Names the replicas to which a start or a restart has not brought the edits at home.
pub async fn warn_of_snapshots(app: &App, stack: &Stack, services: &[Service]) -> Result<()> {
    for spec in services.iter().filter_map(spec_of) {
        let mut paths = spec.container.mounts.iter().filter_map(|mount| mount.options.home.as_deref());
        let Some(path) =
            paths.find(|path| path.travels && sent_versions(stack).all(|(key, _)| key != path.path))
        else {
            continue;
        };
        let instances = app.api.instances(&spec.name, "").await?;
        let placed =
            instances.iter().filter(|one| is_wanted(one) && !has_terminated(one) && !one.node_id.is_empty());
        let away = placed.filter(|one| !path.project.is_on(&one.node_id, &one.node_name));
        let names = Vec::from_iter(away.map(|one| one.name.as_str())).join(", ");
        if !names.is_empty() {
            app.warn(&printable(&format!(
                "edits since the last up, as in {path}, do not reach {names} on other nodes: run skein compose up -d in {}",
                path.project
            )));
        }
    }
    Ok(())
}

fn most_replicas(spec: &ServiceSpec) -> Option<u32> {
    spec.autoscale.as_ref().map(|policy| policy.max).or(spec.replicas())
}

impl SettledHome {
    /// Call it after the files were sent. Only the notices about unused local files recur.
    pub async fn report(&self, app: &App, stack: &Stack) -> Result<()> {
        let cluster = &self.facts.cluster;
        let is_in_place = |how: &PathUse| matches!(how, PathUse::InPlace { .. } | PathUse::Import);
        if let Some(home) = self.here.as_ref().filter(|_| cluster.home != cluster.checkout)
            && self.uses.iter().any(|(_, how)| is_in_place(how))
        {
            app.terminal.note(&printable(&format!(
                "the project's files and data are in {home}, so keep that directory (x-skein.send_files: true copies a new path instead)"
            )));
        } else if let Some(home) =
            cluster.home.as_ref().filter(|_| self.here.is_none() && !self.uses.is_empty())
        {
            app.terminal.note(&printable(&format!(
                "the project's home remains {home}, so keep that directory; this checkout supplies only snapshots (--move-home \
                 on a node moves the home)"
            )));
        } else if self.here.is_none()
            && self.deployed.is_empty()
            && cluster.home.is_none()
            && !self.uses.is_empty()
        {
            let reason =
                if stack.home.is_behind_link { "its directory is behind a link" } else { &cluster.obstacle };
            if !reason.is_empty() {
                app.terminal.note(&format!("copying the project's paths, because {reason}"));
            }
        }
        for warning in self.uses.iter().filter_map(|(path, how)| self.unused_path(stack, path, *how)) {
            app.warn(&printable(&warning));
        }
        let is_news = |spec: &&ServiceSpec| {
            let before = self.deployed.iter().find(|one| one.name == spec.name);
            before.is_none_or(|one| {
                tie_notice(one) != tie_notice(spec) || most_replicas(spec) > most_replicas(one).max(Some(1))
            })
        };
        let ties: Vec<_> =
            stack.services.iter().map(|one| &one.spec).filter(is_news).filter_map(tie_notice).collect();
        if !ties.is_empty() && app.api.nodes().await?.len() > 1 {
            ties.iter().for_each(|tie| app.terminal.note(tie));
        }
        Ok(())
    }

    /// Describes a local path that the user may take for the one that containers use.
    fn unused_path(&self, stack: &Stack, path: &ProjectPath, how: PathUse) -> Option<String> {
        let (ProjectPath { key, name, .. }, location) = (path, self.facts.location(path));
        let (is_on_node, is_sent) = (self.facts.cluster.checkout.is_some(), stack.home.sent.contains(name));
        match how {
            PathUse::Copy if is_sent => None,
            PathUse::Copy | PathUse::Keep if is_on_node && location.in_volume => Some(format!(
                "the data of {key} is in volume {name} on {}, not in this directory; to move it here, run skein compose up \
                 -d --move-home",
                location.node
            )),
            PathUse::Copy if self.here.is_some() && path.holds_data => Some(format!(
                "{key} is copied to volume {name}, because a service needs it on another node, or it cannot be mounted in place"
            )),
            PathUse::Keep if path.local.exists() => {
                let known = self.facts.known(path).filter(|known| known.tracked.is_empty())?;
                Some(format!(
                    "this checkout's {key} is not sent, because the project's home is {}",
                    known.project
                ))
            }
            PathUse::InPlace { .. } if is_sent => {
                Some(format!("send_files does not apply to {key}, which is already used in place"))
            }
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use skein_common::{placement::ProjectHome, service::HomePath};

    use super::*;
    use crate::transfer::path_checks::tests::read;

    #[test]
    fn a_run_reports_the_paths_that_it_writes_outside_the_checkout() {
        let mut stack =
            read("services: { app: { image: a, volumes: ['./files:/data', './conf:/c:ro'] } }".to_owned());
        let notice = |stack: &Stack| remote_writes_notice(stack, "app", &stack.services[0].spec);
        let text = notice(&stack).unwrap();
        assert!(text.contains("shop_project.files") && text.contains("cp app:/data "), "{text}");
        assert!(!text.contains("./conf"), "{text}");
        let project = ProjectHome { directory: "/srv/shop".to_owned(), ..Default::default() };
        stack.set_home_path("shop_project.files", &HomePath { project, ..Default::default() });
        assert_eq!(notice(&stack), None);
    }
}

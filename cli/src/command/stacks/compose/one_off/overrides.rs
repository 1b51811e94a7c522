//! The flags of `skein compose run` that stand for keys of the service. They become a last Compose file, and so have the
//! syntax and the errors of those keys.

use std::path::{Path, PathBuf};

use serde_json::{Map, Value, json};
use skein_common::service::ServiceSpec;
use skein_compose::{Stack, input::paths, stack::free_ports};

use crate::{app::App, command::stacks::apply, failure::Result, project::Project};

#[derive(Debug, clap::Args)]
pub struct ServiceOverrides {
    /// Mount a volume or a path; away from the project's home, a local path is a read-only copy, unless a service keeps data in it
    #[arg(long, short, alias = "volumes", value_name = "SOURCE:TARGET")]
    volume: Vec<String>,
    /// Publish a port on every node
    #[arg(long, short, value_name = "PUBLISHED:TARGET")]
    publish: Vec<String>,
    /// Publish the service's ports
    #[arg(long, short = 'P', conflicts_with = "publish")]
    service_ports: bool,
    /// Set a label of the container
    #[arg(long, short, value_name = "NAME=VALUE")]
    label: Vec<String>,
    /// Add a Linux capability
    #[arg(long, value_name = "NAME")]
    cap_add: Vec<String>,
    /// Drop a Linux capability
    #[arg(long, value_name = "NAME")]
    cap_drop: Vec<String>,
}

impl ServiceOverrides {
    /// The service's spec. Where the files ask for any free port, the run gets its own.
    pub async fn spec_in(&self, app: &App, stack: &Stack, key: &str) -> Result<ServiceSpec> {
        let found = stack.services.iter().find(|service| service.key == key);
        let found = found.ok_or_else(|| failed!("the project has no service {key}"))?;
        if !self.publishes() || found.unnumbered_ports.is_empty() {
            return Ok(found.spec.clone());
        }
        let mut used = apply::used_ports(app).await?;
        used.extend(free_ports::used_by(stack.services.iter().map(|one| &one.spec)));
        let mut service = found.clone();
        service.choose_ports(None, &mut used);
        Ok(service.spec)
    }

    pub const fn publishes(&self) -> bool {
        self.service_ports || !self.publish.is_empty()
    }

    pub const fn has_mounts(&self) -> bool {
        !self.volume.is_empty()
    }

    /// Reads the service with these flags; `None` = they change nothing in `stack`.
    pub fn read(
        &self,
        app: &App,
        mut project: Project,
        stack: &Stack,
        key: &str,
        is_in_place: bool,
    ) -> Result<Option<Stack>> {
        let (declared, mut volumes, mut mounts) = (stack.document(), Map::new(), Vec::new());
        for text in &self.volume {
            mounts.push(match text.split_once(':') {
                Some((source, rest)) if source.starts_with(['.', '/']) => {
                    path_mount(app, &project, key, source, rest, is_in_place)?
                }
                Some((name, _)) if declared["volumes"].get(name).is_none() => {
                    volumes.insert(name.to_owned(), json!({ "name": name }));
                    text.clone()
                }
                _ => text.clone(),
            });
        }
        let keys = [
            ("volumes:", &mounts),
            ("ports: !override", &self.publish),
            ("labels:", &self.label),
            ("cap_add:", &self.cap_add),
            ("cap_drop:", &self.cap_drop),
        ];
        let set = keys.iter().filter(|(_, values)| !values.is_empty());
        let lines: Vec<_> = set.map(|(key, values)| format!("    {key} {}", json!(values))).collect();
        if lines.is_empty() {
            return Ok(None);
        }
        let text = format!(
            "services:\n  {}:\n{}\nvolumes: {}\n",
            json!(key),
            lines.join("\n"),
            Value::Object(volumes)
        );
        project.add_source("the command line", text.replace('$', "$$"));
        let keys = [key.to_owned()];
        let mut stack = project.read_quietly(&keys)?;
        stack.select(&keys, false);
        Ok(Some(stack))
    }
}

/// A command that wrote to the copy of a local path would succeed, and leave nothing on this computer.
fn path_mount(
    app: &App,
    project: &Project,
    key: &str,
    source: &str,
    rest: &str,
    is_in_place: bool,
) -> Result<String> {
    let local = paths::normalize(&app.folder.join(source));
    let physical = local.canonicalize().ok().filter(|path| path.starts_with(&project.folder));
    let local = physical.filter(|_| !local.starts_with(&project.folder)).unwrap_or(local);
    if source.starts_with('/') && !local.starts_with(&project.folder) {
        app.warn(&format!("{source} is a path on the node that runs the command"));
        return Ok(format!("{source}:{rest}"));
    }
    let whole = project
        .read_quietly(&project.all_keys().unwrap_or_default())
        .or_else(|_| project.read_quietly(&[key.to_owned()]))?;
    let is_volume = whole.paths.iter().any(|path| path.holds_data && paths::normalize(&path.local) == local);
    let (target, options) = rest.split_once(':').unwrap_or((rest, ""));
    let relative = relative(&local, &project.folder).display().to_string();
    if is_in_place || is_volume || options.split(',').any(|option| option == "ro") {
        return Ok(format!("{relative}:{rest}"));
    }
    app.warn(&format!(
        "{target} is a read-only copy of {source}: to get a result, write it to standard output"
    ));
    Ok(format!("{relative}:{target}:ro"))
}

fn relative(path: &Path, base: &Path) -> PathBuf {
    let shared = path.components().zip(base.components()).take_while(|(one, other)| one == other).count();
    let mut relative = PathBuf::from(".");
    relative.extend(base.components().skip(shared).map(|_| ".."));
    relative.extend(path.components().skip(shared));
    relative
}

//! `skein compose commit` and `export`, which use the Docker of the container's node.

use std::{os::unix::process::CommandExt as _, path::PathBuf, process::Command, slice};

use super::{
    containers::{self, ReplicaArgs},
    ps,
};
use crate::{
    app::App,
    failure::{Failure, Result},
    images::docker,
    project::Project,
};

/// Create an image from a container on this node
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:\n  skein compose commit web web:debug")]
pub struct CommitArgs {
    #[command(flatten)]
    pub replica: ReplicaArgs,
    /// Name of the image
    #[arg(value_name = "NAME[:TAG]")]
    image: Option<String>,
    /// Author of the image
    #[arg(long, short, value_name = "NAME")]
    author: Option<String>,
    /// Apply a Dockerfile instruction to the image
    #[arg(long, short, value_name = "INSTRUCTION")]
    change: Vec<String>,
    /// Commit message; also -m TEXT
    #[arg(long, value_name = "TEXT")]
    message: Option<String>,
}

/// Write the files of a container on this node as a tar archive
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:\n  skein compose export web > web.tar")]
pub struct ContainerExportArgs {
    #[command(flatten)]
    pub replica: ReplicaArgs,
    /// Write to this file; also --output FILE and -o FILE, unless FILE is the name of an output format
    #[arg(long, value_name = "FILE")]
    output_file: Option<PathBuf>,
}

pub async fn commit(app: &App, project: &Project, args: &CommitArgs) -> Result<()> {
    let id = local_container(app, project, &args.replica).await?;
    let mut command = Command::new("docker");
    command.arg("commit").args(args.author.iter().map(|name| format!("--author={name}")));
    command.args(args.change.iter().map(|line| format!("--change={line}")));
    command.args(args.message.iter().map(|text| format!("--message={text}")));
    Err(replace_process(command.args(["--", &id]).args(&args.image)))
}

pub async fn export(app: &App, project: &Project, args: &ContainerExportArgs) -> Result<()> {
    let id = local_container(app, project, &args.replica).await?;
    let mut command = Command::new("docker");
    command.arg("export");
    if let Some(file) = &args.output_file {
        command.arg("--output").arg(file);
    }
    Err(replace_process(command.args(["--", &id])))
}

/// Returns only if the command cannot start.
fn replace_process(command: &mut Command) -> Failure {
    failed!("cannot run docker: {}", command.exec())
}

async fn local_container(app: &App, project: &Project, replica: &ReplicaArgs) -> Result<String> {
    let ReplicaArgs { service: key, index } = replica;
    let all = containers::all_of(app, project, slice::from_ref(key)).await?;
    let selected = all
        .iter()
        .filter(|one| index.is_none_or(|index| one.slot == index) && containers::has_container(one));
    let one =
        selected.min_by_key(|one| !ps::is_up(one)).ok_or_else(|| containers::not_running(key, *index))?;
    let id = one.observed.as_ref().map(|own| own.container_id.clone()).unwrap_or_default();
    if id.is_empty() {
        return Err(containers::not_running(key, *index));
    }
    if docker::images_of(slice::from_ref(&id)).await.is_empty() {
        return Err(failed!(
            "your Docker does not show the container of {}\nnext: run this on {} with access to Docker, or copy its files \
             and volumes with skein compose cp {key}:/ - > FILE.tar",
            one.name,
            one.node_name
        ));
    }
    Ok(id)
}

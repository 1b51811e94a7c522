//! `skein stack import`: writes Compose files for the stacks of a running Swarm.
//!
//! Invariant: existing files are never modified. The command needs only Docker's output, not a cluster or Docker
//! itself. See `swarm` for the conversion.

use std::{
    fs::{self, OpenOptions},
    io::{self, IsTerminal as _, Write as _},
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
};

use serde_json::Value as Json;
use skein_output::yaml;

use crate::{
    app::App,
    failure::{Failure, Result},
    files::{self, MAX_TEXT_BYTES},
    swarm::{self, SwarmStack},
};

/// The command that produces the input, run on a Swarm manager.
const PRINT_SERVICES: &str = "docker service inspect $(docker service ls -q)";
/// The file name for services that are not in a stack.
const WITHOUT_STACK: &str = "services";

/// Generate Compose files from the stacks of a running Swarm
///
/// Reads the output of `docker service inspect` and writes one file per stack. Traefik, Caddy and swarm-cronjob labels
/// are converted to routes and schedules. To include configs and networks, also pass the output of
/// `docker config inspect` and `docker network inspect`. The Swarm is not modified.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  docker service inspect $(docker service ls -q) | skein stack import
  docker config inspect $(docker config ls -q) > configs.json
  docker network inspect $(docker network ls -q) > networks.json
  docker service inspect $(docker service ls -q) | skein stack import - *.json --folder stacks")]
pub struct ImportArgs {
    /// Files containing the Docker output, or - for standard input
    #[arg(default_value = "-", hide_default_value = true)]
    pub files: Vec<PathBuf>,
    /// Output directory for the Compose files
    #[arg(long, value_name = "DIR", default_value = ".")]
    pub folder: PathBuf,
}

/// # Errors
/// When the input is not Docker output, or a file already exists or cannot be written.
pub fn run(app: &App, args: &ImportArgs) -> Result<()> {
    let mut objects = Vec::new();
    for file in &args.files {
        if file == Path::new("-") && io::stdin().is_terminal() {
            return Err(usage!(
                "skein stack import expects Docker's JSON output\n\
                 next, on a manager: {PRINT_SERVICES} | skein stack import"
            ));
        }
        let text = files::read_text_argument(&app.folder, file, MAX_TEXT_BYTES);
        let found = text.map_err(|error| error.to_string()).and_then(|text| objects_in(&text));
        objects.extend(found.map_err(|error| usage!("{}: {error}", shown(file)))?);
    }
    let stacks = swarm::stacks(&objects).map_err(Failure::Usage)?;
    if stacks.is_empty() {
        return Err(usage!("the input does not contain any services\nnext, on a manager: {PRINT_SERVICES}"));
    }
    fs::create_dir_all(app.folder.join(&args.folder))
        .map_err(|error| failed!("failed to create {}: {error}", args.folder.display()))?;
    for stack in &stacks {
        write(app, &args.folder, stack)?;
    }
    Ok(())
}

fn shown(file: &Path) -> String {
    if file == Path::new("-") { "standard input".to_owned() } else { file.display().to_string() }
}

/// Docker prints a list for each command, and several lists may follow each other.
fn objects_in(text: &str) -> Result<Vec<Json>, String> {
    let mut objects = Vec::new();
    for value in serde_json::Deserializer::from_str(text).into_iter::<Json>() {
        match value.map_err(|error| format!("not valid JSON output from Docker: {error}"))? {
            Json::Array(items) => objects.extend(items),
            other => objects.push(other),
        }
    }
    Ok(objects)
}

fn create(app: &App, file: &Path, content: &str, mode: u32) -> Result<()> {
    let written = OpenOptions::new().write(true).create_new(true).mode(mode).open(app.folder.join(file));
    let written = written.and_then(|mut out| out.write_all(content.as_bytes()));
    written.map_err(|error| {
        let next = match error.kind() {
            io::ErrorKind::AlreadyExists => "\nnext: choose another directory with --folder",
            _ => "",
        };
        failed!("failed to write {}: {error}{next}", file.display())
    })
}

fn write(app: &App, folder: &Path, stack: &SwarmStack) -> Result<()> {
    let name = if stack.name.is_empty() { WITHOUT_STACK } else { &stack.name };
    // The name comes from a label, so it can contain any character.
    let file = folder.join(format!("{}.yaml", name.replace(['/', '\0'], "_")));
    create(app, &file, &yaml::render(&stack.document), 0o666)?;
    for (name, content) in &stack.files {
        create(app, &folder.join(name), content, 0o600)?;
        app.report(&format!("{} written: password hashes from labels\n", folder.join(name).display()))?;
    }
    let count = stack.document["services"].as_object().map_or(0, serde_json::Map::len);
    let services = if count == 1 { "service" } else { "services" };
    app.report(&format!("{} written: {count} {services}\n", file.display()))?;
    for note in &stack.notes {
        app.terminal.note(&format!("  {note}"));
    }
    app.terminal.note(&format!("next: skein plan -f {} --name {name}", file.display()));
    Ok(())
}

//! Reads the Compose files given to a command, from disk or standard input.

use std::path::{Path, PathBuf};

use skein_common::placement::constraint::ROLE_LABEL;
use skein_compose::{self as compose, ComposeSource, RoleCounts, Stack, input::encoding};
use skein_proto::v1::Node;

use crate::{app::App, failure::Failure, files};

#[derive(Debug, Default, clap::Args)]
pub struct ProfileArgs {
    /// Also use the services of this profile; can be repeated [default: $COMPOSE_PROFILES]
    #[arg(long, value_name = "NAME")]
    pub profile: Vec<String>,
}

/// Reads and merges the files, and prints their warnings.
///
/// # Errors
/// When a file cannot be read or is invalid.
pub fn read(
    app: &App,
    files: &[PathBuf],
    stack: Option<&str>,
    profiles: &ProfileArgs,
) -> Result<Stack, Failure> {
    let mut sources = Vec::with_capacity(files.len());
    for file in files {
        sources.push(source(app, file)?);
    }
    let folder = project_directory(app, files);
    let mut environment = app.environment.clone();
    if !profiles.profile.is_empty() {
        environment.insert(compose::PROFILES_VARIABLE.to_owned(), profiles.profile.join(","));
    }
    let input = compose::ComposeInput {
        files: &sources,
        folder: &folder,
        stack,
        environment: &environment,
        read_file: &|path| files::read(path, files::MAX_TEXT_BYTES),
    };
    let stack = compose::read(&input).map_err(Failure::File)?;
    for warning in &stack.warnings {
        app.terminal.note(&warning.to_string());
    }
    if !stack.from_dotenv.is_empty() {
        let names: Vec<&str> = stack.from_dotenv.iter().map(String::as_str).collect();
        let path = folder.join(".env");
        app.terminal.note(&format!(
            "using {} from {}, which docker stack deploy does not read",
            names.join(", "),
            path.display()
        ));
    }
    Ok(stack)
}

/// The directory of the first file.
pub fn project_directory(app: &App, files: &[PathBuf]) -> PathBuf {
    let folder = match files.first() {
        Some(file) if !is_standard_input(file) => app.folder.join(file).parent().map(Path::to_path_buf),
        _ => None,
    };
    let folder = folder.unwrap_or_else(|| app.folder.clone());
    // The directory name may become the stack name, so `.` must be resolved.
    folder.canonicalize().unwrap_or(folder)
}

fn is_standard_input(file: &Path) -> bool {
    file == Path::new("-")
}

/// # Errors
/// When the file cannot be read as text.
pub fn source(app: &App, file: &Path) -> Result<ComposeSource, Failure> {
    let name = if is_standard_input(file) { "standard input".to_owned() } else { file.display().to_string() };
    let bytes = files::read_argument(&app.folder, file, files::MAX_TEXT_BYTES);
    let text = bytes.map_err(|error| error.to_string());
    let text = text.and_then(|bytes| encoding::decode(bytes).map_err(|error| error.to_string()));
    text.map(|text| ComposeSource { name: name.clone(), text })
        .map_err(|error| Failure::Usage(format!("{name}: {error}")))
}

/// Compares the roles that services require with the roles that nodes have, and warns about those that no node has.
///
/// # Errors
/// When the nodes cannot be listed.
pub async fn settle_roles(app: &App, stack: &mut Stack) -> Result<(), Failure> {
    if !stack.has_role_constraints() {
        return Ok(());
    }
    let nodes = app.api.nodes().await?;
    let label = |node: &Node| {
        let of_agent = node.description.as_ref().and_then(|description| description.labels.get(ROLE_LABEL));
        node.labels.get(ROLE_LABEL).or(of_agent).cloned()
    };
    let labels: Vec<Option<String>> = nodes.iter().map(label).collect();
    for warning in stack.drop_unmatched_roles(RoleCounts::count(labels.iter().map(Option::as_deref))) {
        app.terminal.print_stderr(&warning.to_string());
    }
    Ok(())
}

//! Reads the Compose files given to a command, from disk or standard input.

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
};

use skein_common::service::ServiceSpec;
use skein_compose as compose;
use skein_compose::{
    ComposeInput, ComposeSource, Stack,
    input::encoding,
    project::{self, ProjectOptions},
};
use skein_output::service::is_run;

use crate::{
    app::App,
    failure::{Failure, Result},
    files,
    images::spec_of,
};

#[derive(Debug, Default, clap::Args)]
pub struct ProfileArgs {
    /// Also use the services of this profile; can be repeated [default: $COMPOSE_PROFILES]
    #[arg(long, value_name = "NAME")]
    pub profile: Vec<String>,
}

/// The files of a command. Standard input can be read only once, but may have to be parsed in both dialects.
struct GivenFiles {
    sources: Vec<ComposeSource>,
    folder: PathBuf,
    environment: BTreeMap<String, String>,
}

impl GivenFiles {
    fn load(app: &App, files: &[PathBuf], profiles: &ProfileArgs) -> Result<Self> {
        let sources = files.iter().map(|file| source(app, file)).collect::<Result<_, _>>()?;
        let mut environment = app.environment.clone();
        if !profiles.profile.is_empty() {
            environment.insert(compose::PROFILES_VARIABLE.to_owned(), profiles.profile.join(","));
        }
        Ok(Self { sources, folder: project_directory(app, files), environment })
    }

    fn input<'a>(&'a self, stack: Option<&'a str>) -> ComposeInput<'a> {
        let Self { sources: files, folder, environment } = self;
        ComposeInput { files, folder, stack, environment, read_file: &read_file }
    }

    fn print_warnings(&self, app: &App, stack: &Stack) {
        for warning in &stack.warnings {
            app.terminal.note(&warning.to_string());
        }
        if !stack.from_dotenv.is_empty() && !stack.is_project {
            let names: Vec<&str> = stack.from_dotenv.iter().map(String::as_str).collect();
            app.terminal.note(&format!(
                "using {} from {}, which docker stack deploy does not read",
                names.join(", "),
                self.folder.join(".env").display()
            ));
        }
    }
}

/// # Errors
/// When the file is unreadable or too large.
pub fn read_file(path: &Path) -> io::Result<Vec<u8>> {
    files::read(path, files::MAX_TEXT_BYTES)
}

/// Reads and merges the files without a cluster, and prints their warnings.
///
/// # Errors
/// When a file cannot be read or is invalid.
pub fn read(app: &App, files: &[PathBuf], stack: Option<&str>, profiles: &ProfileArgs) -> Result<Stack> {
    let given = GivenFiles::load(app, files, profiles)?;
    compose::read(&given.input(stack))
        .inspect(|stack| given.print_warnings(app, stack))
        .map_err(Failure::File)
}

/// Like [`read`], but as `skein compose` does if the stack is deployed as a project.
///
/// # Errors
/// As [`read`], and when the stack's services cannot be listed.
pub async fn read_in_deployed_dialect(
    app: &App,
    files: &[PathBuf],
    stack: Option<&str>,
    profiles: &ProfileArgs,
) -> Result<Stack> {
    let given = GivenFiles::load(app, files, profiles)?;
    let mut result = compose::read(&given.input(stack));
    let name = result
        .as_ref()
        .map_or_else(|_| project::target_stack(&given.input(stack)), |stack| Some(stack.name.clone()));
    if let Some(name) = name {
        let as_project = || project::read(&given.input(Some(&name)), &ProjectOptions::default());
        // A file that is invalid either way is reported without a cluster.
        let is_valid = result.is_ok() || as_project().is_ok();
        let deployed = if is_valid { deployed_specs(app, &name).await? } else { Vec::new() };
        if is_valid && deployed.is_empty() && stack.is_none() {
            refuse_second_copy(app, &given, &name).await?;
        }
        if deployed.iter().any(ServiceSpec::is_in_project) {
            app.terminal
                .note(&format!("{name} is a Compose project: reading the files as skein compose does"));
            result = as_project();
        }
    }
    result.inspect(|stack| given.print_warnings(app, stack)).map_err(Failure::File)
}

async fn deployed_specs(app: &App, stack: &str) -> Result<Vec<ServiceSpec>> {
    let services = app.api.stack_services(stack).await?;
    Ok(services.iter().filter(|one| !one.deleting && !is_run(one)).filter_map(spec_of).collect())
}

/// Only `skein compose` reads `COMPOSE_PROJECT_NAME`, so the files may be deployed under another name than `new`.
async fn refuse_second_copy(app: &App, given: &GivenFiles, new: &str) -> Result<()> {
    let Ok((_, project)) = project::name(&given.input(None), &ProjectOptions::default()) else {
        return Ok(());
    };
    // `skein compose` converts `name:` to lowercase.
    let project = if project == new { project.to_lowercase() } else { project };
    if project == new || !deployed_specs(app, &project).await?.iter().any(ServiceSpec::is_in_project) {
        return Ok(());
    }
    Err(usage!(
        "skein compose deploys these files as project {project}, so stack {new} would be a second copy with empty \
         volumes\nnext: add --name {project}, or --name {new} to create that copy"
    ))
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
pub fn source(app: &App, file: &Path) -> Result<ComposeSource> {
    let name = if is_standard_input(file) { "standard input".to_owned() } else { file.display().to_string() };
    let bytes = files::read_argument(&app.folder, file, files::MAX_TEXT_BYTES);
    let text = bytes.map_err(|error| error.to_string());
    let text = text.and_then(|bytes| encoding::decode(&bytes).map_err(|error| error.to_string()));
    text.map(|text| ComposeSource { name: name.clone(), text }).map_err(|error| usage!("{name}: {error}"))
}

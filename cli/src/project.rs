//! Finds the files and the name of a project, as `docker compose` does.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
};

use serde_json::Value;
use skein_common::REDACTED;
use skein_compose::{
    ComposeInput, ComposeSource, PROFILES_VARIABLE, Stack,
    canonical::{self, CanonicalOptions},
    diagnostic::suggest,
    input::paths,
    project::{self, ProjectOptions},
    service_name,
};
use skein_output::service::{is_run, name};
use skein_proto::v1::{ComposeDialect, Service};

use crate::{
    app::App,
    compose_files::{self, ProfileArgs, read_file},
    failure::{Failure, Result},
};

/// In order of preference.
const FILES: [&str; 4] = ["compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml"];
const OVERRIDES: [&str; 4] = [
    "compose.override.yml",
    "compose.override.yaml",
    "docker-compose.override.yml",
    "docker-compose.override.yaml",
];

#[derive(Debug, clap::Args)]
pub struct ProjectArgs {
    /// Compose file; can be repeated [default: $COMPOSE_FILE, or compose.yaml and its override file]
    #[arg(long, short, value_name = "FILE")]
    file: Vec<PathBuf>,
    /// Project name [default: $COMPOSE_PROJECT_NAME, name: in the file, or the directory's name]
    #[arg(long, short, value_name = "NAME")]
    project_name: Option<String>,
    /// Directory that relative paths start at [default: that of the first file]
    #[arg(long, value_name = "DIR")]
    project_directory: Option<PathBuf>,
    /// Read variables from this file instead of .env; can be repeated [default: $COMPOSE_ENV_FILES]
    #[arg(long, value_name = "FILE")]
    env_file: Vec<PathBuf>,
    #[command(flatten)]
    profiles: ProfileArgs,
    #[arg(long, hide = true)]
    all_resources: bool,
}

pub struct Project {
    /// The name in the cluster.
    pub stack: String,
    pub name: String,
    /// The project name and stack name that version 0.4 derived, if they differ.
    pub earlier: Option<(String, String)>,
    /// Empty if only the name is known.
    sources: Vec<ComposeSource>,
    /// The user has given a name and no file, so the files that were found may belong to another project.
    is_selected_by_name: bool,
    /// Without symbolic links.
    pub folder: PathBuf,
    /// The user has reached it through one.
    is_behind_link: bool,
    environment: BTreeMap<String, String>,
    env_files: Vec<PathBuf>,
    /// See [`ProjectOptions::allows_unset_content`].
    pub allows_unset_content: bool,
    /// `--all-resources`: volumes and networks count even if no service uses them.
    pub has_all_resources: bool,
}

fn no_file() -> Failure {
    usage!("no compose.yaml in this directory or above it: change the directory, or add -f FILE")
}

/// The nearest Compose file, and its override file.
fn discover(start: &Path) -> Vec<PathBuf> {
    let first = |folder: &Path, names: [&str; 4]| {
        names.iter().map(|name| folder.join(name)).find(|path| path.is_file())
    };
    let found =
        start.ancestors().find_map(|folder| Some([Some(first(folder, FILES)?), first(folder, OVERRIDES)]));
    found.into_iter().flatten().flatten().collect()
}

/// The project's directory by the path that the user took, so that a symbolic link gives the project its name.
fn logical_directory(app: &App, args: &ProjectArgs, files: &[PathBuf]) -> Option<PathBuf> {
    let current = app.environment.get("PWD").map(PathBuf::from);
    let current = current.filter(|path| path.canonicalize().is_ok_and(|path| path == app.folder));
    let current = current.as_ref().unwrap_or(&app.folder);
    let directory = args.project_directory.as_deref().or_else(|| files.first()?.parent())?;
    // `discover` returns a physical path: the current directory, or one above it.
    let is_discovered = args.project_directory.is_none() && args.file.is_empty();
    let above = current
        .ancestors()
        .find(|path| is_discovered && path.canonicalize().is_ok_and(|path| path == directory));
    Some(above.map_or_else(|| paths::normalize(&current.join(directory)), Path::to_owned))
}

/// The given paths, or else those that a variable lists.
fn or_listed(given: &[PathBuf], list: Option<&String>, separator: char) -> Vec<PathBuf> {
    match list {
        Some(list) if given.is_empty() && !list.is_empty() => {
            list.split(separator).map(PathBuf::from).collect()
        }
        _ => given.to_vec(),
    }
}

impl Project {
    pub fn find(app: &App, args: &ProjectArgs) -> Result<Self> {
        let mut environment = app.environment.clone();
        if !args.profiles.profile.is_empty() {
            environment.insert(PROFILES_VARIABLE.to_owned(), args.profiles.profile.join(","));
        }
        let env_files = or_listed(&args.env_file, environment.get("COMPOSE_ENV_FILES"), ',');
        let env_files: Vec<_> = env_files.iter().map(|file| app.folder.join(file)).collect();
        if let Some(missing) = env_files.iter().find(|file| !file.exists()) {
            return Err(usage!("{} does not exist", missing.display()));
        }
        let folder = app.folder.join(args.project_directory.as_deref().unwrap_or("".as_ref()));
        let (stack, name, sources) = (String::new(), String::new(), Vec::new());
        let mut project = Self {
            stack,
            name,
            earlier: None,
            sources,
            is_selected_by_name: false,
            is_behind_link: false,
            folder,
            environment,
            env_files,
            allows_unset_content: false,
            has_all_resources: args.all_resources,
        };
        let variables = project::variables(&project.input(None), &project.options(&[]));
        let mut files = or_listed(&args.file, variables.get("COMPOSE_FILE"), ':');
        if files.is_empty() {
            project.is_selected_by_name = args.project_name.is_some();
            files = discover(&project.folder);
        }
        for file in &files {
            project.sources.push(compose_files::source(app, file.strip_prefix(&app.folder).unwrap_or(file))?);
        }
        let first_env_file = project.folder.join(".env");
        if args.project_directory.is_none() {
            project.folder = compose_files::project_directory(app, &files);
        }
        project.folder = project.folder.canonicalize().unwrap_or(project.folder);
        let given = args.project_name.as_deref();
        if files.is_empty() && given.is_none() && !variables.contains_key("COMPOSE_PROJECT_NAME") {
            return Err(no_file());
        }
        let earlier = project::name(&project.input(given), &project.options(&[])).ok();
        // Without -f, the .env that may have selected the files takes precedence over the one next to them.
        let own_env_file = project.folder.join(".env");
        if args.file.is_empty()
            && project.env_files.is_empty()
            && first_env_file.is_file()
            && first_env_file.canonicalize().ok() != own_env_file.canonicalize().ok()
        {
            project.environment = variables;
        }
        let folder = &logical_directory(app, args, &files)
            .filter(|path| path.canonicalize().is_ok_and(|path| path == project.folder))
            .unwrap_or_else(|| project.folder.clone());
        let name = |given: Option<&str>| {
            project::name(&ComposeInput { folder, ..project.input(given) }, &project.options(&[]))
                .map_err(Failure::File)
        };
        let mut names = name(given)?;
        // Docker Compose converts `name:` to lowercase, and names the volumes after the result.
        if given.is_none() && project.variables().get("COMPOSE_PROJECT_NAME").is_none_or(String::is_empty) {
            names = name(Some(&names.0.to_lowercase()))?;
        }
        project.earlier = earlier.filter(|earlier| *earlier != names);
        (project.name, project.stack) = names;
        project.is_behind_link = *folder != project.folder;
        Ok(project)
    }

    fn input<'a>(&'a self, stack: Option<&'a str>) -> ComposeInput<'a> {
        let Self { sources: files, folder, environment, .. } = self;
        ComposeInput { files, folder, stack, environment, read_file: &read_file }
    }

    fn options(&self, services: &[String]) -> ProjectOptions {
        ProjectOptions {
            env_files: self.env_files.clone(),
            services: services.to_vec(),
            skips_dependencies: true,
            allows_unset_content: self.allows_unset_content,
            allows_no_services: self.has_all_resources,
        }
    }

    /// Reads these services, or all active ones if there are none, and prints the warnings.
    pub fn read(&self, app: &App, keys: &[String], with_dependencies: bool) -> Result<Stack> {
        let options = ProjectOptions { skips_dependencies: !with_dependencies, ..self.options(keys) };
        let mut stack = self.convert(&options)?;
        stack.warnings.iter().for_each(|warning| app.terminal.note(&warning.to_string()));
        let known: Vec<_> = stack.services.iter().map(|service| service.key.as_str()).collect();
        check_known(keys, &known, "has no service", "skein compose config --services")?;
        if !keys.is_empty() {
            stack.select(keys, with_dependencies);
        }
        Ok(stack)
    }

    /// Reads these services and all active ones. If there are `keys`, only those services may be deployed.
    pub fn read_quietly(&self, keys: &[String]) -> Result<Stack> {
        self.convert(&self.options(keys))
    }

    fn convert(&self, options: &ProjectOptions) -> Result<Stack> {
        if self.sources.is_empty() {
            return Err(no_file());
        }
        let mut stack = project::read(&self.input(Some(&self.name)), options).map_err(Failure::File)?;
        stack.home.is_behind_link = self.is_behind_link;
        Ok(stack)
    }

    /// Reads the file that the cluster has stored with the latest deployment; `None` = nothing is deployed. The result
    /// describes the project, but must not be deployed, because this directory lacks its paths.
    pub async fn read_deployed(&self, app: &App) -> Result<Option<Stack>> {
        let deployment = match app.api.deployed_definition(&self.stack, 0).await {
            Err(failure) if failure.is_not_found() => return Ok(None),
            result => result?.0,
        };
        if deployment.dialect() != ComposeDialect::Project || deployment.compose_file.is_empty() {
            return Err(no_file());
        }
        let text = deployment.compose_file;
        if text == REDACTED {
            return Err(failed!("you may not change project {}\nnext: skein whoami", self.name));
        }
        let files = [ComposeSource { name: format!("the deployment of {}", self.stack), text }];
        let input = ComposeInput { files: &files, ..self.input(Some(&self.name)) };
        project::read(&input, &self.options(&[])).map(Some).map_err(Failure::File)
    }

    /// Adds a Compose file that overrides the others.
    pub fn add_source(&mut self, name: &str, text: String) {
        self.sources.push(ComposeSource { name: name.to_owned(), text });
    }

    pub fn profiles(&self) -> Result<BTreeSet<String>> {
        project::profiles(&self.input(Some(&self.name)), &self.options(&[])).map_err(Failure::File)
    }

    /// See [`canonical::model`].
    pub fn model(&self, stack: Option<&Stack>, options: CanonicalOptions) -> Result<Value> {
        let input = self.has_files().then(|| self.input(Some(&self.name))).ok_or_else(no_file)?;
        canonical::model(&input, &self.options(&[]), stack, options).map_err(Failure::File)
    }

    pub fn variables(&self) -> BTreeMap<String, String> {
        project::variables(&self.input(Some(&self.name)), &self.options(&[]))
    }

    /// The names in the files of all services, whatever their profiles are; `None` = the files are invalid.
    pub fn all_keys(&self) -> Option<Vec<String>> {
        let stack = self.convert(&ProjectOptions { allows_unset_content: true, ..self.options(&[]) }).ok()?;
        Some(stack.services.into_iter().map(|service| service.key).chain(stack.inactive).collect())
    }

    /// The names of the services that a command without arguments stops or removes; `None` = all that are deployed.
    pub fn own_keys(&self) -> Result<Option<Vec<String>>> {
        if self.is_selected_by_name || self.sources.is_empty() {
            return Ok(None);
        }
        project::service_keys(&self.input(Some(&self.name)), &self.options(&[]))
            .map(Some)
            .map_err(Failure::File)
    }

    pub const fn has_files(&self) -> bool {
        !self.sources.is_empty()
    }

    pub fn has_name_variable(&self) -> bool {
        self.environment.contains_key("COMPOSE_PROJECT_NAME")
    }

    pub fn service_name(&self, key: &str) -> String {
        service_name(&self.stack, key)
    }

    pub fn key<'a>(&self, service: &'a str) -> &'a str {
        service.strip_prefix(&self.stack).and_then(|rest| rest.strip_prefix('_')).unwrap_or(service)
    }

    /// Like [`Project::deployed`], but skips the services that only the files have.
    pub async fn existing(&self, app: &App, keys: &[String]) -> Result<Vec<Service>> {
        let mut found = self.deployed(app, &[]).await?;
        found.retain(|one| keys.is_empty() || keys.iter().any(|key| self.service_name(key) == name(one)));
        found.sort_by(|one, other| name(one).cmp(name(other)));
        let mut absent = keys.to_vec();
        absent.retain(|key| found.iter().all(|one| self.service_name(key) != name(one)));
        if !absent.is_empty() {
            self.read(app, &absent, false)?;
        }
        Ok(found)
    }

    /// Returns these services from the cluster, or all if there are none.
    pub async fn deployed(&self, app: &App, keys: &[String]) -> Result<Vec<Service>> {
        let mut found = app.api.stack_services(&self.stack).await?;
        found.retain(|service| !is_run(service));
        let wanted: Vec<_> = keys.iter().map(|key| self.key(&self.service_name(key)).to_owned()).collect();
        let known: Vec<_> = found.iter().map(|service| self.key(name(service))).collect();
        check_known(&wanted, &known, "has not deployed", "skein compose up -d")?;
        found.retain(|service| keys.is_empty() || wanted.iter().any(|key| key == self.key(name(service))));
        Ok(found)
    }
}

fn check_known(keys: &[String], known: &[&str], problem: &str, next: &str) -> Result<()> {
    let Some(key) = keys.iter().find(|key| !known.contains(&key.as_str())) else { return Ok(()) };
    let hint = suggest::closest(key, known.iter().copied())
        .map_or_else(|| format!("next: {next}"), |meant| format!("did you mean {meant}?"));
    Err(failed!("the project {problem} {key}\n{hint}"))
}

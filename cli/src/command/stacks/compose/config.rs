//! `skein compose config`, which does not need a cluster.

use std::{fs, path::PathBuf};

use skein_compose::canonical::CanonicalOptions;
use skein_output::{self as output, OutputFormat, yaml::YamlStyle};

use crate::{app::App, failure::Result, project::Project};

/// Scripts search Docker Compose's YAML for adjacent lines, such as `target` and `published`.
const FIRST_KEYS: &[(&str, &[&str])] = &[
    ("", &["name", "services", "networks", "volumes", "secrets", "configs"]),
    ("ports", &["name", "mode", "host_ip", "target", "published", "protocol"]),
    ("volumes", &["type", "source", "target", "read_only"]),
];

/// Print the merged Compose file; with --quiet, only check it
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:\n  skein compose config --services")]
#[expect(clippy::struct_excessive_bools, reason = "the flags of docker compose config")]
pub struct ConfigArgs {
    /// Services, with their dependencies [default: all]
    #[arg(value_name = "SERVICE")]
    names: Vec<String>,
    /// Print only the names of the services
    #[arg(long, group = "list")]
    services: bool,
    /// Print only the names of the images
    #[arg(long, group = "list")]
    images: bool,
    /// Print only the names of the declared volumes
    #[arg(long, group = "list")]
    volumes: bool,
    /// Print only the names of the declared networks
    #[arg(long, group = "list")]
    networks: bool,
    /// Print only the names of the profiles
    #[arg(long, group = "list")]
    profiles: bool,
    /// Print only the variables that the files can use
    #[arg(long, group = "list")]
    environment: bool,
    /// Print the model as Docker Compose does: long syntax, absolute paths and defaults
    #[arg(long)]
    canonical: bool,
    /// Do not check the model, and keep env_file and all active services; implies --canonical
    #[arg(long)]
    no_consistency: bool,
    /// Keep env_file instead of its values; implies --canonical
    #[arg(long)]
    no_env_resolution: bool,
    /// Keep variables and all services; implies --no-consistency
    #[arg(long)]
    no_interpolate: bool,
    /// Omit the default network, resource names and implied dependencies; implies --canonical
    #[arg(long)]
    no_normalize: bool,
    /// Keep relative paths; implies --canonical
    #[arg(long)]
    no_path_resolution: bool,
    /// Format of the file
    #[arg(long, value_parser = ["yaml", "json"], default_value = "yaml")]
    format: String,
    /// Write to this file; also --output FILE and -o FILE, unless FILE is the name of an output format
    #[arg(long, value_name = "FILE")]
    output_file: Option<PathBuf>,
}

pub fn run(app: &App, mut project: Project, args: &ConfigArgs) -> Result<()> {
    // These also work if no service is active.
    let text = if args.profiles {
        lines(&project.profiles()?)
    } else if args.environment {
        project.variables().iter().flat_map(|(name, value)| [name, "=", value, "\n"]).collect()
    } else {
        project.allows_unset_content = args.no_env_resolution;
        document(app, &project, args)?
    };
    let text = output::text::escape_controls(&text);
    match &args.output_file {
        _ if app.terminal.quiet => Ok(()),
        Some(file) => fs::write(app.folder.join(file), text.as_bytes())
            .map_err(|error| failed!("cannot write {}: {error}", file.display())),
        None => Ok(app.terminal.print(&text)?),
    }
}

fn document(app: &App, project: &Project, args: &ConfigArgs) -> Result<String> {
    let is_json = args.format == "json" || app.format == OutputFormat::Json;
    let is_raw = args.no_interpolate;
    // Only the specs have the names of the images that are built.
    let is_checked = args.images || !(args.no_consistency || is_raw);
    let skips_step = !is_checked || args.no_env_resolution || args.no_normalize || args.no_path_resolution;
    let is_canonical = args.canonical || skips_step || app.conventions.has_docker_output;
    if !is_checked && !args.names.is_empty() {
        let flag = if is_raw { "--no-interpolate" } else { "--no-consistency" };
        app.terminal.note(&format!("warning: service filtering is not applied when {flag} is set"));
    }
    let options = CanonicalOptions {
        keeps_variables: is_raw,
        keeps_relative_paths: args.no_path_resolution,
        keeps_env_files: args.no_env_resolution,
        keeps_unused_resources: project.has_all_resources,
        omits_defaults: args.no_normalize,
        is_json: is_json && !is_raw,
    };
    let document = match is_checked.then(|| project.read(app, &args.names, true)).transpose()? {
        Some(stack) if args.services => return Ok(lines(stack.services.iter().map(|one| &one.key))),
        Some(stack) if args.images => {
            return Ok(lines(stack.services.iter().map(|one| &one.spec.container.image)));
        }
        Some(stack) if !is_canonical => {
            let mut document = stack.document();
            document["name"] = stack.name.into();
            document
        }
        stack => project.model(stack.as_ref(), options)?,
    };
    let declared =
        |section: &str| lines(document[section].as_object().into_iter().flat_map(serde_json::Map::keys));
    let first_keys = if is_canonical && !is_raw { FIRST_KEYS } else { &[] };
    let text = match &document {
        _ if args.services => declared("services"),
        _ if args.volumes => declared("volumes"),
        _ if args.networks => declared("networks"),
        document if is_json => output::pretty(document),
        document => output::yaml::render_in(document, YamlStyle { first_keys, has_bare_variables: is_raw }),
    };
    // The model doubles each dollar sign, which would escape the variables.
    Ok(if is_raw { text.replace("$$", "$") } else { text })
}

fn lines<'a>(names: impl IntoIterator<Item = &'a String>) -> String {
    names.into_iter().flat_map(|name| [name, "\n"]).collect()
}

//! `skein compose config`, which does not need a cluster.

use std::{fs, path::PathBuf};

use skein_output::{self as output, OutputFormat};

use crate::{app::App, failure::Failure, project::Project};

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
    /// Format of the file
    #[arg(long, value_parser = ["yaml", "json"], default_value = "yaml")]
    format: String,
    /// Write to this file; also --output FILE and -o FILE, unless FILE is the name of an output format
    #[arg(long, value_name = "FILE")]
    output_file: Option<PathBuf>,
}

pub fn run(app: &App, project: &Project, args: &ConfigArgs) -> Result<(), Failure> {
    // These also work if no service is active.
    let text = if args.profiles {
        lines(&project.profiles()?)
    } else if args.environment {
        project.variables().iter().flat_map(|(name, value)| [name, "=", value, "\n"]).collect()
    } else {
        let stack = project.read(app, &args.names, true)?;
        let mut document = stack.document();
        document["name"] = stack.name.into();
        let declared =
            |section: &str| lines(document[section].as_object().into_iter().flat_map(serde_json::Map::keys));
        match stack.services.iter() {
            services if args.services => lines(services.map(|service| &service.key)),
            services if args.images => lines(services.map(|service| &service.spec.container.image)),
            _ if args.volumes => declared("volumes"),
            _ if args.networks => declared("networks"),
            _ if args.format == "json" || app.format == OutputFormat::Json => output::pretty(&document),
            _ => output::yaml::render(&document),
        }
    };
    let text = output::text::escape_controls(&text);
    match &args.output_file {
        _ if app.terminal.quiet => Ok(()),
        Some(file) => fs::write(app.folder.join(file), text.as_bytes())
            .map_err(|error| Failure::Failed(format!("cannot write {}: {error}", file.display()))),
        None => Ok(app.terminal.print(&text)?),
    }
}

fn lines<'a>(names: impl IntoIterator<Item = &'a String>) -> String {
    names.into_iter().flat_map(|name| [name, "\n"]).collect()
}

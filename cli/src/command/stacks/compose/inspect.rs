//! `skein compose ls`, `images`, `volumes` and `port`.

use serde_json::{Value, json};
use skein_common::image::with_tag;
use skein_output::service::{StackSummary, is_run, stack};

use super::{deploy, format, ps};
use crate::{app::App, failure::Result, images::spec_of, project::Project};

/// List projects
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:\n  skein compose ls")]
pub struct ProjectListArgs {
    /// Show only the projects whose name contains this string
    #[arg(long, value_name = "name=TEXT", value_parser = parse_filter)]
    filter: Option<String>,
    /// Format of the list
    #[arg(long, value_parser = ["table", "json"], default_value = "table")]
    format: String,
    #[arg(long, short, hide = true)]
    all: bool,
}

fn parse_filter(text: &str) -> Result<String, &'static str> {
    let name = text
        .strip_prefix("name=")
        .filter(|name| name.chars().all(|c| c.is_alphanumeric() || "_-".contains(c)));
    name.map(str::to_owned).ok_or("expected name=TEXT; for a pattern, pipe skein compose ls -q to grep")
}

/// List the images of the project's containers; with --quiet, only their references
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:\n  skein compose images")]
pub struct ImagesArgs {
    /// Services [default: all]
    #[arg(value_name = "SERVICE")]
    names: Vec<String>,
    /// Format of the list
    #[arg(long, value_parser = ["table", "json"], default_value = "table")]
    format: String,
}

/// List the volumes of the project's services; with --quiet, only their names
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:\n  skein compose volumes db")]
pub struct VolumesArgs {
    /// Services [default: all]
    #[arg(value_name = "SERVICE")]
    names: Vec<String>,
    /// table, json, or a template such as '{{.Name}}'
    #[arg(long, default_value = "table")]
    format: String,
}

/// Print the address at which the nodes publish a container port
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:\n  skein compose port web 80")]
pub struct PortArgs {
    /// Service
    service: String,
    /// Port in the container
    port: u16,
    /// Protocol of the port
    #[arg(long, value_parser = ["tcp", "udp"], default_value = "tcp")]
    protocol: String,
    /// Number of a replica that must be running; all replicas share the port
    #[arg(long, value_name = "N")]
    index: Option<u32>,
}

pub async fn ls(app: &App, args: &ProjectListArgs) -> Result<()> {
    let services = app.api.stack_services("").await?;
    let mut stacks = StackSummary::of(&services);
    stacks.retain(|one| args.filter.as_ref().is_none_or(|text| one.name.contains(text)));
    let running = |summary: &StackSummary| {
        let own = services.iter().filter(|one| !is_run(one) && stack(one) == Some(&summary.name));
        own.filter_map(|one| one.status.as_ref()).map(|status| status.running).sum::<u32>()
    };
    stacks.retain(|one| args.all || !app.conventions.has_docker_output || running(one) > 0);
    if args.format != "json" || app.terminal.quiet {
        return app.print_list(&stacks);
    }
    let row = |summary: &StackSummary| {
        let status = match running(summary) {
            0 => format!("exited({})", summary.services),
            running => format!("running({running})"),
        };
        json!({ "Name": summary.name, "Status": status })
    };
    Ok(app.terminal.print_line(&stacks.iter().map(row).collect::<Value>().to_string())?)
}

pub async fn images(app: &App, project: &Project, args: &ImagesArgs) -> Result<()> {
    let mut rows = Vec::new();
    for service in project.existing(app, &args.names).await? {
        for one in ps::containers(app, &service).await? {
            let name = with_tag(ps::image_name(spec_of(&service).as_ref(), &one));
            let (repository, tag) = name.rsplit_once(':').unwrap_or((&name, ""));
            rows.push(
                json!({ "ContainerName": ps::container_name(&service, &one), "Repository": repository, "Tag": tag, "ID": one.image }),
            );
        }
    }
    Ok(app.terminal.print(&if app.terminal.quiet {
        rows.sort_by_key(|row| row["ID"].to_string());
        rows.dedup_by_key(|row| row["ID"].clone());
        format::render("{{.ID}}", &[], &rows)?
    } else if args.format == "json" {
        format!("{}\n", Value::Array(rows))
    } else {
        format::render("table", &["ContainerName", "Repository", "Tag", "ID"], &rows)?
    })?)
}

pub async fn volumes(app: &App, project: &Project, args: &VolumesArgs) -> Result<()> {
    let services = project.existing(app, &args.names).await?;
    let is_selected = |replica: &String| {
        replica.rsplit_once('.').is_some_and(|(service, _)| deploy::find(&services, service).is_some())
    };
    let listed = app.api.volumes().await?;
    for one in &listed.unreached {
        app.warn(&format!("skipping {}: the node {}", one.node, one.reason));
    }
    let own =
        listed.volumes.iter().filter(|one| one.home_path.is_empty() && one.replicas.iter().any(is_selected));
    let rows: Vec<_> = own.map(|one| json!({ "Name": one.name, "Node": one.node })).collect();
    let template = if app.terminal.quiet { "{{.Name}}" } else { &args.format };
    Ok(app.terminal.print(&format::render(template, &["Node", "Name"], &rows)?)?)
}

pub async fn port(app: &App, project: &Project, args: &PortArgs) -> Result<()> {
    let PortArgs { service: key, port, protocol, index } = args;
    let slot = super::containers::running(app, project, key, *index).await?.first().map_or(1, |one| one.slot);
    let name = project.service_name(key);
    let ports = spec_of(&app.api.service(&name).await?)
        .map(|spec| ps::published_ports(&spec, slot))
        .unwrap_or_default();
    let found =
        ports.iter().find(|one| one.target == *port && one.protocol == *protocol).ok_or_else(|| {
            failed!("{key} does not publish {port}/{protocol}\nnext: skein port-forward {name} :{port}")
        })?;
    Ok(app.terminal.print_line(&std::net::SocketAddr::new(found.address, found.published).to_string())?)
}

//! `skein compose stats`: the resource usage of a project's containers, with the field names of Docker.

use std::time::Duration;

use serde_json::{Value, json};
use skein_output::text::bytes;
use tokio::time::sleep;

use super::{format, ps};
use crate::{app::App, failure::Result, project::Project};

const COLUMNS: [&str; 7] = ["Name", "Node", "CPUPerc", "MemUsage", "NetIO", "BlockIO", "PIDs"];
const REFRESH: Duration = Duration::from_secs(2);

/// Show the resource usage of the project's containers
///
/// Values lag by a few seconds. Network and disk I/O are rates.
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:\n  skein compose stats --no-stream")]
pub struct StatsArgs {
    /// Services [default: all]
    #[arg(value_name = "SERVICE")]
    names: Vec<String>,
    /// Include containers that are not running
    #[arg(long, short)]
    all: bool,
    /// Print the usage once
    #[arg(long)]
    no_stream: bool,
    /// table, json (one object per line), or a template such as '{{.Name}} {{.CPUPerc}}'
    #[arg(long, default_value = "table")]
    format: String,
    #[arg(long, hide = true)]
    no_trunc: bool,
}

pub async fn run(app: &App, project: &Project, args: &StatsArgs) -> Result<()> {
    let clear = if app.terminal.out_is_terminal && !args.no_stream { "\x1b[H\x1b[2J" } else { "" };
    loop {
        let table = format::render(&args.format, &COLUMNS, &rows(app, project, args).await?)?;
        app.terminal.print(&format!("{clear}{table}"))?;
        if args.no_stream {
            return Ok(());
        }
        sleep(REFRESH).await;
    }
}

async fn rows(app: &App, project: &Project, args: &StatsArgs) -> Result<Vec<Value>> {
    let shown = |value: Option<String>| value.unwrap_or_else(|| "--".to_owned());
    let rates = |(input, output)| format!("{}/s / {}/s", bytes(input), bytes(output));
    let mut rows = Vec::new();
    for service in project.existing(app, &args.names).await? {
        let samples = app.api.instance_usage(&service.id).await?;
        for one in ps::containers(app, &service).await?.iter().filter(|one| args.all || ps::is_up(one)) {
            let usage = samples.iter().find(|sample| sample.instance_id == one.id);
            rows.push(json!({
                "ID": one.observed.as_ref().map(|own| &own.container_id),
                "Name": ps::container_name(&service, one),
                "Node": one.node_name,
                "CPUPerc": shown(usage.map(|own| format!("{}.{}%", own.cpu_millis / 10, own.cpu_millis % 10))),
                "MemUsage": shown(usage.map(|own| bytes(own.memory_bytes))),
                "NetIO": shown(usage.map(|own| rates((own.network_receive_rate, own.network_transmit_rate)))),
                "BlockIO": shown(usage.and_then(|own| own.disk_read_rate.zip(own.disk_write_rate)).map(rates)),
                "PIDs": shown(usage.and_then(|own| own.pids).map(|count| count.to_string())),
            }));
        }
    }
    Ok(rows)
}

//! `skein compose events`: streams the cluster's events about a project.

use std::{future::pending, time::SystemTime};

use serde_json::json;
use skein_output::text::printable;
use skein_proto::v1::{Event, WatchEventsRequest};
use tokio::time::sleep;

use crate::{
    app::App,
    failure::Result,
    project::Project,
    time_argument,
    watch::{ResumableWatch, WatchUpdate},
};

/// Stream the project's events
///
/// The actions are those of skein events, such as InstanceRestarted, and not those of Docker.
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:\n  skein compose events --json --since 1h web")]
pub struct EventsArgs {
    /// Services [default: all]
    #[arg(value_name = "SERVICE")]
    names: Vec<String>,
    /// Print one JSON object per line
    #[arg(long)]
    json: bool,
    /// Also show past events, since a relative time (10m) or a timestamp
    #[arg(long, value_name = "TIME", value_parser = time_argument::local)]
    since: Option<SystemTime>,
    /// Exit at a relative time or a timestamp
    #[arg(long, value_name = "TIME", value_parser = time_argument::local)]
    until: Option<SystemTime>,
}

pub async fn run(app: &App, project: &Project, args: &EventsArgs) -> Result<()> {
    project.existing(app, &args.names).await?;
    let mut last = match args.since {
        Some(_) => 0,
        None => app.api.events("", 1).await?.last().map_or(0, |event| event.sequence),
    };
    let deadline = async || match args.until {
        Some(until) => sleep(until.duration_since(SystemTime::now()).unwrap_or_default()).await,
        None => pending().await,
    };
    let mut watch = ResumableWatch::new(&app.api.masters, WatchEventsRequest::default());
    let mut update = watch.next().await?;
    loop {
        let mut events = match update {
            WatchUpdate::All(_) => app.api.events("", usize::MAX).await?,
            WatchUpdate::Changed(event) | WatchUpdate::Gone(event) => vec![event],
        };
        events.retain(|event| event.sequence > last);
        last = events.last().map_or(last, |event| event.sequence);
        for line in events.iter().filter_map(|event| line(project, args, event)) {
            app.terminal.print_line(&line)?;
        }
        update = tokio::select! {
            update = watch.next() => update?,
            () = deadline() => return Ok(()),
        };
    }
}

fn line(project: &Project, args: &EventsArgs, event: &Event) -> Option<String> {
    let (at, subject) = (SystemTime::try_from(event.at?).ok()?, event.subject.as_ref()?);
    let (kind, service) = match subject.name.split_once('.') {
        Some((service, _)) if subject.kind == "instance" => ("container", service),
        _ => (subject.kind.as_str(), subject.name.as_str()),
    };
    let is_named = args.names.is_empty() || args.names.iter().any(|key| project.service_name(key) == service);
    let is_in_range =
        args.since.is_none_or(|since| at >= since) && args.until.is_none_or(|until| at <= until);
    let (time, Event { reason, message, .. }) = (humantime::format_rfc3339_millis(at).to_string(), event);
    (event.stack == project.stack && is_named && is_in_range).then(|| {
        if !args.json {
            return printable(&format!("{time} {kind} {reason} {} ({message})", subject.name));
        }
        let (key, attributes) = (project.key(service), json!({ "name": subject.name, "message": message }));
        json!({ "time": time, "type": kind, "action": reason, "id": subject.id, "service": key, "attributes": attributes }).to_string()
    })
}

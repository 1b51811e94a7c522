//! `skein events`: shows the events of the cluster.

use clap_complete::ArgValueCompleter;
use skein_output::{OutputFormat, TableRow, table, text};
use skein_proto::v1::{Event, WatchEventsRequest};

use crate::{
    app::App,
    command::note_if_unknown,
    completion,
    failure::Result,
    watch::{ResumableWatch, WatchUpdate},
};

/// Show cluster events, oldest first
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  skein events                          show the last 50 events
  skein events -w                       stream new events as they occur
  skein events --subject shop_web       show events for a service and its instances
  skein events -n 1000 -o json")]
pub struct ClusterEventsArgs {
    /// Stream new events as they occur
    #[arg(long, short)]
    pub watch: bool,
    /// Show only events for this service (including its instances), instance or node, by name or ID
    #[arg(
        long,
        short,
        value_name = "NAME",
        default_value = "",
        hide_default_value = true,
        add = ArgValueCompleter::new(completion::subjects)
    )]
    pub subject: String,
    /// Number of past events to show
    #[arg(long, short = 'n', value_name = "COUNT", default_value_t = 50)]
    pub tail: usize,
}

pub async fn run(app: &App, args: ClusterEventsArgs) -> Result<()> {
    if !args.watch {
        return app.print_list(&past_events(app, &args).await?);
    }
    app.until_stdout_closes(Box::pin(follow(app, &args))).await
}

async fn past_events(app: &App, args: &ClusterEventsArgs) -> Result<Vec<Event>> {
    let events = app.api.events(&args.subject, args.tail).await?;
    if events.is_empty() && args.subject != "cluster" {
        note_if_unknown(app, &args.subject, "skein events").await;
    }
    Ok(events)
}

async fn follow(app: &App, args: &ClusterEventsArgs) -> Result<()> {
    let subject = WatchEventsRequest { subject: args.subject.clone(), ..Default::default() };
    // The watch starts before the list is read, so that no event between the two is missed.
    let mut watch = ResumableWatch::new(&app.api.masters, subject);
    let (mut last, mut widths) = (0, Vec::new());
    loop {
        let events = match watch.next().await? {
            WatchUpdate::All(_) => past_events(app, args).await?,
            WatchUpdate::Changed(event) | WatchUpdate::Gone(event) => vec![event],
        };
        for event in events {
            if event.sequence > last {
                last = event.sequence;
                app.terminal.print(&render(event, app.format, &mut widths))?;
            }
        }
    }
}

/// Formats one row. Each column is as wide as its widest cell so far.
fn render(event: Event, format: OutputFormat, known: &mut Vec<usize>) -> String {
    let wide = format == OutputFormat::Wide;
    match format {
        OutputFormat::Json => event.json().to_string() + "\n",
        OutputFormat::Yaml => format!("---\n{}", skein_output::yaml::render(&event.json())),
        OutputFormat::Name => event.name() + "\n",
        OutputFormat::Table | OutputFormat::Wide => {
            let rows = table::rows(&[event], wide, text::now());
            let widths = table::widths(&table::titles(Event::COLUMNS, wide), &rows);
            known.resize(widths.len(), 0);
            for (known, width) in known.iter_mut().zip(widths) {
                *known = width.max(*known);
            }
            rows.iter().map(|row| table::line(row, known, None)).collect()
        }
    }
}

//! Implements `--watch` for lists: fetches the list again whenever something in it may have changed.
//!
//! Invariant: a list is always fetched in the same way, with or without `--watch`; watches only trigger the next fetch.
//! On a terminal the list is redrawn in place; otherwise, only changed rows are written.

use std::{collections::BTreeMap, future::Future, time::Duration};

use skein_output::{self as output, OutputFormat, TableRow, table, text};
use skein_proto::v1::{WatchInstancesRequest, WatchNodesRequest, WatchServicesRequest};
use tokio::time::{Instant, sleep_until};

use crate::{
    app::App,
    failure::Result,
    watch::{ResumableWatch, WatchSubject},
};

/// Minimum time between two fetches.
const SHORTEST_PAUSE: Duration = Duration::from_millis(200);
/// Maximum time between two redraws on a terminal, so that ages stay current when nothing changes.
const LONGEST_PAUSE: Duration = Duration::from_secs(5);

/// What triggers the next fetch of a list.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RefreshTrigger {
    Services,
    Instances,
    Nodes,
    /// There is no watch for this list, so it is fetched at this interval.
    Every(Duration),
}

/// Prints the list once, or until it is interrupted.
///
/// # Errors
/// When fetching or printing fails.
pub async fn list<T, F, Fut>(app: &App, watch: bool, source: RefreshTrigger, fetch: F) -> Result<()>
where
    T: TableRow,
    F: Fn() -> Fut,
    Fut: Future<Output = Result<Vec<T>>>,
{
    if !watch {
        return app.print_list(&fetch().await?);
    }
    // Boxed, because the watches are large and would otherwise enlarge the future of every list.
    let showing = Box::pin(async {
        let mut signals = RefreshWatches::new(app, source);
        let mut screen = LiveTable::default();
        loop {
            let fetched = Instant::now();
            screen.show(app, &fetch().await?)?;
            signals.changed(fetched).await?;
        }
    });
    app.until_stdout_closes(showing).await
}

struct RefreshWatches<'a> {
    services: Option<ResumableWatch<'a, WatchServicesRequest>>,
    instances: Option<ResumableWatch<'a, WatchInstancesRequest>>,
    nodes: Option<ResumableWatch<'a, WatchNodesRequest>>,
    longest: Duration,
}

impl<'a> RefreshWatches<'a> {
    fn new(app: &'a App, source: RefreshTrigger) -> Self {
        let has = |wanted: &[RefreshTrigger]| wanted.contains(&source);
        Self {
            services: has(&[RefreshTrigger::Services]).then(|| watch_all(app)),
            instances: has(&[RefreshTrigger::Services, RefreshTrigger::Instances, RefreshTrigger::Nodes])
                .then(|| watch_all(app)),
            nodes: has(&[RefreshTrigger::Nodes]).then(|| watch_all(app)),
            longest: match source {
                RefreshTrigger::Every(pause) => pause,
                _ => LONGEST_PAUSE,
            },
        }
    }

    async fn changed(&mut self, fetched: Instant) -> Result<()> {
        tokio::select! {
            news = next(&mut self.services) => { news?; }
            news = next(&mut self.instances) => { news?; }
            news = next(&mut self.nodes) => { news?; }
            () = sleep_until(fetched + self.longest) => return Ok(()),
        }
        // Waits, so that one fetch covers a burst of changes.
        let soon = fetched + SHORTEST_PAUSE;
        skip_until(&mut self.services, soon).await?;
        skip_until(&mut self.instances, soon).await?;
        skip_until(&mut self.nodes, soon).await
    }
}

fn watch_all<'a, S: WatchSubject + Default + 'a>(app: &'a App) -> ResumableWatch<'a, S> {
    ResumableWatch::new(&app.api.masters, S::default())
}

async fn skip_until<S: WatchSubject>(
    watch: &mut Option<ResumableWatch<'_, S>>,
    deadline: Instant,
) -> Result<()> {
    let Some(watch) = watch else { return Ok(()) };
    while watch.next_until(deadline).await?.is_some() {}
    Ok(())
}

async fn next<S: WatchSubject>(watch: &mut Option<ResumableWatch<'_, S>>) -> Result<()> {
    match watch {
        Some(watch) => watch.next().await.map(|_| ()),
        None => std::future::pending().await,
    }
}

/// What has been written so far.
#[derive(Default)]
struct LiveTable {
    drawn: usize,
    rows: BTreeMap<String, String>,
    widths: Vec<usize>,
}

impl LiveTable {
    fn show<T: TableRow>(&mut self, app: &App, items: &[T]) -> Result<()> {
        match app.format {
            OutputFormat::Table | OutputFormat::Wide if app.terminal.out_is_terminal => {
                self.redraw(app, items)
            }
            OutputFormat::Table | OutputFormat::Wide => self.append(app, items),
            OutputFormat::Json => {
                let value = serde_json::Value::Array(items.iter().map(TableRow::json).collect());
                Ok(app.terminal.print_line(&value.to_string())?)
            }
            OutputFormat::Yaml => Ok(app
                .terminal
                .print(&format!("---\n{}", output::render(items, app.format, text::now(), None)))?),
            OutputFormat::Name => app.print_list(items),
        }
    }

    fn redraw<T: TableRow>(&mut self, app: &App, items: &[T]) -> Result<()> {
        let width = app.terminal.width.unwrap_or(80);
        let room = app.terminal.height.unwrap_or(24).saturating_sub(2).max(2);
        let full = output::render(items, app.format, text::now(), Some(width));
        let lines: Vec<String> = full.lines().map(|line| text::shorten(line, width)).collect();
        let mut text = if self.drawn == 0 { String::new() } else { format!("\x1b[{}A\x1b[J", self.drawn) };
        for line in lines.iter().take(room) {
            text.push_str(line);
            text.push('\n');
        }
        self.drawn = lines.len().min(room);
        if lines.len() > room {
            text.push_str(&format!("... {} more\n", lines.len() - room));
            self.drawn += 1;
        }
        Ok(app.terminal.print(&text)?)
    }

    fn append<T: TableRow>(&mut self, app: &App, items: &[T]) -> Result<()> {
        let wide = app.format == OutputFormat::Wide;
        let rows = table::rows(items, wide, text::now());
        let mut text = String::new();
        if self.widths.is_empty() {
            let titles = table::titles(T::COLUMNS, wide);
            self.widths = table::widths(&titles, &rows);
            text.push_str(&table::line(&titles, &self.widths, None));
        }
        let mut known = BTreeMap::new();
        for (item, row) in items.iter().zip(&rows) {
            let key = item.json().get("id").map_or_else(|| item.name(), ToString::to_string);
            let line = table::line(row, &self.widths, None);
            // A row in which only an age differs has not changed.
            let essence = without_ages(&line);
            if self.rows.get(&key) != Some(&essence) {
                text.push_str(&line);
            }
            known.insert(key, essence);
        }
        self.rows = known;
        Ok(app.terminal.print(&text)?)
    }
}

/// Removes the ages from a line.
fn without_ages(line: &str) -> String {
    let is_age = |word: &&str| {
        let digits = word.trim_end_matches(['s', 'm', 'h', 'd']);
        word.len() == digits.len() + 1
            && !digits.is_empty()
            && digits.bytes().all(|byte| byte.is_ascii_digit())
    };
    line.split_whitespace().filter(|word| !is_age(word)).collect::<Vec<_>>().join(" ")
}

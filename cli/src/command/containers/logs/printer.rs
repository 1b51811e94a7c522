//! Formats log lines.

use skein_common::service::service_key;
use skein_output::{self as output, OutputFormat, text};
use skein_proto::v1::{LogStream, StreamLogsResponse};

use super::{LogOptions, escapes::for_terminal};
use crate::{app::App, failure::Result};

/// Terminal colors, assigned to instances in turn. Red is omitted, because it signals errors.
const COLOURS: [u8; 10] = [36, 33, 32, 35, 34, 96, 93, 92, 95, 94];
/// Disables colours, see <https://no-color.org>.
const NO_COLOR: &str = "NO_COLOR";

pub struct LogPrinter<'a> {
    app: &'a App,
    args: &'a LogOptions,
    prefix_width: usize,
    /// Names of the instances in the order of their first lines. `None` disables colours.
    coloured: Option<Vec<String>>,
}

impl<'a> LogPrinter<'a> {
    pub fn new(app: &'a App, args: &'a LogOptions) -> Self {
        let is_wanted = !args.no_color && app.environment.get(NO_COLOR).is_none_or(String::is_empty);
        let coloured = (app.terminal.out_is_terminal && is_wanted).then(Vec::new);
        Self { app, args, prefix_width: 0, coloured }
    }

    pub fn show(&mut self, message: &StreamLogsResponse) -> Result<()> {
        let line = match self.app.format {
            OutputFormat::Json => output::json::of_message("StreamLogsResponse", message).to_string(),
            _ => self.line(message),
        };
        if self.args.keeps_streams_apart && message.stream() == LogStream::Stderr {
            self.app.terminal.print_stderr(&line);
            return Ok(());
        }
        Ok(self.app.terminal.print_line(&line)?)
    }

    fn line(&mut self, message: &StreamLogsResponse) -> String {
        let mut line = String::new();
        if !self.args.no_prefix {
            let (writer, mark) = match &self.args.short_names_in {
                Some(stack) => (format!("{} ", replica_name(stack, &message.instance_name)), '|'),
                None => (
                    instance_label(message, self.args.reads_archives()),
                    if message.stream() == LogStream::Stderr { '!' } else { '|' },
                ),
            };
            self.prefix_width = self.prefix_width.max(writer.chars().count());
            let prefix = format!("{writer:width$} {mark} ", width = self.prefix_width);
            line.push_str(&match &mut self.coloured {
                Some(names) => coloured(&prefix, place(names, &message.instance_name)),
                None => prefix,
            });
        }
        if self.args.timestamps
            && let Some(at) = text::instant(message.at.as_ref())
        {
            line.push_str(&format!("{at} "));
        }
        let text = String::from_utf8_lossy(&message.line);
        line.push_str(&if self.app.terminal.out_is_terminal {
            for_terminal(&text, self.coloured.is_some())
        } else {
            text.into_owned()
        });
        line
    }
}

/// Turns `shop_web.3` into `web-3`.
pub fn replica_name(stack: &str, instance: &str) -> String {
    let name = service_key(stack, instance);
    name.rsplit_once('.').map_or_else(|| name.to_owned(), |(service, slot)| format!("{service}-{slot}"))
}

/// Returns the instance and its attempt, such as `shop_web.3 #2`. Several exited instances can have the same name, so
/// they are shown with their id.
fn instance_label(message: &StreamLogsResponse, has_ended: bool) -> String {
    let mut text = message.instance_name.clone();
    if message.attempt > 0 {
        text.push_str(&format!(" #{}", message.attempt));
    }
    if has_ended {
        text.push_str(&format!(" {}", message.instance_id));
    }
    text
}

/// Returns the index of a name in the order of first appearance.
fn place(names: &mut Vec<String>, name: &str) -> usize {
    if let Some(place) = names.iter().position(|known| known == name) {
        return place;
    }
    names.push(name.to_owned());
    names.len() - 1
}

fn coloured(text: &str, place: usize) -> String {
    let colour = COLOURS.get(place % COLOURS.len()).copied().unwrap_or_default();
    format!("\x1b[{colour}m{text}\x1b[0m")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_instance_keeps_its_colour() {
        let mut names = Vec::new();
        let places: Vec<usize> =
            ["web.1", "web.2", "web.1", "web.3"].map(|name| place(&mut names, name)).to_vec();
        assert_eq!(places, [0, 1, 0, 2]);
        assert_eq!(coloured("web.2 | ", 1), "\u{1b}[33mweb.2 | \u{1b}[0m");
        assert_eq!(coloured("x", 11), coloured("x", 1));
    }

    #[test]
    fn line_prefix_shows_instance_and_attempt() {
        let message = |attempt| StreamLogsResponse {
            instance_name: "web.1".to_owned(),
            instance_id: "0c5jk3w2m8q4v".to_owned(),
            attempt,
            ..Default::default()
        };
        assert_eq!(instance_label(&message(2), false), "web.1 #2");
        assert_eq!(instance_label(&message(1), true), "web.1 #1 0c5jk3w2m8q4v");
        assert_eq!(instance_label(&message(0), false), "web.1", "the attempt is unknown");
    }
}

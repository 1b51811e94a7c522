//! The context passed to every command: the connection, the output and the process environment.
//!
//! Invariant: when standard output is closed, a read-only command exits immediately and silently. A command that makes
//! changes finishes its work, so `skein apply ... | head -1` applies every service.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    io,
    path::PathBuf,
    rc::Rc,
};

use serde_json::Value;
use skein_output::{self as output, OutputFormat, TableRow};

use crate::{
    api::ApiClient,
    conventions::ComposeConventions,
    failure::{Failure, Result},
    terminal::Terminal,
};

pub struct App {
    pub api: ApiClient,
    pub terminal: Rc<Terminal>,
    pub format: OutputFormat,
    /// Environment variables of the process.
    pub environment: BTreeMap<String, String>,
    /// Base directory for relative paths.
    pub folder: PathBuf,
    /// The context specified on the command line.
    pub context: Option<String>,
    /// The value of `skein compose --parallel`.
    pub parallel_builds: Cell<Option<i32>>,
    pub conventions: ComposeConventions,
    /// The command reacts to Ctrl-C itself.
    pub handles_interrupt: Cell<bool>,
    interrupt_note: RefCell<String>,
    reports_to_stderr: Cell<bool>,
}

impl App {
    pub fn new(
        api: ApiClient,
        terminal: Rc<Terminal>,
        format: OutputFormat,
        environment: BTreeMap<String, String>,
        folder: PathBuf,
        context: Option<String>,
    ) -> Self {
        Self {
            api,
            terminal,
            format,
            environment,
            folder,
            context,
            parallel_builds: Cell::default(),
            conventions: ComposeConventions::default(),
            handles_interrupt: Cell::new(false),
            interrupt_note: RefCell::default(),
            reports_to_stderr: Cell::new(false),
        }
    }

    /// Sets the message to show on Ctrl-C. An empty string clears it.
    pub fn on_interrupt(&self, note: String) {
        self.interrupt_note.replace(note);
    }

    /// From now on, changes are reported on standard error.
    pub fn report_to_stderr(&self) {
        self.reports_to_stderr.set(true);
    }

    pub fn interrupt_note(&self) -> String {
        self.interrupt_note.borrow().clone()
    }

    /// Prints a list in the format of `-o`. With `--quiet` it prints only names, as `docker ... ls -q` does.
    ///
    /// # Errors
    /// When standard output is closed.
    pub fn print_list<T: TableRow>(&self, items: &[T]) -> Result<()> {
        self.print_list_at(items, output::text::now())
    }

    /// Like [`App::print_list`], with ages relative to `now`.
    ///
    /// # Errors
    /// When standard output is closed.
    pub fn print_list_at<T: TableRow>(&self, items: &[T], now: skein_common::Timestamp) -> Result<()> {
        let format = if self.terminal.quiet && self.format == OutputFormat::Table {
            OutputFormat::Name
        } else {
            self.format
        };
        Ok(self.terminal.print_list(items, format, now)?)
    }

    /// Prints one object in the format of `-o`.
    ///
    /// # Errors
    /// When standard output is closed.
    pub fn print_one<T: TableRow>(&self, item: &T) -> Result<()> {
        Ok(self.terminal.print(&output::render_one(item, self.format))?)
    }

    /// Prints an API message of this type as YAML with `-o yaml`, and otherwise as JSON.
    ///
    /// # Errors
    /// When standard output is closed.
    pub fn print_message(&self, kind: &str, message: &impl prost::Message) -> Result<()> {
        let value = output::json::of_message(kind, message);
        self.print_document(&value, || output::pretty(&value))
    }

    /// Prints a result that is not a list. `readable` takes the place of the table.
    ///
    /// # Errors
    /// When standard output is closed.
    pub fn print_document(&self, value: &Value, readable: impl FnOnce() -> String) -> Result<()> {
        Ok(self.terminal.print(&output::document(self.format, value, readable))?)
    }

    /// Whether the output is meant for people.
    pub const fn is_table(&self) -> bool {
        matches!(self.format, OutputFormat::Table | OutputFormat::Wide)
    }

    pub const fn is_json_or_yaml(&self) -> bool {
        matches!(self.format, OutputFormat::Json | OutputFormat::Yaml)
    }

    /// Writes a warning, even with `--quiet`.
    pub fn warn(&self, text: &str) {
        self.terminal.print_stderr(&format!("warning: {text}"));
    }

    /// Reports what a command changed: the object itself with `-o json|yaml|name`, otherwise a sentence.
    ///
    /// # Errors
    /// When standard output cannot be written, unless the reader closed the pipe.
    pub fn print_done<T: TableRow>(&self, item: &T, sentence: &str) -> Result<()> {
        match self.format {
            OutputFormat::Table | OutputFormat::Wide if self.terminal.quiet => Ok(()),
            OutputFormat::Table | OutputFormat::Wide => self.report(&format!("{sentence}\n")),
            OutputFormat::Json | OutputFormat::Yaml | OutputFormat::Name => {
                self.report(&output::render_one(item, self.format))
            }
        }
    }

    /// Reports a change as text.
    ///
    /// # Errors
    /// As [`App::print_done`].
    pub fn report(&self, text: &str) -> Result<()> {
        if self.reports_to_stderr.get() {
            self.terminal.note(text.trim_end());
            return Ok(());
        }
        match self.terminal.print(text) {
            Err(error) if error.kind() != io::ErrorKind::BrokenPipe => Err(error.into()),
            Ok(()) | Err(_) => Ok(()),
        }
    }

    /// Runs a command that streams until it is interrupted, and stops it when the reader closes standard output. Such a
    /// command may write nothing for hours, so it would not otherwise notice the closed pipe.
    ///
    /// # Errors
    /// When `reading` fails or standard output is closed.
    pub async fn until_stdout_closes<T>(&self, reading: impl Future<Output = Result<T>>) -> Result<T> {
        tokio::select! {
            result = reading => result,
            () = self.terminal.closed() => Err(Failure::Output(io::ErrorKind::BrokenPipe.into())),
        }
    }
}

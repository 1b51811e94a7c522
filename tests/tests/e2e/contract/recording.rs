//! Reads and writes the files of the contract: recordings, and their lists of allowed changes.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, Result, bail, ensure};
use serde_json::{Deserializer, Value};

const HEADER: &str = "Recorded from release ";
const CHECKSUM: &str = ", checksum ";
/// The only reasons for which `docs/reference/compatibility.md` allows a change.
const REASONS: [&str; 3] = ["wrong result", "security", "data loss"];
/// Longer JSON values are split into lines.
const JSON_WIDTH: usize = 110;

/// How results differ from the recorded ones, by [`Step::title`].
pub type Differences = BTreeMap<String, Vec<String>>;

pub struct Recording {
    /// Empty in a new file.
    pub release: String,
    pub checksum: String,
    pub steps: Vec<Step>,
}

pub struct Step {
    /// The comments and empty lines before the command.
    comments: String,
    pub machine: u8,
    pub command: String,
    /// `None` until the step is recorded.
    pub outcome: Option<Outcome>,
}

/// What a script can rely on. Standard error has only messages, which may change.
pub struct Outcome {
    pub code: i32,
    pub output: String,
}

impl Recording {
    pub fn parse(text: &str) -> Result<Self> {
        let header = text.lines().next().and_then(|line| line.strip_prefix(HEADER)?.split_once(CHECKSUM));
        let (mut steps, mut titles) = (Vec::<Step>::new(), BTreeSet::new());
        let (mut comments, mut output) = (String::new(), String::new());
        for line in text.lines().skip(usize::from(header.is_some())) {
            let (marker, rest) = line.split_once(' ').unwrap_or((line, ""));
            match (marker, steps.last_mut()) {
                _ if line.is_empty() || marker == "#" => comments.extend([line, "\n"]),
                (">", Some(step)) => step.command.extend(["\n", rest]),
                ("|", Some(_)) => output.extend([rest, "\n"]),
                ("exit", Some(step)) => {
                    step.outcome = Some(Outcome { code: rest.parse()?, output: std::mem::take(&mut output) });
                }
                _ => {
                    let number = marker.strip_prefix('n').and_then(|marker| marker.strip_suffix('$'));
                    let machine =
                        number.with_context(|| format!("expected `n1$ COMMAND`: {line}"))?.parse()?;
                    ensure!(output.is_empty(), "expected `exit CODE` before: {line}");
                    ensure!(titles.insert(line), "append a comment that makes this step unique: {line}");
                    let comments = std::mem::take(&mut comments);
                    steps.push(Step { comments, machine, command: rest.to_owned(), outcome: None });
                }
            }
        }
        let (release, checksum) = header.unwrap_or_default();
        Ok(Self { release: release.to_owned(), checksum: checksum.to_owned(), steps })
    }

    pub fn render(&self) -> String {
        let steps = String::from_iter(self.steps.iter().map(|step| step.comments.clone() + &step.render()));
        format!("{HEADER}{}{CHECKSUM}{}\n{steps}", self.release, self.checksum_of_steps())
    }

    /// Returns whether at most the comments were edited since the steps were recorded.
    pub fn is_intact(&self) -> bool {
        self.checksum == self.checksum_of_steps()
    }

    /// FNV-1a, because the standard library's hash can change between Rust versions.
    fn checksum_of_steps(&self) -> String {
        let bytes = self.steps.iter().flat_map(|step| step.render().into_bytes());
        let hash =
            bytes.fold(0x811c_9dc5_u32, |hash, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193));
        format!("{hash:08x}")
    }
}

impl Step {
    /// Returns the step's first line, which is unique in its recording.
    pub fn title(&self) -> String {
        format!("n{}$ {}", self.machine, self.command.lines().next().unwrap_or_default())
    }

    fn render(&self) -> String {
        let marked = |marker, line: &str| format!("{marker}{}{line}", if line.is_empty() { "" } else { " " });
        let mut lines = vec![self.title()];
        lines.extend(self.command.lines().skip(1).map(|line| marked('>', line)));
        if let Some(Outcome { code, output }) = &self.outcome {
            lines.extend(output.lines().map(|line| marked('|', line)));
            lines.push(format!("exit {code}"));
        }
        lines.join("\n") + "\n"
    }
}

impl Outcome {
    pub fn new(code: i32, output: &str) -> Self {
        let text = Self { code, output: output.lines().flat_map(|line| [line, "\n"]).collect() };
        let Some(values) = text.json() else { return text };
        Self { code, output: values.iter().map(|value| wrapped(value) + "\n").collect() }
    }

    /// Returns the output as JSON if it consists of objects and arrays.
    pub fn json(&self) -> Option<Vec<Value>> {
        let values = Deserializer::from_str(&self.output).into_iter::<Value>();
        let values = values.map(|value| value.ok().filter(|value| value.is_object() || value.is_array()));
        values.collect::<Option<Vec<_>>>().filter(|values| !values.is_empty())
    }
}

fn wrapped(value: &Value) -> String {
    let compact = value.to_string();
    let field =
        |(key, value): (&String, &Value)| format!("{}: {}", Value::from(key.as_str()), wrapped(value));
    let (open, items, close): (_, Vec<_>, _) = match value {
        Value::Object(fields) if compact.len() > JSON_WIDTH => ('{', fields.iter().map(field).collect(), '}'),
        Value::Array(items) if compact.len() > JSON_WIDTH => ('[', items.iter().map(wrapped).collect(), ']'),
        _ => return compact,
    };
    format!("{open}\n  {}\n{close}", items.join(",\n").replace('\n', "\n  "))
}

/// Parses paragraphs that each have a reason, the title of a step, and its differences.
pub fn parse_changes(text: &str) -> Result<Differences> {
    let mut listed = Differences::new();
    for entry in text.split("\n\n").map(str::trim).filter(|entry| !entry.is_empty()) {
        let lines = Vec::from_iter(entry.lines().map(str::to_owned));
        let [reason, title, differences @ ..] = &lines[..] else { bail!("incomplete entry: {entry}") };
        let reason = reason.trim().split_once(": ").filter(|(kind, _)| REASONS.contains(kind));
        ensure!(reason.is_some(), "expected `KIND: EXPLANATION` with one of {REASONS:?}: {entry}");
        ensure!(!differences.is_empty(), "no differences are listed: {entry}");
        listed.entry(title.clone()).or_default().extend_from_slice(differences);
    }
    Ok(listed)
}

pub async fn edits_and_invalid_reasons_are_rejected() -> Result<()> {
    let text = Recording::parse("# A comment.\nn1$ cat <<END\n> one\n> END\n| one\nexit 0\n")?.render();
    ensure!(Recording::parse(&text)?.render() == text);
    ensure!(Recording::parse(&text.replace("A comment", "Another"))?.is_intact());
    for (old, new) in [("exit 0", "exit 1"), ("| one", "| two"), ("> one", "> two"), ("# A", "n1$ a")] {
        ensure!(!Recording::parse(&text.replace(old, new))?.is_intact(), "{new}");
    }
    for (reason, is_valid) in [("security: A leak.", true), ("security: ", false), ("style: Nicer.", false)] {
        ensure!(parse_changes(&format!("{reason}\nn1$ a\nexit: 0 -> 1\n")).is_ok() == is_valid, "{reason}");
    }
    Ok(())
}

//! Parses YAML into a tree in which every node has its source position.
//!
//! Invariant: duplicate keys are rejected, and anchors and merge keys (`<<`) are resolved. The text size, the number of
//! values and the tree depth are bounded for any input, which prevents "billion laughs" attacks.
//!
//! Keys are always strings. See `scalar` for how other scalars are typed.

pub(crate) mod lookalikes;
pub(crate) mod scalar;

use std::collections::{BTreeMap, BTreeSet, HashMap};

use granit_parser::{Event, Parser, ScalarStyle, ScanError, Span, Tag};

use super::diagnostic::{DiagnosticReport, Severity, SourcePosition, path_of_key};

/// Larger than any hand-written file.
pub const MAX_BYTES: usize = 16 << 20;
/// Maximum size of all values with aliases expanded, plus everything that anchors refer to.
pub const MAX_EXPANDED_BYTES: usize = 32 << 20;
/// Maximum number of values, counted in the same way.
const MAX_NODES: usize = 1_000_000;
/// Compose needs a depth of 8. The limit bounds recursion.
const MAX_DEPTH: usize = 64;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct YamlNode {
    pub at: SourcePosition,
    pub value: YamlValue,
    /// How the value is merged with the same key of an earlier file, if a tag specifies this.
    pub tag: Option<MergeTag>,
}

/// Merge tags of Compose.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MergeTag {
    /// `!reset`: the key is removed.
    Reset,
    /// `!override`: the value is replaced, not merged.
    Override,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum YamlValue {
    Scalar(Scalar),
    List(Vec<YamlNode>),
    Map(Vec<YamlEntry>),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Scalar {
    pub text: String,
    /// Whether it was written without quotes, so that `1` is a number and `~` is null.
    pub plain: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct YamlEntry {
    pub key: String,
    pub key_at: SourcePosition,
    pub value: YamlNode,
}

/// An error in the text, or a part of it that is ignored.
#[derive(Debug, Clone, PartialEq, Eq)]
struct YamlProblem {
    at: SourcePosition,
    path: String,
    message: String,
}

/// The kind of file that is read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Dialect {
    /// A Compose file. `!reset` and `!override` are supported. Other tags, and all documents but the first, cause a
    /// warning, because Docker ignores them.
    Compose,
    /// Skein's own files, in which other tags and additional documents are errors.
    Own,
}

/// Parses the first document. Returns `None` if there is none; the report then contains the reason.
pub fn read(text: &str, file: usize, dialect: Dialect, report: &mut DiagnosticReport) -> Option<YamlNode> {
    let text = text.strip_prefix('\u{feff}').unwrap_or(text);
    if text.len() > MAX_BYTES {
        let message = format!("the file is {} bytes; the limit is {} MiB", text.len(), MAX_BYTES >> 20);
        report.error(SourcePosition::start_of(file), "", message);
        return None;
    }
    let options = granit_parser::options! { block_scalar_eof_without_line_feed: true };
    let mut builder = YamlTreeBuilder {
        events: Parser::new_from_str_with_options(text, options),
        file,
        dialect,
        anchors: HashMap::new(),
        kept: TreeSize::default(),
        duplicates: Vec::new(),
        ignored: Vec::new(),
    };
    let root = builder.document();
    let severity = if dialect == Dialect::Compose { Severity::Warning } else { Severity::Error };
    for YamlProblem { at, path, message } in builder.ignored {
        report.add(severity, at, &path, message);
    }
    for YamlProblem { at, path, message } in builder.duplicates {
        report.error(at, &path, message);
    }
    match root {
        Ok(Some(root)) => Some(root),
        Ok(None) => {
            report.error_of(file, "the file is empty");
            None
        }
        Err(YamlProblem { at, path, message }) => {
            // An invisible character may have caused the error, which the parser does not mention.
            let (at, message) = lookalikes::near(text, at).unwrap_or((at, message));
            report.error(at, &path, message);
            None
        }
    }
}

/// The current position in the tree that is being built.
struct TreePosition {
    path: String,
    depth: usize,
}

impl TreePosition {
    fn key(&self, key: &str) -> Self {
        Self { path: path_of_key(&self.path, key), depth: self.depth + 1 }
    }

    fn item(&self, position: usize) -> Self {
        Self { path: format!("{}[{position}]", self.path), depth: self.depth + 1 }
    }
}

/// A node and its size, which every alias to it adds again.
#[derive(Clone)]
struct SizedNode {
    node: YamlNode,
    size: TreeSize,
}

/// The size of a tree.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct TreeSize {
    nodes: usize,
    /// Total size of all strings.
    bytes: usize,
    depth: usize,
}

impl TreeSize {
    const fn of(text: &str) -> Self {
        Self { nodes: 1, bytes: text.len(), depth: 1 }
    }

    /// Adds the size of a subtree.
    fn add_subtree(&mut self, inner: Self) {
        self.nodes = self.nodes.saturating_add(inner.nodes);
        self.bytes = self.bytes.saturating_add(inner.bytes);
        self.depth = self.depth.max(inner.depth + 1);
    }
}

struct YamlTreeBuilder<'a, P: Iterator<Item = Result<(Event<'a>, Span), ScanError>>> {
    events: P,
    file: usize,
    dialect: Dialect,
    anchors: HashMap<usize, SizedNode>,
    /// Size of everything that is kept: the tree, and a copy of what each anchor refers to.
    kept: TreeSize,
    duplicates: Vec<YamlProblem>,
    ignored: Vec<YamlProblem>,
}

impl<'a, P: Iterator<Item = Result<(Event<'a>, Span), ScanError>>> YamlTreeBuilder<'a, P> {
    fn next(&mut self) -> Result<(Event<'a>, Span), YamlProblem> {
        match self.events.next() {
            Some(Ok(event)) => Ok(event),
            Some(Err(error)) => {
                let marker = error.marker();
                Err(YamlProblem {
                    at: SourcePosition {
                        file: self.file,
                        line: marker.line().max(1),
                        column: marker.col() + 1,
                    },
                    path: String::new(),
                    message: format!("not valid YAML: {}", error.info()),
                })
            }
            None => Ok((Event::StreamEnd, Span::default())),
        }
    }

    /// Parses the first document. Later ones are not parsed.
    fn document(&mut self) -> Result<Option<YamlNode>, YamlProblem> {
        let mut root = None;
        loop {
            match self.next()? {
                (Event::StreamStart | Event::DocumentEnd, _) => {}
                (Event::StreamEnd, _) => return Ok(root),
                (Event::DocumentStart(..), span) => {
                    if root.is_some() {
                        let message =
                            "a second document starts here: everything from this line on is ignored";
                        self.ignored.push(problem(self.file, span, message));
                        return Ok(root);
                    }
                }
                (event, span) => {
                    root =
                        Some(self.node(event, span, &TreePosition { path: String::new(), depth: 0 })?.node);
                }
            }
        }
    }

    fn node(&mut self, event: Event<'a>, span: Span, place: &TreePosition) -> Result<SizedNode, YamlProblem> {
        let at = position(self.file, span);
        let (anchor, value, size, tag) = match event {
            Event::Alias(anchor) => {
                let file = self.file;
                let wrong = || problem(file, span, "this alias refers to a value that contains it");
                let size = self.anchors.get(&anchor).map(|known| known.size).ok_or_else(wrong)?;
                // The limit is checked before the copy is made.
                self.keep(size, place.depth, span)?;
                return self.anchors.get(&anchor).cloned().ok_or_else(wrong);
            }
            Event::Scalar(text, style, anchor, tag) => {
                let size = TreeSize::of(&text);
                self.keep(size, place.depth, span)?;
                let (tag, is_text) = self.tag(tag.as_deref(), span, place);
                let plain = style == ScalarStyle::Plain && !is_text;
                (anchor, YamlValue::Scalar(Scalar { text: text.into_owned(), plain }), size, tag)
            }
            Event::SequenceStart(_, anchor, tag) => {
                self.keep(TreeSize::of(""), place.depth, span)?;
                let (tag, _) = self.tag(tag.as_deref(), span, place);
                let (items, size) = self.list(place)?;
                (anchor, YamlValue::List(items), size, tag)
            }
            Event::MappingStart(_, anchor, tag) => {
                self.keep(TreeSize::of(""), place.depth, span)?;
                let (tag, _) = self.tag(tag.as_deref(), span, place);
                let (entries, size) = self.map(place)?;
                (anchor, YamlValue::Map(entries), size, tag)
            }
            other => return Err(problem(self.file, span, &format!("not valid YAML: unexpected {other:?}"))),
        };
        let built = SizedNode { node: YamlNode { at, value, tag }, size };
        if anchor != 0 {
            self.keep(size, place.depth, span)?;
            self.anchors.insert(anchor, built.clone());
        }
        Ok(built)
    }

    /// Returns a tag's merge rule, and whether the tag forces a scalar to be a string. Standard YAML tags have no other
    /// effect.
    fn tag(&mut self, tag: Option<&Tag>, span: Span, place: &TreePosition) -> (Option<MergeTag>, bool) {
        let Some(tag) = tag else { return (None, false) };
        let name = tag.to_string();
        match (tag.core_suffix(), name.as_str(), self.dialect) {
            (Some("str"), _, _) => (None, true),
            (Some("int" | "float" | "bool" | "null" | "seq" | "map"), _, _) => (None, false),
            (_, "!reset", Dialect::Compose) => (Some(MergeTag::Reset), true),
            (_, "!override", Dialect::Compose) => (Some(MergeTag::Override), false),
            _ => {
                let message = format!("the tag {name} is ignored: it has no meaning here");
                self.ignored
                    .push(YamlProblem { path: place.path.clone(), ..problem(self.file, span, &message) });
                (None, true)
            }
        }
    }

    fn keep(&mut self, size: TreeSize, depth: usize, span: Span) -> Result<(), YamlProblem> {
        self.kept.nodes = self.kept.nodes.saturating_add(size.nodes);
        self.kept.bytes = self.kept.bytes.saturating_add(size.bytes);
        let message = if self.kept.nodes > MAX_NODES {
            format!("the file exceeds the limit of {MAX_NODES} values when its aliases are expanded")
        } else if self.kept.bytes > MAX_EXPANDED_BYTES {
            let limit = MAX_EXPANDED_BYTES >> 20;
            format!("the file exceeds the limit of {limit} MiB of text when its aliases are expanded")
        } else if depth + size.depth > MAX_DEPTH {
            format!("values exceed the nesting limit of {MAX_DEPTH} levels")
        } else {
            return Ok(());
        };
        Err(problem(self.file, span, &message))
    }

    fn list(&mut self, place: &TreePosition) -> Result<(Vec<YamlNode>, TreeSize), YamlProblem> {
        let (mut items, mut size) = (Vec::new(), TreeSize::of(""));
        loop {
            match self.next()? {
                (Event::SequenceEnd, _) => return Ok((items, size)),
                (event, span) => {
                    let item = self.node(event, span, &place.item(items.len()))?;
                    size.add_subtree(item.size);
                    items.push(item.node);
                }
            }
        }
    }

    fn map(&mut self, place: &TreePosition) -> Result<(Vec<YamlEntry>, TreeSize), YamlProblem> {
        let (mut entries, mut merges, mut size) = (Vec::<YamlEntry>::new(), Vec::new(), TreeSize::of(""));
        let mut seen = BTreeMap::<String, SourcePosition>::new();
        loop {
            let (event, span) = self.next()?;
            if matches!(event, Event::MappingEnd) {
                merge(&mut entries, merges, self.file, span)?;
                return Ok((entries, size));
            }
            let key = self.node(event, span, &place.key("?"))?;
            let YamlValue::Scalar(Scalar { text, plain }) = key.node.value else {
                return Err(problem(self.file, span, "a key must be a string, not a list or a map"));
            };
            let (event, span) = self.next()?;
            let value = self.node(event, span, &place.key(&text))?;
            size.add_subtree(key.size);
            size.add_subtree(value.size);
            if plain && text == "<<" {
                merges.push(value.node);
            } else if let Some(first) = seen.get(&text) {
                self.duplicates.push(YamlProblem {
                    at: key.node.at,
                    path: place.key(&text).path,
                    message: format!("duplicate key; first defined on line {}", first.line),
                });
            } else {
                seen.insert(text.clone(), key.node.at);
                entries.push(YamlEntry { key: text, key_at: key.node.at, value: value.node });
            }
        }
    }
}

/// Adds the keys of merged maps that are not set yet. If several maps have a key, the first one wins.
fn merge(
    entries: &mut Vec<YamlEntry>,
    merges: Vec<YamlNode>,
    file: usize,
    span: Span,
) -> Result<(), YamlProblem> {
    let wrong =
        || problem(file, span, "<< takes a map or a list of maps, usually an alias such as *defaults");
    let mut known: BTreeSet<String> = entries.iter().map(|entry| entry.key.clone()).collect();
    for merged in merges {
        let maps = match merged.value {
            YamlValue::Map(_) => vec![merged],
            YamlValue::List(items) => items,
            YamlValue::Scalar(_) => return Err(wrong()),
        };
        for map in maps {
            let YamlValue::Map(others) = map.value else { return Err(wrong()) };
            entries.extend(others.into_iter().filter(|other| known.insert(other.key.clone())));
        }
    }
    Ok(())
}

fn position(file: usize, span: Span) -> SourcePosition {
    SourcePosition { file, line: span.start.line().max(1), column: span.start.col() + 1 }
}

fn problem(file: usize, span: Span, message: &str) -> YamlProblem {
    YamlProblem { at: position(file, span), path: String::new(), message: message.to_owned() }
}

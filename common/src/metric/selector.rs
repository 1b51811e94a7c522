//! Time series selectors in Prometheus syntax: `name{label="value", other=~"a|b"}`.
//!
//! Invariant: a missing label equals the empty string. A pattern must match the whole value.

use std::{fmt, str::FromStr, sync::Arc};

use super::{MetricLabels, exposition::EscapedLabelValue};

/// The label that holds the name of a series.
pub const NAME_LABEL: &str = "__name__";
/// Maximum number of characters in a pattern.
const MAX_PATTERN: usize = 1_000;
const MAX_MATCHERS: usize = 32;

/// Selects series by name and labels.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct SeriesSelector {
    /// Empty = any name.
    pub name: String,
    /// All must match.
    pub matchers: Vec<LabelMatcher>,
}

/// A condition on one label.
#[derive(Debug, Clone)]
pub struct LabelMatcher {
    label: String,
    op: MatchOp,
    value: String,
    /// Set for the two operators that match patterns.
    pattern: Option<Arc<regex_lite::Regex>>,
}

/// How the value of a label is compared.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum MatchOp {
    Equal,
    NotEqual,
    Matches,
    NotMatches,
}

/// Why a string is not a valid selector.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("column {column}: {reason}")]
pub struct ParseSelectorError {
    /// From 1.
    pub column: usize,
    pub reason: String,
}

// Parsers try them in this order, because `=~` begins with `=`.
named!(MatchOp { Matches: "=~", NotMatches: "!~", NotEqual: "!=", Equal: "=" });

impl LabelMatcher {
    /// # Errors
    /// The error in the pattern.
    pub fn new(label: impl Into<String>, op: MatchOp, value: impl Into<String>) -> Result<Self, String> {
        let (label, value) = (label.into(), value.into());
        let pattern = match op {
            MatchOp::Equal | MatchOp::NotEqual => None,
            MatchOp::Matches | MatchOp::NotMatches if value.len() > MAX_PATTERN => {
                return Err(format!("a pattern can have at most {MAX_PATTERN} characters"));
            }
            MatchOp::Matches | MatchOp::NotMatches => {
                let whole = crate::pattern::compile(&format!("^(?:{value})$"));
                Some(Arc::new(whole.map_err(|error| format!("{value:?} is not a valid regex: {error}"))?))
            }
        };
        Ok(Self { label, op, value, pattern })
    }

    #[must_use]
    pub fn label(&self) -> &str {
        &self.label
    }

    #[must_use]
    pub fn value(&self) -> &str {
        &self.value
    }

    #[must_use]
    pub const fn op(&self) -> MatchOp {
        self.op
    }

    /// Whether a label with this value matches; "" = the label is missing.
    #[must_use]
    pub fn holds(&self, value: &str) -> bool {
        let fits = self.pattern.as_ref().map_or(self.value == value, |pattern| pattern.is_match(value));
        fits == matches!(self.op, MatchOp::Equal | MatchOp::Matches)
    }
}

impl PartialEq for LabelMatcher {
    fn eq(&self, other: &Self) -> bool {
        (&self.label, self.op, &self.value) == (&other.label, other.op, &other.value)
    }
}

impl Eq for LabelMatcher {}

impl fmt::Display for LabelMatcher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}\"{}\"", self.label, self.op, EscapedLabelValue(&self.value))
    }
}

impl SeriesSelector {
    /// Selects all series with this name.
    #[must_use]
    pub fn named(name: impl Into<String>) -> Self {
        Self { name: name.into(), matchers: Vec::new() }
    }

    /// Whether the selector matches this series.
    #[must_use]
    pub fn selects(&self, name: &str, labels: &MetricLabels) -> bool {
        self.selects_name(name) && self.selects_labels(labels)
    }

    /// Whether the selector can match series with this name.
    #[must_use]
    pub fn selects_name(&self, name: &str) -> bool {
        let mut of_name = self.matchers.iter().filter(|matcher| matcher.label == NAME_LABEL);
        (self.name.is_empty() || self.name == name) && of_name.all(|matcher| matcher.holds(name))
    }

    /// Whether the labels match, whatever the name is.
    #[must_use]
    pub fn selects_labels(&self, labels: &MetricLabels) -> bool {
        let mut of_labels = self.matchers.iter().filter(|matcher| matcher.label != NAME_LABEL);
        of_labels.all(|matcher| matcher.holds(labels.get(&matcher.label).unwrap_or_default()))
    }
}

impl fmt::Display for SeriesSelector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)?;
        if self.matchers.is_empty() {
            return Ok(());
        }
        let matchers: Vec<String> = self.matchers.iter().map(ToString::to_string).collect();
        write!(f, "{{{}}}", matchers.join(","))
    }
}

impl FromStr for SeriesSelector {
    type Err = ParseSelectorError;

    fn from_str(text: &str) -> Result<Self, ParseSelectorError> {
        let mut reader = SelectorParser { text, at: 0 };
        let selector = reader.selector()?;
        reader.space();
        match reader.rest().chars().next() {
            None => Ok(selector),
            Some(letter) => Err(reader.error(format!("unexpected {letter:?}"))),
        }
    }
}

/// Reads the string whose opening quote starts `text`. Returns its value and its length in `text`, or `None` if it is
/// unterminated.
#[must_use]
pub fn unquote(text: &str) -> Option<(String, usize)> {
    let mut letters = text.char_indices();
    let (_, quote) = letters.next()?;
    let mut value = String::new();
    loop {
        match letters.next()? {
            (at, letter) if letter == quote => return Some((value, at + 1)),
            (_, '\\') => match letters.next()?.1 {
                'n' => value.push('\n'),
                't' => value.push('\t'),
                letter @ ('\\' | '"' | '\'') => value.push(letter),
                // Patterns often contain escapes such as `\d`. They are passed on unchanged.
                letter => value.extend(['\\', letter]),
            },
            (_, letter) => value.push(letter),
        }
    }
}

/// A position in the text.
struct SelectorParser<'a> {
    text: &'a str,
    at: usize,
}

impl<'a> SelectorParser<'a> {
    fn rest(&self) -> &'a str {
        self.text.get(self.at..).unwrap_or_default()
    }

    fn error(&self, reason: impl Into<String>) -> ParseSelectorError {
        let before = self.text.get(..self.at).unwrap_or_default();
        ParseSelectorError { column: before.chars().count() + 1, reason: reason.into() }
    }

    fn space(&mut self) {
        self.at += self.rest().len() - self.rest().trim_start().len();
    }

    fn takes(&mut self, token: &str) -> bool {
        self.space();
        let is_there = self.rest().starts_with(token);
        self.at += if is_there { token.len() } else { 0 };
        is_there
    }

    fn word(&mut self, allowed: &str) -> &'a str {
        self.space();
        let is_part = |c: char| c.is_ascii_alphanumeric() || allowed.contains(c);
        let rest = self.rest();
        let end = rest.find(|c: char| !is_part(c)).unwrap_or(rest.len());
        let word = rest.get(..end).unwrap_or_default();
        if word.starts_with(|c: char| c.is_ascii_digit()) {
            return "";
        }
        self.at += end;
        word
    }

    fn selector(&mut self) -> Result<SeriesSelector, ParseSelectorError> {
        let mut selector = SeriesSelector::named(self.word("_:"));
        if self.takes("{") {
            while !self.takes("}") {
                selector.matchers.push(self.matcher()?);
                if selector.matchers.len() > MAX_MATCHERS {
                    return Err(self.error(format!("more than {MAX_MATCHERS} labels")));
                }
                if !self.takes(",") && !self.rest().starts_with('}') {
                    return Err(self.error("expected `,` or `}`"));
                }
            }
        }
        if selector.name.is_empty() && selector.matchers.is_empty() {
            return Err(self.error("expected a name or {label=\"value\"}"));
        }
        Ok(selector)
    }

    fn matcher(&mut self) -> Result<LabelMatcher, ParseSelectorError> {
        let label = self.word("_");
        if label.is_empty() {
            return Err(self.error("expected a label name"));
        }
        let Some(op) = MatchOp::ALL.into_iter().find(|op| self.takes(op.name())) else {
            return Err(self.error("expected one of = != =~ !~"));
        };
        self.space();
        let start = self.at;
        let value = self.quoted()?;
        LabelMatcher::new(label, op, value)
            .map_err(|reason| SelectorParser { text: self.text, at: start }.error(reason))
    }

    fn quoted(&mut self) -> Result<String, ParseSelectorError> {
        if !self.rest().starts_with(['"', '\'']) {
            return Err(self.error("expected a quoted value"));
        }
        let (value, length) = unquote(self.rest()).ok_or_else(|| self.error("unterminated string"))?;
        self.at += length;
        Ok(value)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn selects_as_prometheus_does() {
        let labels = MetricLabels::from([("service", "shop_web"), ("node", "n1")]);
        for (text, expected) in [
            ("up", true),
            ("down", false),
            ("up{}", true),
            ("up{service=\"shop_web\"}", true),
            ("up{service='shop_web', node!=\"n2\",}", true),
            ("up{service=~\"shop\"}", false),
            ("up{service=~\"shop_.*|x\"}", true),
            ("up{service!~\"shop_.*\"}", false),
            ("up{zone=\"\"}", true),
            ("up{zone!=\"\"}", false),
            ("up{node=~\"n\\d\"}", true),
            (" { __name__ =~ \"u.\" , node = \"n1\" } ", true),
            ("{node=\"n1\"}", true),
        ] {
            let selector: SeriesSelector = text.parse().expect(text);
            assert_eq!(selector.selects("up", &labels), expected, "{text}");
            assert_eq!(selector.to_string().parse(), Ok(selector), "{text}");
        }
    }

    #[test]
    fn parse_error_reports_its_column() {
        for (text, column, reason) in [
            ("", 1, "a name"),
            ("{}", 3, "a name"),
            ("up{", 4, "a label name"),
            ("up{a}", 5, "one of = != =~ !~"),
            ("up{a=b}", 6, "a quoted value"),
            ("up{a=\"b", 6, "unterminated string"),
            ("up{a=~\"(\"}", 7, "not a valid regex"),
            ("up{a=\"b\" c=\"d\"}", 10, "`,` or `}`"),
            ("up + 1", 4, "unexpected '+'"),
            ("9up", 1, "a name"),
            ("é", 1, "a name"),
        ] {
            let error = text.parse::<SeriesSelector>().expect_err(text);
            assert!(error.column == column && error.reason.contains(reason), "{text}: {error}");
        }
        let long = format!("up{{a=~\"{}\"}}", "x".repeat(MAX_PATTERN + 1));
        assert!(long.parse::<SeriesSelector>().is_err());
    }
}

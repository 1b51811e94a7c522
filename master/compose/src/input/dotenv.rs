//! Parses environment files: `.env` as Compose does, and `env_file` as `docker stack deploy` does.
//!
//! The two formats differ. `.env` supports quotes, escapes, inline comments and `${...}`. In a stack's `env_file`,
//! every line is taken literally, including quotes.

use std::collections::BTreeMap;

use super::substitute_variables;
use crate::budget::{Budget, VALUE_BYTES};

/// A bare carriage return also ends a line, except in a quoted value.
const LINE_ENDS: [char; 2] = ['\n', '\r'];

/// A line that cannot be parsed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BadLine {
    pub line: usize,
    pub message: String,
}

/// The content of a `.env` file.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Dotenv {
    pub variables: BTreeMap<String, String>,
    /// Invalid lines. They are skipped, and the lines after them are still read.
    pub bad_lines: Vec<BadLine>,
}

/// Parses a `.env` file as `docker compose` does. Variables in `outer`, the environment of the process, take precedence
/// in substitutions. The result is incomplete if the budget runs out.
pub fn parse_dotenv<'v>(text: &str, outer: &dyn Fn(&str) -> Option<&'v String>, budget: &Budget) -> Dotenv {
    let text = text.strip_prefix('\u{feff}').unwrap_or(text);
    let mut found = Dotenv::default();
    let mut rest = text;
    // The last invalid line, and the text from its start.
    let (mut line, mut counted) = (1, text);
    loop {
        rest = rest.trim_start();
        if rest.is_empty() {
            return found;
        }
        if rest.starts_with('#') {
            rest = after_line(rest);
            continue;
        }
        if budget.charge(VALUE_BYTES).is_none() {
            return found;
        }
        let inherited = |name: &str| budget.copy(outer(name)?).cloned();
        let lookup =
            |name: &str| inherited(name).or_else(|| budget.copy(found.variables.get(name)?).cloned());
        match statement(rest, &inherited, &lookup) {
            Ok(DotenvStatement { name, value, rest: left }) => {
                found.variables.extend(value.map(|value| (name, value)));
                rest = left;
            }
            Err(message) => {
                line += lines(&counted[..counted.len() - rest.len()]).count() - 1;
                counted = rest;
                found.bad_lines.push(BadLine { line, message });
                rest = after_line(rest);
            }
        }
    }
}

/// One variable and the text after it.
struct DotenvStatement<'t> {
    name: String,
    value: Option<String>,
    rest: &'t str,
}

pub fn lines(text: &str) -> impl Iterator<Item = &str> {
    text.split("\r\n").flat_map(|part| part.split(LINE_ENDS))
}

fn after_line(text: &str) -> &str {
    text.split_once(LINE_ENDS).map_or("", |(_, rest)| rest)
}

fn statement<'t>(
    text: &'t str,
    inherited: &dyn Fn(&str) -> Option<String>,
    lookup: &dyn Fn(&str) -> Option<String>,
) -> Result<DotenvStatement<'t>, String> {
    let exported = text.strip_prefix("export").filter(|rest| rest.starts_with([' ', '\t']));
    let text = exported.map_or(text, str::trim_start);
    let end = text.find(['=', ':', '\n', '\r']).unwrap_or(text.len());
    let name = checked_name(&text[..end])?;
    let Some(value) = text[end..].strip_prefix(['=', ':']) else {
        // A name without a value takes its value from the environment.
        return Ok(DotenvStatement { value: inherited(&name), name, rest: &text[end..] });
    };
    let value = value.trim_start_matches(|c: char| c.is_whitespace() && !LINE_ENDS.contains(&c));
    let substitute = |template: &str| {
        substitute_variables::substitute(template, true, lookup)
            .map(|done| done.text)
            .map_err(|error| error.to_string())
    };
    let Some(quote) = value.chars().next().filter(|first| ['"', '\''].contains(first)) else {
        let (line, rest) = value.split_at(value.find(LINE_ENDS).unwrap_or(value.len()));
        // A # starts a comment only after a space, so a value may begin with #.
        let line = line.split_once(" #").map_or(line, |(value, _)| value);
        return Ok(DotenvStatement { name, value: Some(substitute(line.trim_end())?), rest });
    };
    let (body, rest) =
        quoted(&value[1..], quote).ok_or_else(|| format!("the closing quote ({quote}) is missing"))?;
    let value = if quote == '"' { substitute(&unescape(&body))? } else { body };
    Ok(DotenvStatement { name, value: Some(value), rest })
}

fn checked_name(text: &str) -> Result<String, String> {
    let name = text.trim_end();
    if name.chars().all(|c| c.is_alphanumeric() || "_.-[]".contains(c)) {
        Ok(name.to_owned())
    } else {
        Err(format!("{name:?} is not a valid variable name: use NAME=VALUE"))
    }
}

/// Returns the text up to the closing quote, and the text after it. A backslash is literal unless it precedes the quote
/// character.
fn quoted(text: &str, quote: char) -> Option<(String, &str)> {
    let (mut body, mut is_escaped) = (String::new(), false);
    for (position, c) in text.char_indices() {
        if c == quote && !is_escaped {
            return Some((body, &text[position + c.len_utf8()..]));
        }
        if c == '\\' && !is_escaped {
            is_escaped = true;
            continue;
        }
        if is_escaped && c != quote {
            body.push('\\');
        }
        is_escaped = false;
        body.push(c);
    }
    None
}

/// Expands shell escape sequences and keeps all others. `\$` becomes `$$`, which interpolation turns into a dollar
/// sign.
fn unescape(body: &str) -> String {
    let mut text = String::new();
    let mut rest = body.chars();
    while let Some(c) = rest.next() {
        if c != '\\' {
            text.push(c);
            continue;
        }
        match rest.next() {
            Some('a') => text.push('\u{7}'),
            Some('b') => text.push('\u{8}'),
            Some('f') => text.push('\u{c}'),
            Some('n') => text.push('\n'),
            Some('r') => text.push('\r'),
            Some('t') => text.push('\t'),
            Some('v') => text.push('\u{b}'),
            Some('$') => text.push_str("$$"),
            Some(other @ ('"' | '\\')) => text.push(other),
            Some('0') => {
                let digits: String = rest.clone().take(3).take_while(|c| c.is_digit(8)).collect();
                match u8::from_str_radix(&digits, 8) {
                    Ok(code) if digits.len() == 3 => {
                        text.push(char::from(code));
                        rest.nth(2);
                    }
                    _ => text.push_str("\\0"),
                }
            }
            Some(other) => text.extend(['\\', other]),
            None => text.push('\\'),
        }
    }
    text
}

/// Returns the lines of an `env_file`: the name, and the value if there is a `=`.
///
/// # Errors
/// The first line that cannot be parsed.
pub fn parse_env_file(text: &str) -> Result<Vec<(String, Option<String>)>, BadLine> {
    let text = text.strip_prefix('\u{feff}').unwrap_or(text);
    let mut found = Vec::new();
    for (position, line) in lines(text).enumerate() {
        let bad = |message: String| BadLine { line: position + 1, message };
        let line = line.trim_start();
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let (name, value) = match line.split_once('=') {
            Some((name, value)) => (name, Some(value.to_owned())),
            None => (line, None),
        };
        if name.is_empty() {
            return Err(bad("the variable name is missing before the =".to_owned()));
        }
        if name.contains([' ', '\t']) {
            return Err(bad(format!("{name:?} is not a valid variable name: it contains whitespace")));
        }
        found.push((name.to_owned(), value));
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_dotenv(text: &str, outer: &BTreeMap<String, String>) -> Dotenv {
        super::parse_dotenv(text, &|name| outer.get(name), &Budget::default())
    }

    fn value(text: &str, name: &str) -> Option<String> {
        let outer = BTreeMap::from([("HOME".to_owned(), "/users/ann".to_owned())]);
        let Dotenv { variables, bad_lines } = parse_dotenv(text, &outer);
        assert_eq!(bad_lines, [], "{text}");
        variables.get(name).cloned()
    }

    /// These cases correspond to the tests of Compose itself.
    #[test]
    fn dotenv_parsing_matches_compose() {
        for (line, expected) in [
            ("X=1", "1"),
            ("X = 1", "1"),
            ("  X=1 ", "1"),
            ("export X=1", "1"),
            ("export\tX=1", "1"),
            ("X: 1", "1"),
            ("X: a=b", "a=b"),
            ("X=1:b", "1:b"),
            ("X=a=", "a="),
            ("X=", ""),
            ("X=two words  # not this", "two words"),
            ("X=a #", "a"),
            ("X=a#b", "a#b"),
            ("X=#ff0000", "#ff0000"),
            ("X=#Secret1 # a comment", "#Secret1"),
            ("X=\"#a\"", "#a"),
            ("X=\"a#b\"#c", "a#b"),
            ("X='a' # b", "a"),
            ("X='$HOME \\n'", "$HOME \\n"),
            ("X='Let\\'s go'", "Let's go"),
            ("X=\"'a'\"", "'a'"),
            ("X=\"\\\"a\\\"\"", "\"a\""),
            ("X=\"a\\nb\\tc\"", "a\nb\tc"),
            ("X=a\\tb", "a\\tb"),
            ("X=\"\\0123\\x07\\ \"", "S\\x07\\ "),
            ("X=\"a\\\\\"", "a\\"),
            ("X=\"one\ntwo\"", "one\ntwo"),
            ("X=\"\\$HOME \\${HOME}\"", "$HOME ${HOME}"),
            ("X=$HOME/x", "/users/ann/x"),
            ("A=1\nB=${A}_2\nX=$B", "1_2"),
            ("X=${NONE}", ""),
            ("HOME=/other\nX=$HOME", "/users/ann"),
            ("X=\r\nY=1", ""),
        ] {
            assert_eq!(value(line, "X").as_deref(), Some(expected), "{line}");
        }
        assert_eq!(value("HOME\n", "HOME").as_deref(), Some("/users/ann"));
        assert_eq!(value("NONE\nX=1", "NONE"), None);
        for name in ["VAR.WITH.DOTS", "VAR-WITH-DASHES", "1ST", "exportX"] {
            assert_eq!(value(&format!("{name}=1"), name).as_deref(), Some("1"));
        }
    }

    #[test]
    fn invalid_dotenv_line_does_not_affect_other_lines() {
        for (text, line) in [
            ("A=1\n(B)=2\nC=3", 2),
            ("A=1\n\n#\nX=\"open\nC=3", 4),
            ("A=1\nX=${\nC=3", 2),
            ("A=1\na b=1\nC=3", 2),
            ("A=1\nlol$wut\nC=3", 2),
        ] {
            let Dotenv { variables, bad_lines } = parse_dotenv(text, &BTreeMap::new());
            assert_eq!(bad_lines.iter().map(|bad| bad.line).collect::<Vec<_>>(), [line], "{text}");
            let values: Vec<_> = variables.values().map(String::as_str).collect();
            assert_eq!(values, ["1", "3"], "{text}");
        }
    }

    #[test]
    fn env_file_lines_are_literal() {
        let found = parse_env_file("\u{feff}A=\"quoted\" # kept\n  B=x=y\n#no\nC\n").unwrap();
        let expected = [("A", Some("\"quoted\" # kept")), ("B", Some("x=y")), ("C", None)];
        let expected = expected.map(|(name, value)| (name.to_owned(), value.map(str::to_owned)));
        assert_eq!(found, expected);
        assert_eq!(parse_env_file("A=1\n=x").unwrap_err().line, 2);
        assert_eq!(parse_env_file("A B=1").unwrap_err().line, 1);
    }

    #[test]
    fn all_line_endings_mean_the_same() {
        let (text, outer) = ("# note\nA=1\nB=\nC\n\nD=4\n", &BTreeMap::new());
        for text in [text.to_owned(), format!("{text}bad name=5\nE=6\n\n(F)=7")] {
            for other in ["\r", "\r\n"].map(|end| text.replace('\n', end)) {
                assert_eq!(parse_dotenv(&other, outer), parse_dotenv(&text, outer));
                assert_eq!(parse_env_file(&other), parse_env_file(&text));
            }
        }
        assert_eq!(value("A='1\r2'\rB=3", "A").unwrap(), "1\r2");
    }
}

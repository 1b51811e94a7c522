//! Checks the page of limits in the manual against the source. A comment in each row names the constant, and the source
//! must contain the quoted message.

use std::{fs, path::Path};

const PAGE: &str = "docs/reference/limits.md";
/// The crates that contain the messages.
const CRATES: &[&str] = &[
    "common/src",
    "proto/src",
    "master/src",
    "master/state/src",
    "master/planner/src",
    "master/autoscaler/src",
    "master/metrics/src",
    "agent/src",
    "agent/balancer/src",
    "cli/src",
    "master/compose/src",
    "cli/output/src",
    "cli/simulate/src",
    "master/consensus/src",
];

fn read(path: &str) -> String {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    fs::read_to_string(root.join(path)).unwrap_or_default()
}

/// The value of a limit: a number (of things or bytes), or milliseconds.
#[derive(Debug, PartialEq)]
enum LimitValue {
    Number(u64),
    Millis(u64),
}

/// `12`, `1_000`, `2 * 1024 * 1024`, `1 << 20`, `Duration::from_secs(30)`.
fn evaluate(text: &str) -> Option<LimitValue> {
    let text = text.trim();
    for (unit, millis) in [("millis", 1), ("secs", 1_000), ("mins", 60_000), ("hours", 3_600_000)] {
        if let Some(rest) = text.strip_prefix(&format!("Duration::from_{unit}(")) {
            return Some(LimitValue::Millis(number(rest.strip_suffix(')')?)? * millis));
        }
    }
    number(text).map(LimitValue::Number)
}

fn number(text: &str) -> Option<u64> {
    if let Some((left, right)) = text.split_once("<<") {
        return Some(number(left)? << number(right)?);
    }
    text.split('*').map(|factor| factor.trim().replace('_', "").parse::<u64>().ok()).product()
}

fn constant(source: &str, name: &str) -> Option<LimitValue> {
    let (_, rest) = source.split_once(&format!("const {name}: "))?;
    let (declaration, _) = rest.split_once(';')?;
    evaluate(declaration.split_once('=')?.1)
}

/// Parses `100,000`, `256 KiB` or `30 s`. Further words only describe what is counted.
fn parse_documented_value(cell: &str) -> Option<LimitValue> {
    let mut words = cell.split_whitespace();
    let count: u64 = words.next()?.replace(',', "").parse().ok()?;
    Some(match words.next() {
        Some("KiB") => LimitValue::Number(count << 10),
        Some("MiB") => LimitValue::Number(count << 20),
        Some("ms") => LimitValue::Millis(count),
        Some("s") => LimitValue::Millis(count * 1_000),
        Some("min") => LimitValue::Millis(count * 60_000),
        Some("h") => LimitValue::Millis(count * 3_600_000),
        _ => LimitValue::Number(count),
    })
}

/// Returns all string literals. Continued lines are joined.
fn literals(source: &str) -> Vec<String> {
    let (mut found, mut chars) = (Vec::new(), source.chars().peekable());
    while let Some(char) = chars.next() {
        match char {
            '/' if chars.peek() == Some(&'/') => _ = chars.by_ref().find(|char| *char == '\n'),
            // A quote in a character literal.
            '\'' if chars.peek() == Some(&'"') => _ = chars.next(),
            '"' => {
                let mut text = String::new();
                while let Some(char) = chars.next().filter(|char| *char != '"') {
                    match char {
                        '\\' if chars.peek() == Some(&'\n') => {
                            while chars.next_if(|char| char.is_whitespace()).is_some() {}
                        }
                        '\\' => text.extend(chars.next()),
                        _ => text.push(char),
                    }
                }
                found.push(text);
            }
            _ => {}
        }
    }
    found
}

/// Returns the constant parts of a string between its placeholders.
fn fixed(text: &str, opens: char, closes: char) -> Vec<String> {
    let mut pieces = vec![String::new()];
    let mut is_filled = false;
    for char in text.chars() {
        if char == opens && !is_filled {
            is_filled = opens != closes;
            pieces.push(String::new());
        } else if char == closes {
            is_filled = false;
        } else if !is_filled {
            pieces.last_mut().expect("a piece").push(char);
        }
    }
    pieces
}

fn messages() -> Vec<Vec<String>> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let mut folders: Vec<_> = CRATES.iter().map(|folder| root.join(folder)).collect();
    let mut found = Vec::new();
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder).expect("a folder").flatten() {
            if entry.path().is_dir() {
                folders.push(entry.path());
            } else if let Ok(text) = fs::read_to_string(entry.path()) {
                found.extend(literals(&text).iter().map(|text| fixed(text, '{', '}')));
            }
        }
    }
    found
}

#[test]
fn documented_limits_match_the_code() {
    let (page, messages) = (read(PAGE), messages());
    let mut wrong = Vec::new();
    let mut rows = 0;
    for line in page.lines().filter(|line| line.starts_with("| ") && line.contains("<!--")) {
        rows += 1;
        let cells: Vec<&str> = line.split('|').map(str::trim).collect();
        let mark = line.split_once("<!-- ").and_then(|(_, rest)| rest.split_once(" -->"));
        let (Some((path, name)), [_, _, value, reason, message, _]) =
            (mark.and_then(|(mark, _)| mark.split_once(' ')), cells.as_slice())
        else {
            wrong.push(format!("a row has four cells and names a file and a constant: {line}"));
            continue;
        };
        match (constant(&read(path), name), parse_documented_value(value)) {
            (Some(is), Some(told)) if is == told => {}
            (is, told) => wrong.push(format!("{path} {name} is {is:?}, the page says {told:?}")),
        }
        if reason.is_empty() {
            wrong.push(format!("{path} {name} has no reason"));
        }
        let told = fixed(&message.trim_matches('`').replace('…', "N"), 'N', 'N');
        if !message.is_empty() && !messages.contains(&told) {
            wrong.push(format!("no message of the source reads {message}"));
        }
    }
    assert!(wrong.is_empty() && rows > 30, "{PAGE}, {rows} rows:\n  {}", wrong.join("\n  "));
}

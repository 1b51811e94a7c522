//! Finds invisible and confusable characters. They make the YAML parser fail, but its error does not mention them.
//!
//! Invariant: this runs only after an error, because each of these characters is valid inside a string.

use crate::diagnostic::SourcePosition;

const FENCE: &str = "```";
/// Characters that look like a space, or are invisible.
const SPACES: [(char, &str); 6] = [
    ('\u{a0}', "a no-break space"),
    ('\u{202f}', "a narrow no-break space"),
    ('\u{3000}', "an ideographic space"),
    ('\u{200b}', "a zero-width space"),
    ('\u{feff}', "a byte-order mark"),
    ('\u{2028}', "a line separator"),
];

/// Checks the line where the parser stopped and the two lines before it, which it may have misread.
pub fn near(text: &str, at: SourcePosition) -> Option<(SourcePosition, String)> {
    let first = at.line.saturating_sub(3);
    let lines: Vec<(usize, &str)> = text.lines().enumerate().skip(first).take(at.line - first).collect();
    let found = |line: usize, column: usize, message: String| {
        Some((SourcePosition { file: at.file, line: line + 1, column: column + 1 }, message))
    };
    for (number, line) in lines.iter().rev() {
        if line.trim_start().starts_with(FENCE) {
            let message = "this is a Markdown code fence: remove the lines that start with ```";
            return found(*number, 0, message.to_owned());
        }
        if let Some((column, message)) = space(line) {
            return found(*number, column, message);
        }
        let indent = &line[..line.len() - line.trim_start_matches([' ', '\t']).len()];
        if let Some(column) = indent.find('\t') {
            return found(
                *number,
                column,
                "this line is indented with a tab: YAML requires spaces".to_owned(),
            );
        }
    }
    None
}

/// Returns the 0-based column of the first such character in a line or value, and advice on how to fix it.
pub fn space(line: &str) -> Option<(usize, String)> {
    let (column, (char, name)) = line.chars().enumerate().find_map(|(column, c)| {
        let known = SPACES.iter().find(|(known, _)| *known == c)?;
        Some((column, *known))
    })?;
    let code = u32::from(char);
    let before: String = line.chars().take(column).collect();
    let place = match before.trim().rsplit(' ').next() {
        Some(word) if !word.is_empty() => format!("{word} is followed by {name}"),
        _ => format!("the line begins with {name}"),
    };
    Some((column, format!("{place} (U+{code:04X}): replace it with a regular space")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_invisible_and_confusable_characters() {
        for (text, line, expected) in [
            ("```yaml\nservices:\n```\n", 1, Some((1, 1, "code fence"))),
            (
                "services:\n  web:\n    image:\u{a0}nginx\n    ports: []\n",
                4,
                Some((3, 11, "image: is followed by a no-break space (U+00A0)")),
            ),
            ("\u{a0}\u{a0}web: x", 1, Some((1, 1, "the line begins with a no-break space"))),
            ("services:\n\tweb: x\n", 2, Some((2, 1, "this line is indented with a tab"))),
            ("services: [unclosed", 1, None),
            ("", 1, None),
        ] {
            let found = near(text, SourcePosition { file: 0, line, column: 1 });
            let found = found.as_ref().map(|(at, message)| (at.line, at.column, message.as_str()));
            match (found, expected) {
                (Some((line, column, message)), Some((at, place, part))) => {
                    assert_eq!((line, column), (at, place), "{text}");
                    assert!(message.contains(part), "{message}");
                }
                (found, expected) => assert_eq!(found, expected, "{text}"),
            }
        }
    }
}

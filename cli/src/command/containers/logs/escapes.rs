//! Makes a container's output safe for a terminal.
//!
//! Invariant: only colors and text styles pass, and they are reset at the end of the line. Nothing can move the cursor,
//! set the title or the clipboard, or make the terminal respond.

use skein_output::text::printable;

const ESCAPE: char = '\x1b';

pub fn for_terminal(line: &str, keeps_colors: bool) -> String {
    let mut parts = line.trim_end_matches('\r').split(ESCAPE);
    let (mut shown, mut is_styled) = (printable(parts.next().unwrap_or_default()), false);
    for part in parts {
        let (sequence, text) = part.split_at(sequence_length(part.as_bytes()));
        if keeps_colors && is_style(sequence) {
            is_styled = true;
            shown.push(ESCAPE);
            shown.push_str(sequence);
        }
        shown.push_str(&printable(text));
    }
    if is_styled { shown + "\x1b[0m" } else { shown }
}

/// The length of the ECMA-48 sequence that follows an escape character; 0 if it is malformed.
fn sequence_length(bytes: &[u8]) -> usize {
    let through_final_byte = |skip: usize, first_final: u8| {
        let end = skip + bytes[skip..].iter().take_while(|byte| (b' '..first_final).contains(byte)).count();
        if bytes.get(end).is_some_and(|byte| (first_final..=b'~').contains(byte)) { end + 1 } else { 0 }
    };
    match bytes.first() {
        Some(b'[') => through_final_byte(1, b'@'),
        // A command string extends to a bell, or to the next escape character.
        Some(b']') => bytes.iter().position(|byte| *byte == 7).map_or(bytes.len(), |bell| bell + 1),
        _ => through_final_byte(0, b'0'),
    }
}

fn is_style(sequence: &str) -> bool {
    let parameters = sequence.strip_prefix('[').and_then(|rest| rest.strip_suffix('m'));
    parameters.is_some_and(|text| text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b':' | b';')))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn colors_survive_and_other_sequences_do_not() {
        for (line, expected) in [
            ("\x1b[32mINFO\x1b[m ok\r", "\x1b[32mINFO\x1b[m ok\x1b[0m"),
            ("\x1b[1;38:5:208mnever reset", "\x1b[1;38:5:208mnever reset\x1b[0m"),
            ("a\x1b[2J\x1b[1;1H\x1b[6n\x1b[>4;2m\x1b(0\x1bcb", "ab"),
            ("\x1b]0;tïtle\x07a\x1b]8;;url\x1b\\link", "alink"),
            ("a\rb\x08\u{9b}2J\tc", "a b  2J\tc"),
            ("\x1b[3é\x1bé\x1b", "[3éé"),
        ] {
            assert_eq!(for_terminal(line, true), expected);
        }
        assert_eq!(for_terminal("\x1b[32mINFO\x1b[0m ok", false), "INFO ok");
    }
}

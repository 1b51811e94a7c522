//! Decodes text files in the encodings that editors, shells and spreadsheets produce.
//!
//! Invariant: an encoding is either recognised or rejected, never guessed. UTF-8 and UTF-16 cannot be mistaken for each
//! other. Single-byte encodings can, so such a file is rejected, and the error points to the offending line.

/// The line at which decoding failed, and the file's likely encoding.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TextDecodeError {
    #[error("line {line} is not UTF-8 (it looks like {looks_like}): save the file as UTF-8")]
    OtherEncoding { line: usize, looks_like: &'static str },
    #[error("line {line} is not valid UTF-16: save the file as UTF-8")]
    BrokenUtf16 { line: usize },
    #[error("line {line} contains a NUL byte: this is not a text file")]
    Binary { line: usize },
}

/// Decodes UTF-8, and UTF-16 in either byte order. A byte-order mark is removed.
///
/// # Errors
/// When the bytes are in another encoding, or are binary data.
pub fn decode(bytes: Vec<u8>) -> Result<String, TextDecodeError> {
    let text = match bytes.as_slice() {
        [0xff, 0xfe, rest @ ..] => utf16(rest, u16::from_le_bytes)?,
        [0xfe, 0xff, rest @ ..] => utf16(rest, u16::from_be_bytes)?,
        // Without a byte-order mark the first character shows the byte order, because all files that are read here
        // begin with ASCII.
        [first, 0, ..] if *first != 0 => utf16(&bytes, u16::from_le_bytes)?,
        [0, second, ..] if *second != 0 => utf16(&bytes, u16::from_be_bytes)?,
        [0xef, 0xbb, 0xbf, rest @ ..] => return utf8(rest.to_vec()),
        _ => return utf8(bytes),
    };
    match text.find('\0') {
        Some(end) => Err(TextDecodeError::Binary { line: line_of(text.as_bytes(), end) }),
        None => Ok(text),
    }
}

fn utf8(bytes: Vec<u8>) -> Result<String, TextDecodeError> {
    if let Some(end) = bytes.iter().position(|byte| *byte == 0) {
        return Err(TextDecodeError::Binary { line: line_of(&bytes, end) });
    }
    String::from_utf8(bytes).map_err(|error| {
        let end = error.utf8_error().valid_up_to();
        let bytes = error.as_bytes();
        // These five bytes are undefined in Windows-1252.
        let is_windows = !bytes.iter().any(|byte| [0x81, 0x8d, 0x8f, 0x90, 0x9d].contains(byte));
        let looks_like = if is_windows { "Windows-1252" } else { "a single-byte encoding" };
        TextDecodeError::OtherEncoding { line: line_of(bytes, end), looks_like }
    })
}

fn utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Result<String, TextDecodeError> {
    let (units, rest) = bytes.as_chunks::<2>();
    let mut text = String::with_capacity(units.len());
    for unit in char::decode_utf16(units.iter().map(|pair| unit(*pair))) {
        let Ok(unit) = unit else {
            return Err(TextDecodeError::BrokenUtf16 { line: line_of(text.as_bytes(), text.len()) });
        };
        text.push(unit);
    }
    if rest.is_empty() {
        Ok(text)
    } else {
        Err(TextDecodeError::BrokenUtf16 { line: line_of(text.as_bytes(), text.len()) })
    }
}

/// Returns the line that contains the byte at `end`, starting at 1.
fn line_of(bytes: &[u8], end: usize) -> usize {
    1 + bytes.iter().take(end).filter(|byte| **byte == b'\n').count()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn utf16_bytes(text: &str, mark: bool, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        let mark = mark.then_some(0xfeff);
        mark.into_iter().chain(text.encode_utf16()).flat_map(bytes).collect()
    }

    #[test]
    fn decodes_utf8_and_utf16() {
        let text = "services:\r\n  café: 😀\n";
        for (name, bytes) in [
            ("UTF-8", text.as_bytes().to_vec()),
            ("UTF-8 with a mark", format!("\u{feff}{text}").into_bytes()),
            ("UTF-16LE with a mark", utf16_bytes(text, true, u16::to_le_bytes)),
            ("UTF-16BE with a mark", utf16_bytes(text, true, u16::to_be_bytes)),
            ("UTF-16LE", utf16_bytes(text, false, u16::to_le_bytes)),
            ("UTF-16BE", utf16_bytes(text, false, u16::to_be_bytes)),
        ] {
            assert_eq!(decode(bytes).as_deref(), Ok(text), "{name}");
        }
        assert_eq!(decode(Vec::new()).as_deref(), Ok(""));
        assert_eq!(decode(b"a".to_vec()).as_deref(), Ok("a"));
    }

    #[test]
    fn other_encodings_are_rejected_with_a_line_number() {
        for (bytes, message) in [
            (
                &b"a: 1\nb: caf\xe9\n"[..],
                "line 2 is not UTF-8 (it looks like Windows-1252): save the file as UTF-8",
            ),
            (b"\x81", "line 1 is not UTF-8 (it looks like a single-byte encoding): save the file as UTF-8"),
            (b"abc\n\n\0", "line 3 contains a NUL byte: this is not a text file"),
            (b"\0\0\0\0", "line 1 contains a NUL byte: this is not a text file"),
            (b"\xff\xfea\0\n\0b", "line 2 is not valid UTF-16: save the file as UTF-8"),
            (b"\xff\xfe\x00\xd8a\0", "line 1 is not valid UTF-16: save the file as UTF-8"),
        ] {
            assert_eq!(decode(bytes.to_vec()).unwrap_err().to_string(), message, "{bytes:?}");
        }
    }
}

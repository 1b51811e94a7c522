//! Decodes text files.
//!
//! Invariant: no encoding is guessed. A file is UTF-8, unless its byte order mark declares UTF-16, which is what Windows
//! PowerShell writes.

use encoding_rs::{DecoderResult, UTF_8};

/// Why a file is not text. The caller adds the file's name.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TextDecodeError {
    #[error("line {line} is not {encoding}: save the file as UTF-8")]
    Malformed { line: usize, encoding: &'static str },
    #[error("line {line} contains a NUL byte: if this is a text file, save it as UTF-8")]
    Binary { line: usize },
}

/// Removes the byte order mark.
///
/// # Errors
/// When the bytes are in another encoding, or are binary data.
pub fn decode(bytes: &[u8]) -> Result<String, TextDecodeError> {
    let mut decoder = UTF_8.new_decoder();
    let capacity = decoder.max_utf8_buffer_length_without_replacement(bytes.len());
    let mut text = String::with_capacity(capacity.unwrap_or_default());
    // After an error, `text` has everything before the invalid bytes.
    let (result, _) = decoder.decode_to_string_without_replacement(bytes, &mut text, true);
    let last_line = |text: &str| text.split('\n').count();
    if let Some((before, _)) = text.split_once('\0') {
        return Err(TextDecodeError::Binary { line: last_line(before) });
    }
    if result != DecoderResult::InputEmpty {
        return Err(TextDecodeError::Malformed {
            line: last_line(&text),
            encoding: decoder.encoding().name(),
        });
    }
    text.shrink_to_fit();
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decodes_utf8_and_marked_utf16() {
        let text = "services:\r\n  café: 😀\n";
        let marked = format!("\u{feff}{text}");
        for (name, bytes) in [
            ("UTF-8", text.as_bytes().to_vec()),
            ("UTF-8 with a mark", marked.as_bytes().to_vec()),
            ("UTF-16LE", marked.encode_utf16().flat_map(u16::to_le_bytes).collect()),
            ("UTF-16BE", marked.encode_utf16().flat_map(u16::to_be_bytes).collect()),
        ] {
            assert_eq!(decode(&bytes).as_deref(), Ok(text), "{name}");
        }
        assert_eq!(decode(b"").as_deref(), Ok(""));
        assert_eq!(decode(b"a").as_deref(), Ok("a"));
    }

    #[test]
    fn other_encodings_are_rejected_with_a_line_number() {
        for (bytes, message) in [
            (&b"a: 1\nb: caf\xe9\nc: 2\n"[..], "line 2 is not UTF-8: save the file as UTF-8"),
            (b"a\0:\0", "line 1 contains a NUL byte: if this is a text file, save it as UTF-8"),
            (b"abc\n\n\0\n", "line 3 contains a NUL byte: if this is a text file, save it as UTF-8"),
            (b"\xff\xfea\0\n\0b", "line 2 is not UTF-16LE: save the file as UTF-8"),
            (b"\xfe\xff\xd8\x00\0a", "line 1 is not UTF-16BE: save the file as UTF-8"),
        ] {
            assert_eq!(decode(bytes).unwrap_err().to_string(), message, "{bytes:?}");
        }
    }
}

//! Reads the files that are given to a command, each up to a size limit.
//!
//! Invariant: a regular file that is too large is rejected before it is read. A pipe or device has no known size, so
//! reading stops at the limit. The message states the limit.

use std::{
    fs::File,
    io::{self, Read},
    path::Path,
};

/// Size limit for hand-written files: Compose, pool, alert and context files.
pub const MAX_TEXT_BYTES: u64 = 16 << 20;

/// Reads a whole file of at most `limit` bytes.
///
/// # Errors
/// When it cannot be read, or is larger.
pub fn read(path: &Path, limit: u64) -> io::Result<Vec<u8>> {
    let file = File::open(path)?;
    let known = file.metadata()?;
    if known.is_file() && known.len() > limit {
        return Err(too_large(&format!("is {}", size(known.len())), limit));
    }
    read_from(file, limit)
}

/// Reads a whole text file of at most `limit` bytes.
///
/// # Errors
/// When it cannot be read, is larger, or is not UTF-8.
pub fn read_text(path: &Path, limit: u64) -> io::Result<String> {
    text(read(path, limit)?)
}

/// Reads a FILE argument: `-` is standard input, and a relative path is resolved against `folder`.
///
/// # Errors
/// As [`read`].
pub fn read_argument(folder: &Path, file: &Path, limit: u64) -> io::Result<Vec<u8>> {
    if file == Path::new("-") {
        read_from(io::stdin().lock(), limit)
    } else {
        read(&folder.join(file), limit)
    }
}

/// Like [`read_argument`], for text.
///
/// # Errors
/// As [`read_text`].
pub fn read_text_argument(folder: &Path, file: &Path, limit: u64) -> io::Result<String> {
    text(read_argument(folder, file, limit)?)
}

/// Reads to the end, and fails if there are more than `limit` bytes.
///
/// # Errors
/// As [`read`].
pub fn read_from(source: impl Read, limit: u64) -> io::Result<Vec<u8>> {
    let mut content = Vec::new();
    source.take(limit.saturating_add(1)).read_to_end(&mut content)?;
    if u64::try_from(content.len()).is_ok_and(|length| length > limit) {
        return Err(too_large("is too large", limit));
    }
    Ok(content)
}

fn text(content: Vec<u8>) -> io::Result<String> {
    String::from_utf8(content)
        .map_err(|_| io::Error::new(io::ErrorKind::InvalidData, "the file is not UTF-8 text"))
}

fn too_large(what: &str, limit: u64) -> io::Error {
    let message = format!("the file {what}; the limit is {}", size(limit));
    io::Error::new(io::ErrorKind::FileTooLarge, message)
}

/// Formats a size such as `500 KiB` or `2.9 GiB`. It rounds up, so that a size above a limit never looks equal to it.
fn size(bytes: u64) -> String {
    const UNITS: [(&str, u64); 3] = [("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10)];
    let Some((unit, length)) = UNITS.into_iter().find(|(_, length)| bytes >= *length) else {
        return format!("{bytes} bytes");
    };
    let tenths = (u128::from(bytes) * 10).div_ceil(u128::from(length));
    if tenths % 10 == 0 {
        format!("{} {unit}", tenths / 10)
    } else {
        format!("{}.{} {unit}", tenths / 10, tenths % 10)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn oversized_file_is_rejected_before_reading() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("large");
        // A sparse file without blocks on the disk; reading it would take 3 GiB of memory.
        File::create(&path).unwrap().set_len(3 << 30).unwrap();
        let error = read(&path, 500 << 10).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::FileTooLarge);
        assert_eq!(error.to_string(), "the file is 3 GiB; the limit is 500 KiB");
        std::fs::write(&path, "text").unwrap();
        assert_eq!(read_text(&path, 4).unwrap(), "text");
        assert_eq!(read(&path, 3).unwrap_err().to_string(), "the file is 4 bytes; the limit is 3 bytes");
    }

    #[test]
    fn unsized_input_is_read_only_up_to_the_limit() {
        let error = read(Path::new("/dev/zero"), 1 << 20).unwrap_err();
        assert_eq!(error.to_string(), "the file is too large; the limit is 1 MiB");
        assert_eq!(read_from(&b"1234"[..], 4).unwrap(), b"1234");
        assert!(read_from(io::repeat(1), 4).is_err());
    }

    #[test]
    fn sizes_are_rounded_up() {
        for (bytes, text) in [
            (0, "0 bytes"),
            (1023, "1023 bytes"),
            (1024, "1 KiB"),
            (512_001, "500.1 KiB"),
            (3 << 29, "1.5 GiB"),
        ] {
            assert_eq!(size(bytes), text);
        }
    }
}

//! Converts the parsed fields of a head or trailer section into headers.

use bytes::Bytes;
use httparse::{Header, Status};
use hyper::{
    HeaderMap,
    header::{HeaderName, HeaderValue},
};

use super::COPIED_BYTES;

/// The same limit as in hyper.
pub(super) const MAX_HEADERS: usize = 100;

/// Parses the fields after the last chunk, including the empty line.
pub(super) fn trailers(section: &Bytes) -> Option<HeaderMap> {
    // httparse accepts a bare line feed, which only a head may contain.
    if !section.split_inclusive(|byte| *byte == b'\n').all(|line| line.ends_with(b"\r\n")) {
        return None;
    }
    match httparse::parse_headers(section, &mut [httparse::EMPTY_HEADER; MAX_HEADERS]) {
        Ok(Status::Complete((length, fields))) if length == section.len() => header_map(section, fields, 0),
        _ => None,
    }
}

pub(super) fn header_map(received: &Bytes, fields: &[Header<'_>], spare: usize) -> Option<HeaderMap> {
    let mut headers = HeaderMap::with_capacity(fields.len() + spare);
    for Header { name, value } in fields {
        let value = HeaderValue::from_maybe_shared(share(received, value)).ok()?;
        headers.append(HeaderName::from_bytes(name.as_bytes()).ok()?, value);
    }
    Some(headers)
}

/// Copies from a large buffer, which HTTP/2's header table would otherwise keep allocated.
pub(super) fn share(received: &Bytes, part: &[u8]) -> Bytes {
    if received.len() > COPIED_BYTES { Bytes::copy_from_slice(part) } else { received.slice_ref(part) }
}

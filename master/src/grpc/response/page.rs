//! Pagination for list calls.
//!
//! A page token contains the key of the last returned object and a checksum of the filter. It is opaque, and valid only
//! for the same list with the same filter.
//!
//! Each page is read from the current state, because old states are not kept. An object that exists throughout the
//! listing is returned exactly once, because keys never change and lists are ordered by key. An object that is created
//! or deleted during the listing may or may not appear. Each page includes its revision.
//!
//! Invariant: a token that this code did not create is rejected with INVALID_ARGUMENT. Pages are also limited in bytes,
//! because gRPC clients reject messages over 4 MiB by default.

use prost::Message;
use skein_common::{Timestamp, Violations, access::Digest};
use skein_master_consensus::raft::fnv1a;
use std::collections::BTreeMap;

use crate::status::CallError;

const VERSION: u8 = 1;
/// Default and maximum page size.
pub const DEFAULT_SIZE: usize = 100;
pub const MAX_SIZE: usize = 1000;
/// The size at which a page is cut off. A page contains at least one object.
pub const PAGE_BYTES: usize = 2 * 1024 * 1024;

/// The key by which a list is ordered.
pub trait PageKey: Sized {
    fn to_bytes(&self) -> Vec<u8>;
    fn from_bytes(bytes: &[u8]) -> Option<Self>;
}

impl PageKey for u64 {
    fn to_bytes(&self) -> Vec<u8> {
        self.to_be_bytes().into()
    }

    fn from_bytes(bytes: &[u8]) -> Option<Self> {
        bytes.try_into().ok().map(Self::from_be_bytes)
    }
}

impl PageKey for String {
    fn to_bytes(&self) -> Vec<u8> {
        self.as_bytes().into()
    }

    fn from_bytes(bytes: &[u8]) -> Option<Self> {
        Self::from_utf8(bytes.into()).ok()
    }
}

impl PageKey for (Timestamp, Digest) {
    fn to_bytes(&self) -> Vec<u8> {
        [&self.0.unix_ms().to_be_bytes()[..], &self.1.0].concat()
    }

    fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let (time, digest) = bytes.split_last_chunk()?;
        Some((Timestamp::from_unix_ms(u64::from_bytes(time)?), Digest(*digest)))
    }
}

/// The paging parameters of a list call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PageRequest<K = u64> {
    pub size: usize,
    /// Key of the last object of the previous page.
    pub after: Option<K>,
    max_bytes: usize,
    filter: u32,
}

/// One page.
#[derive(Debug)]
pub struct Page<T> {
    pub items: Vec<T>,
    pub next_token: String,
}

impl PageRequest {
    /// Parses `page_size` and `page_token`. `filter` is the serialized form of all of the list's filters.
    pub fn decode(size: u32, token: &str, filter: &str) -> Result<Self, CallError> {
        Self::parse(size, token, filter)
    }
}

impl<K: PageKey> PageRequest<K> {
    /// For lists that were released without pages. Their clients may ignore `next_page_token`, so a request without
    /// a size receives everything.
    pub fn decode_optional(size: u32, token: &str, filter: &str) -> Result<Self, CallError> {
        let page = Self::parse(size, token, filter)?;
        Ok(if size == 0 { Self { size: usize::MAX, max_bytes: usize::MAX, ..page } } else { page })
    }

    pub(crate) fn parse(size: u32, token: &str, filter: &str) -> Result<Self, CallError> {
        let size = match usize::try_from(size).unwrap_or(MAX_SIZE) {
            0 => DEFAULT_SIZE,
            asked => asked.min(MAX_SIZE),
        };
        let filter = crc32c::crc32c(filter.as_bytes());
        if token.is_empty() {
            return Ok(Self { size, after: None, max_bytes: PAGE_BYTES, filter });
        }
        let (after, of) = decode_token(token).ok_or_else(|| refused("is not a valid token for this list"))?;
        if of != filter {
            return Err(refused("belongs to a list with a different filter"));
        }
        Ok(Self { size, after: Some(after), max_bytes: PAGE_BYTES, filter })
    }

    /// Builds the page from all objects in the order of their keys, starting after `self.after`. `show` converts each
    /// object.
    pub fn cut<T, W: Message>(
        &self,
        objects: impl Iterator<Item = T>,
        key: impl Fn(&T) -> K,
        show: impl Fn(T) -> W,
    ) -> Page<W> {
        let (mut items, mut bytes, mut last) = (Vec::new(), 0, None);
        for object in objects {
            if items.len() == self.size {
                return Page { items, next_token: self.token(last) };
            }
            let next = key(&object);
            let item = show(object);
            bytes += item.encoded_len();
            if bytes > self.max_bytes && !items.is_empty() {
                return Page { items, next_token: self.token(last) };
            }
            items.push(item);
            last = Some(next);
        }
        Page { items, next_token: String::new() }
    }

    fn token(&self, last: Option<K>) -> String {
        let mut bytes = vec![VERSION];
        bytes.extend(last.iter().flat_map(K::to_bytes));
        bytes.extend(self.filter.to_be_bytes());
        bytes.extend(crc32c::crc32c(&bytes).to_be_bytes());
        bytes.iter().map(|byte| format!("{byte:02x}")).collect()
    }
}

fn refused(reason: &str) -> CallError {
    Violations::of("page_token", format!("{reason}; start over without a token")).into()
}

fn decode_token<K: PageKey>(token: &str) -> Option<(K, u32)> {
    if !token.len().is_multiple_of(2) || !token.is_ascii() {
        return None;
    }
    let bytes: Vec<u8> = (0..token.len() / 2)
        .map(|at| u8::from_str_radix(token.get(2 * at..2 * at + 2)?, 16).ok())
        .collect::<Option<_>>()?;
    let (content, sum) = bytes.split_last_chunk::<4>()?;
    let (version, rest) = content.split_first()?;
    let (last, filter) = rest.split_last_chunk()?;
    let intact = *version == VERSION && crc32c::crc32c(content).to_be_bytes() == *sum;
    intact.then_some(())?;
    Some((K::from_bytes(last)?, u32::from_be_bytes(*filter)))
}

/// Pages by the hash of each key, because these objects have no ids.
pub(crate) fn cut_by_key<W: Message>(page: PageRequest, keyed: impl Iterator<Item = (String, W)>) -> Page<W> {
    let sorted: BTreeMap<_, _> = keyed.map(|(key, item)| ((fnv1a(key.as_bytes()), key), item)).collect();
    let rest = sorted.into_iter().filter(|((hash, _), _)| page.after.is_none_or(|after| *hash > after));
    page.cut(rest, |((hash, _), _)| *hash, |(_, item)| item)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pages(size: u32, items: &[u64]) -> Vec<Vec<u64>> {
        let (mut pages, mut token) = (Vec::new(), String::new());
        loop {
            let request = PageRequest::decode(size, &token, "web").unwrap();
            let rest = items.iter().copied().filter(|key| request.after.is_none_or(|after| *key > after));
            let page = request.cut(rest, |key| *key, |key| key);
            pages.push(page.items);
            token = page.next_token;
            if token.is_empty() {
                return pages;
            }
        }
    }

    #[test]
    fn pagination_returns_every_item_exactly_once() {
        for (size, items, expected) in [
            (2, &[1, 2, 3, 4, 5][..], &[&[1, 2][..], &[3, 4], &[5]][..]),
            (2, &[1, 2], &[&[1, 2]]),
            (0, &[1, 2], &[&[1, 2]]),
            (5000, &[], &[&[]]),
        ] {
            assert_eq!(pages(size, items), expected);
        }
    }

    #[test]
    fn pages_are_limited_in_bytes() {
        let large = |bytes: usize| "x".repeat(bytes);
        let texts = [
            large(PAGE_BYTES / 2),
            large(PAGE_BYTES / 3),
            large(PAGE_BYTES / 3),
            large(9),
            large(PAGE_BYTES * 3),
            large(1),
        ];
        let (mut sizes, mut token) = (Vec::new(), String::new());
        loop {
            let request = PageRequest::decode(0, &token, "").unwrap();
            let rest = (1..).zip(&texts).filter(|(key, _)| request.after.is_none_or(|after| *key > after));
            let page = request.cut(rest, |(key, _)| *key, |(_, text)| text.clone());
            sizes.push(page.items.len());
            token = page.next_token;
            if token.is_empty() {
                break;
            }
        }
        assert_eq!(sizes, [2, 2, 1, 1]);
    }

    #[test]
    fn corrupt_or_mismatched_page_tokens_are_rejected() {
        let request = PageRequest::decode(1, "", "web").unwrap();
        let token = request.cut([1u64, 2].into_iter(), |key| *key, |key| key).next_token;
        assert_eq!(PageRequest::decode(1, &token, "web").unwrap().after, Some(1));
        let other_filter = PageRequest::decode(1, &token, "db");
        assert!(other_filter.unwrap_err().to_string().contains("a different filter"));
        let mut flipped = token.clone().into_bytes();
        flipped[5] = if flipped[5] == b'0' { b'1' } else { b'0' };
        for text in ["x", "00", &token[2..], std::str::from_utf8(&flipped).unwrap(), &"é".repeat(17)] {
            assert!(PageRequest::decode(1, text, "web").is_err(), "{text}");
        }
    }
}

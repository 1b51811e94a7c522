//! Splits messages that are too large for the wire, and reassembles them.
//!
//! Invariant: joining the parts yields the original message. A single entry is never split, so a part exceeds
//! [`PART_BYTES`] only if one entry does.

use prost::Message;
use skein_common::batches::by_size;

use crate::v1;

/// Larger messages are split into parts of about this size.
pub const PART_BYTES: usize = 2 * 1024 * 1024;
/// Size of an entry's key and length in the surrounding message.
const ENTRY_HEADER: usize = 8;

/// A message that can be sent in parts.
pub trait InParts: Message + Clone + Default {
    type Entry: Message;

    /// The entries that make the message large.
    fn entries(&mut self) -> &mut Vec<Self::Entry>;
    /// Set when another part follows.
    fn more(&mut self) -> &mut bool;
    /// Equal for all parts of a message.
    fn generation(&self) -> u64;
}

impl InParts for v1::AssignmentSet {
    type Entry = v1::Assignment;

    fn entries(&mut self) -> &mut Vec<v1::Assignment> {
        &mut self.assignments
    }

    fn more(&mut self) -> &mut bool {
        &mut self.more
    }

    fn generation(&self) -> u64 {
        self.generation
    }
}

/// Splits the message into parts of at most [`PART_BYTES`]. A smaller message is returned unchanged.
pub fn cut<M: InParts>(mut message: M) -> Vec<M> {
    if message.encoded_len() <= PART_BYTES {
        return vec![message];
    }
    let groups =
        by_size(std::mem::take(message.entries()), PART_BYTES, |entry| entry.encoded_len() + ENTRY_HEADER);
    if groups.is_empty() {
        return vec![message];
    }
    let last = groups.len() - 1;
    let part = |(number, entries): (usize, Vec<M::Entry>)| {
        // Every part repeats the other fields of the message.
        let mut part = message.clone();
        *part.entries() = entries;
        *part.more() = number < last;
        part
    };
    groups.into_iter().enumerate().map(part).collect()
}

/// Reassembles messages from parts that arrive in order.
#[derive(Debug, Default)]
pub struct Joiner<M>(Option<M>);

impl<M: InParts> Joiner<M> {
    /// Returns the whole message when this was its last part.
    pub fn take(&mut self, mut part: M) -> Option<M> {
        let has_more = std::mem::take(part.more());
        // Parts of a message that was abandoned are dropped.
        let begun = self.0.take().filter(|begun| begun.generation() == part.generation());
        let joined = match begun {
            Some(mut begun) => {
                begun.entries().append(part.entries());
                begun
            }
            None => part,
        };
        if has_more {
            self.0 = Some(joined);
            return None;
        }
        Some(joined)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(generation: u64, sizes: &[usize]) -> v1::AssignmentSet {
        let one =
            |bytes: &usize| v1::Assignment { service_name: "x".repeat(*bytes), ..v1::Assignment::default() };
        v1::AssignmentSet {
            term: 3,
            generation,
            assignments: sizes.iter().map(one).collect(),
            ..Default::default()
        }
    }

    #[test]
    fn parts_are_bounded_and_reassemble_to_the_original() {
        for sizes in
            [&[][..], &[5], &[PART_BYTES * 3], &[100_000; 100], &[1_500_000, 1_500_000, 9, PART_BYTES, 9]]
        {
            let whole = set(7, sizes);
            let parts = cut(whole.clone());
            for part in &parts {
                assert!(
                    part.encoded_len() <= PART_BYTES + 64 || part.assignments.len() == 1,
                    "{}",
                    part.encoded_len()
                );
            }
            let mut joiner = Joiner::default();
            let joined: Vec<_> = parts.into_iter().map(|part| joiner.take(part)).collect();
            let (last, before) = joined.split_last().unwrap();
            assert!(before.iter().all(Option::is_none));
            assert_eq!(last.as_ref(), Some(&whole));
        }
    }

    #[test]
    fn abandoned_parts_are_discarded() {
        let mut joiner = Joiner::default();
        assert_eq!(joiner.take(cut(set(1, &[PART_BYTES, 9])).remove(0)), None);
        assert_eq!(joiner.take(set(2, &[5])), Some(set(2, &[5])));
    }
}

//! Finds the fields that an update without a mask resets, because the caller has omitted them.
//!
//! Invariant: only fields whose encoding has changed are decoded. This runs for each such update, and reflection on
//! whole specs would cost a third of the write rate.

use std::{collections::BTreeMap, ops::Range};

use prost::{
    Message,
    encoding::{DecodeContext, decode_key, decode_varint, skip_field},
};
use prost_reflect::{DynamicMessage, MessageDescriptor};

use super::field_mask::{POOL, child};

/// Returns their paths. `name` is the message type, and `given` the encoding of what the caller has sent.
#[must_use]
pub fn reset_fields<M: Message>(name: &str, given: &[u8], before: &M, after: &M) -> Vec<String> {
    let Some(message) = POOL.get_message_by_name(name) else { return Vec::new() };
    paths(&message, given, &before.encode_to_vec(), &after.encode_to_vec())
}

fn paths(message: &MessageDescriptor, given: &[u8], before: &[u8], after: &[u8]) -> Vec<String> {
    let [given, before, after] = [given, before, after].map(records);
    let mut found = Vec::new();
    for (number, old) in before {
        let new = after.get(&number).copied().unwrap_or_default();
        let Some(field) = (old != new).then(|| message.get_field(number)).flatten() else { continue };
        if let Some(sent) = given.get(&number) {
            let nested = child(&field).map(|child| paths(&child, payload(sent), payload(old), payload(new)));
            found.extend(nested.iter().flatten().map(|path| format!("{}.{path}", field.name())));
            continue;
        }
        // Equal values can have different encodings: a map has no order, and a default value may be absent.
        let value = |record: &[u8]| {
            Some(DynamicMessage::decode(message.clone(), record).ok()?.get_field(&field).into_owned())
        };
        if value(old) != value(new) {
            found.push(field.name().to_owned());
        }
    }
    found
}

/// Splits a message by field number. prost writes the elements of a repeated field or a map next to each other.
fn records(message: &[u8]) -> BTreeMap<u32, &[u8]> {
    let mut ranges = BTreeMap::<u32, Range<usize>>::new();
    let (mut rest, mut start) = (message, 0);
    while !rest.is_empty()
        && let Ok((number, kind)) = decode_key(&mut rest)
        && skip_field(kind, number, &mut rest, DecodeContext::default()).is_ok()
    {
        let end = message.len() - rest.len();
        ranges.entry(number).or_insert(start..end).end = end;
        start = end;
    }
    ranges.into_iter().map(|(number, range)| (number, &message[range])).collect()
}

/// Returns the message in a record, without its key and length.
fn payload(mut record: &[u8]) -> &[u8] {
    decode_key(&mut record).and_then(|_| decode_varint(&mut record)).map_or(&[], |_| record)
}

#[cfg(test)]
mod tests {
    use skein_proto::v1::{self, service_spec::Mode};

    use super::*;

    fn reset(given: &v1::ServiceSpec, before: &v1::ServiceSpec, after: &v1::ServiceSpec) -> Vec<String> {
        reset_fields("skein.v1.ServiceSpec", &given.encode_to_vec(), before, after)
    }

    fn replicated(replicas: Option<u32>) -> Option<Mode> {
        Some(Mode::Replicated(v1::ReplicatedMode { replicas }))
    }

    fn complete() -> v1::ServiceSpec {
        let environment = (0..50).map(|number| (format!("V{number}"), "1".to_owned())).collect();
        v1::ServiceSpec {
            name: "web".to_owned(),
            aliases: vec!["a".to_owned(), "b".to_owned()],
            mode: replicated(Some(3)),
            container: Some(v1::ContainerSpec { image: "a:1".to_owned(), environment, ..Default::default() }),
            ..Default::default()
        }
    }

    #[test]
    fn omitted_fields_that_change_are_listed_at_every_depth() {
        let container = Some(v1::ContainerSpec { image: "a:2".to_owned(), ..Default::default() });
        let given = v1::ServiceSpec { container, aliases: Vec::new(), mode: replicated(None), ..complete() };
        let after = v1::ServiceSpec { mode: replicated(Some(1)), ..given.clone() };
        let mut found = reset(&given, &complete(), &after);
        found.sort();
        assert_eq!(found, ["aliases", "container.environment", "replicated.replicas"]);
    }

    #[test]
    fn a_field_that_is_sent_is_not_reset() {
        let given =
            v1::ServiceSpec { aliases: vec!["a".to_owned()], mode: replicated(Some(0)), ..complete() };
        assert_eq!(reset(&given, &complete(), &given), [""; 0]);
    }

    #[test]
    fn an_omitted_field_that_keeps_its_value_is_not_reset_although_its_encoding_differs() {
        let [before, after] =
            [Some(0), None].map(|replicas| v1::ServiceSpec { mode: replicated(replicas), ..complete() });
        // The two environments also have different orders.
        let given = v1::ServiceSpec { mode: replicated(None), ..Default::default() };
        assert_eq!(reset(&given, &before, &after), [""; 0]);
    }
}

//! Partial updates (AIP-134): the fields listed in an update mask replace the same fields of the current object.
//!
//! A client that reads an object, modifies it and writes it back drops unknown fields if its protos are older than the
//! master's. With a mask, it writes only the fields that it intends to change.
//!
//! Invariant: the result is validated like a complete object. Nothing here depends on the meaning of the fields.

use std::{collections::BTreeSet, sync::LazyLock};

use prost::Message;
use prost_reflect::{
    DescriptorPool, DynamicMessage, FieldDescriptor, Kind, MessageDescriptor, ReflectMessage as _,
};
use serde_json::Value as Json;
use skein_proto::FILE_DESCRIPTOR_SET;

pub(super) static POOL: LazyLock<DescriptorPool> =
    LazyLock::new(|| DescriptorPool::decode(FILE_DESCRIPTOR_SET).unwrap_or_default());

/// The fields selected by an update mask, with the values that the caller supplied.
#[derive(Debug, Clone)]
pub struct MaskedFields {
    given: DynamicMessage,
    /// Sorted, so that a message comes before its fields.
    paths: BTreeSet<String>,
}

impl MaskedFields {
    /// `name` is the name of the message type. Returns `None` when the mask covers the whole object.
    ///
    /// # Errors
    /// Lists every path that does not refer to a field.
    pub fn new<M: Message>(
        name: &str,
        given: &M,
        mask: Option<prost_types::FieldMask>,
    ) -> Result<Option<Self>, Vec<String>> {
        let paths: BTreeSet<String> = mask.unwrap_or_default().paths.into_iter().collect();
        if paths.is_empty() || paths.iter().all(|path| path == "*") {
            return Ok(None);
        }
        let described = POOL.get_message_by_name(name).ok_or_else(|| vec![format!("{name} is unknown")])?;
        let wrong: Vec<String> = paths.iter().filter_map(|path| find(&described, path).err()).collect();
        if !wrong.is_empty() {
            return Err(wrong);
        }
        let mut message = DynamicMessage::new(described);
        message.transcode_from(given).map_err(|error| vec![error.to_string()])?;
        Ok(Some(Self { given: message, paths }))
    }

    /// Returns `present` with the masked fields replaced.
    #[must_use]
    pub fn onto<M: Message + Default>(&self, present: &M) -> M {
        let mut message = DynamicMessage::new(self.given.descriptor());
        if message.transcode_from(present).is_err() {
            return M::default();
        }
        for path in &self.paths {
            put(&mut message, &self.given, path);
        }
        message.transcode_to().unwrap_or_default()
    }

    /// Lists the changes in a fixed order, so that a retried request can be recognized.
    #[must_use]
    pub fn lines(&self) -> Vec<String> {
        let mut lines: Vec<String> = self.paths.iter().cloned().collect();
        flatten(&serde_json::to_value(&self.given).unwrap_or_default(), "", &mut lines);
        lines.sort_unstable();
        lines
    }
}

/// Checks that a path leads to a field.
fn find(message: &MessageDescriptor, path: &str) -> Result<(), String> {
    let (name, rest) = path.split_once('.').map_or((path, None), |(name, rest)| (name, Some(rest)));
    let field = message.get_field_by_name(name);
    let field = field.ok_or_else(|| format!("{} has no field {name:?}", message.name()))?;
    match (rest, child(&field)) {
        (None, _) => Ok(()),
        (Some(rest), Some(child)) => find(&child, rest),
        (Some(_), None) => Err(format!("{name} can only be changed as a whole")),
    }
}

/// The message type of a field; `None` for repeated, map and scalar fields.
pub(super) fn child(field: &FieldDescriptor) -> Option<MessageDescriptor> {
    match field.kind() {
        Kind::Message(message) if !field.is_list() && !field.is_map() => Some(message),
        _ => None,
    }
}

fn put(present: &mut DynamicMessage, given: &DynamicMessage, path: &str) {
    let (name, rest) = path.split_once('.').map_or((path, None), |(name, rest)| (name, Some(rest)));
    let Some(field) = given.descriptor().get_field_by_name(name) else { return };
    let Some(rest) = rest else {
        match given.has_field(&field) {
            true => present.set_field(&field, given.get_field(&field).into_owned()),
            false => present.clear_field(&field),
        }
        return;
    };
    // Clearing a field of a missing message would create that message, and so select it in a oneof.
    if !given.has_field(&field) && !present.has_field(&field) {
        return;
    }
    if let (Some(present), Some(given)) =
        (present.get_field_mut(&field).as_message_mut(), given.get_field(&field).as_message())
    {
        put(present, given, rest);
    }
}

/// Appends one line for each leaf value.
fn flatten(value: &Json, path: &str, lines: &mut Vec<String>) {
    match value {
        Json::Object(fields) => {
            fields.iter().for_each(|(name, one)| flatten(one, &format!("{path}.{name}"), lines));
        }
        Json::Array(all) => {
            all.iter().enumerate().for_each(|(at, one)| flatten(one, &format!("{path}[{at}]"), lines));
        }
        _ => lines.push(format!("{path}={value}")),
    }
}

#[cfg(test)]
mod tests {
    use skein_proto::v1::{self, service_spec::Mode};

    use super::*;

    fn spec(image: &str, replicas: Option<u32>) -> v1::ServiceSpec {
        let mode = replicas.map(|replicas| Mode::Replicated(v1::ReplicatedMode { replicas: Some(replicas) }));
        let environment = [("A", "1"), ("B", "2"), ("C", "3")].map(|(k, v)| (k.to_owned(), v.to_owned()));
        v1::ServiceSpec {
            name: "web".to_owned(),
            mode,
            container: Some(v1::ContainerSpec {
                image: image.to_owned(),
                environment: environment.into(),
                ..Default::default()
            }),
            ..Default::default()
        }
    }

    fn partial(given: &v1::ServiceSpec, paths: &[&str]) -> Result<Option<MaskedFields>, Vec<String>> {
        let paths = paths.iter().map(|path| (*path).to_owned()).collect();
        MaskedFields::new("skein.v1.ServiceSpec", given, Some(prost_types::FieldMask { paths }))
    }

    #[test]
    fn only_masked_fields_change() {
        let present = v1::ServiceSpec { aliases: vec!["www".to_owned()], ..spec("web:1", Some(3)) };
        let given = v1::ServiceSpec {
            container: Some(v1::ContainerSpec { image: "web:2".to_owned(), ..Default::default() }),
            ..Default::default()
        };
        let merged = |paths: &[&str]| partial(&given, paths).unwrap().unwrap().onto(&present);
        let expected = v1::ServiceSpec { aliases: present.aliases.clone(), ..spec("web:2", Some(3)) };
        assert_eq!(merged(&["container.image"]), expected);
        // A masked field that is absent is cleared. Masking a message replaces all of its fields.
        assert_eq!(merged(&["aliases", "container.image"]), spec("web:2", Some(3)));
        assert_eq!(merged(&["container"]).container, given.container);
        assert_eq!(merged(&["replicated"]).mode, None);
        // Neither object has a job, so the mode does not change.
        assert_eq!(merged(&["job.completions"]), present);
        let job = v1::ServiceSpec { mode: Some(Mode::Job(v1::JobMode::default())), ..Default::default() };
        let merged = partial(&job, &["job"]).unwrap().unwrap().onto(&present);
        assert_eq!(merged.mode, job.mode, "one member of a oneof replaces the other");
    }

    #[test]
    fn an_empty_or_wildcard_mask_selects_the_whole_object() {
        let given = spec("web:1", None);
        assert!(MaskedFields::new("skein.v1.ServiceSpec", &given, None).unwrap().is_none());
        assert!(partial(&given, &[]).unwrap().is_none());
        assert!(partial(&given, &["*"]).unwrap().is_none());
    }

    #[test]
    fn every_invalid_mask_path_is_reported() {
        let wrong =
            partial(&spec("web:1", None), &["imag", "container.environment.A", "name.x", "labels", "*"]);
        assert_eq!(
            wrong.unwrap_err(),
            [
                "ServiceSpec has no field \"*\"",
                "environment can only be changed as a whole",
                "ServiceSpec has no field \"imag\"",
                "name can only be changed as a whole",
            ]
        );
    }

    #[test]
    fn equal_masked_updates_serialize_identically() {
        // Maps have a random order on the wire.
        let of =
            |image: &str| partial(&spec(image, Some(1)), &["container", "labels"]).unwrap().unwrap().lines();
        assert!((0..20).all(|_| of("web:1") == of("web:1")));
        assert_ne!(of("web:1"), of("web:2"));
    }
}

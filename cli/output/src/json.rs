//! Converts any API message to protobuf JSON.
//!
//! Invariant: the conversion uses the descriptors that server reflection serves, so the result matches what reflection
//! clients show: camelCase names, enums by name, 64-bit numbers as strings, and no default values.

use std::sync::OnceLock;

use prost::Message;
use prost_reflect::{DescriptorPool, DynamicMessage, SerializeOptions};
use serde_json::Value;

fn pool() -> &'static DescriptorPool {
    static POOL: OnceLock<DescriptorPool> = OnceLock::new();
    POOL.get_or_init(|| DescriptorPool::decode(skein_proto::FILE_DESCRIPTOR_SET).unwrap_or_default())
}

/// `name` is the name of the message in `skein.v1`.
pub fn of_message(name: &str, message: &impl Message) -> Value {
    serialized(name, &message.encode_to_vec(), &SerializeOptions::new())
}

/// Like `of_message`, but with the field names of the .proto files, which field paths also use.
pub fn with_field_names(name: &str, message: &impl Message) -> Value {
    serialized(name, &message.encode_to_vec(), &SerializeOptions::new().use_proto_field_name(true))
}

/// Decodes a message, so that its fields can be found by name.
pub fn dynamic(name: &str, message: &[u8]) -> Option<DynamicMessage> {
    DynamicMessage::decode(pool().get_message_by_name(&format!("skein.v1.{name}"))?, message).ok()
}

fn serialized(name: &str, message: &[u8], options: &SerializeOptions) -> Value {
    let serialize =
        |message: DynamicMessage| message.serialize_with_options(serde_json::value::Serializer, options).ok();
    dynamic(name, message).and_then(serialize).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use skein_proto::v1;

    use super::*;

    #[test]
    fn json_matches_reflection_clients() {
        let status = v1::ServiceStatus { desired: 3, ..Default::default() };
        let service = v1::Service {
            id: "0000000000001".to_owned(),
            generation: 7,
            status: Some(status),
            created_at: Some(prost_types::Timestamp { seconds: 1, nanos: 0 }),
            ..Default::default()
        };
        assert_eq!(
            of_message("Service", &service),
            json!({
                "id": "0000000000001", "generation": "7", "status": { "desired": 3 },
                "createdAt": "1970-01-01T00:00:01Z"
            })
        );
        let observed = v1::Observed { phase: v1::Phase::Ready.into(), attempt: 2, ..Default::default() };
        assert_eq!(of_message("Observed", &observed), json!({ "phase": "PHASE_READY", "attempt": 2 }));
        assert_eq!(of_message("NoSuchThing", &observed), Value::Null);
    }
}

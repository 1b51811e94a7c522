//! Table rows for the history of an instance.

use skein_proto::v1::{Desired, InstanceEvent};

use super::{TableRow, text};

impl TableRow for InstanceEvent {
    columns!(|event, now| {
        let wanted = match event.desired() {
            Desired::Run | Desired::Unspecified => String::new(),
            desired => text::enum_word(desired.as_str_name(), "DESIRED_"),
        };
        [
            column("AGE", text::age(event.at.as_ref(), now)),
            column("ATTEMPT", event.attempt.to_string()),
            column("PHASE", text::enum_word(event.phase().as_str_name(), "PHASE_")),
            column("WANTED", wanted),
            column("ACTOR", event.actor.clone()),
            wide("REVISION", event.revision.to_string()),
            column("CAUSE", event.cause.clone()),
        ]
    });

    name_and_json!(|row| row.revision.to_string(), "InstanceEvent");
}

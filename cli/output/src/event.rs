//! Table rows for events, and the one-line format used when following them.

use skein_proto::v1::{Event, Severity};

use super::{TableRow, text};

impl TableRow for Event {
    columns!(|event, _| {
        let subject = event.subject.clone().unwrap_or_default();
        let name = if subject.name.is_empty() { &subject.id } else { &subject.name };
        [
            column("TIME", text::instant(event.at.as_ref()).map(|at| at.to_string()).unwrap_or_default()),
            column("SEVERITY", severity(event).to_owned()),
            column("REASON", event.reason.clone()),
            column("SUBJECT", format!("{}/{name}", subject.kind)),
            wide("REVISION", event.revision.to_string()),
            wide("ACTOR", event.actor.clone()),
            column("MESSAGE", event.message.clone()),
        ]
    });

    name_and_json!(|row| row.sequence.to_string(), "Event");
}

fn severity(event: &Event) -> &'static str {
    match event.severity() {
        Severity::Warning => "warning",
        Severity::Info | Severity::Unspecified => "info",
    }
}

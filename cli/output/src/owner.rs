//! Table rows for the owners of names, and for exemptions.

use skein_common::Timestamp;
use skein_proto::v1::{Exemption, Owner};

use super::{Column, TableRow, column, text};

/// `host shop.example belongs to blog, shop`.
pub fn ownership(owner: &Owner) -> String {
    let (kind, name) = (kind(owner), &owner.name);
    if owner.stacks.is_empty() {
        return format!("{kind} {name} is reserved for operators");
    }
    format!("{kind} {name} belongs to {}", owner.stacks.join(", "))
}

fn kind(owner: &Owner) -> String {
    text::enum_word(owner.kind().as_str_name(), "NAME_KIND_")
}

impl TableRow for Owner {
    const COLUMNS: &'static [Column] = &[column("KIND"), column("NAME"), column("STACKS"), column("OWNED")];

    fn cells(&self, _now: Timestamp) -> Vec<String> {
        let stacks = if self.stacks.is_empty() { "(operators)".to_owned() } else { self.stacks.join(",") };
        let duration = if self.retained { "until released" } else { "while in use" };
        vec![kind(self), self.name.clone(), stacks, duration.to_owned()]
    }

    name_and_json!(|row| row.name.clone(), "Owner");
}

impl TableRow for Exemption {
    columns!(|exemption, _| {
        [column("OBJECT", exemption.object.clone()), column("IF CREATED AGAIN", exemption.denial.clone())]
    });

    name_and_json!(|row| row.object.clone(), "Exemption");
}

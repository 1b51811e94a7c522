//! Conversions of configs and their mounts.

use skein_common::{
    ConfigId,
    config::{ConfigMount, ConfigRef, ConfigSpec},
};

use crate::v1;

impl From<v1::ConfigSpec> for ConfigSpec {
    fn from(wire: v1::ConfigSpec) -> Self {
        let labels = wire.labels.into_iter().collect();
        Self { name: wire.name, labels, content: wire.content.to_vec().into() }
    }
}

outgoing! {
    ConfigSpec => v1::ConfigSpec { name, labels }
    to_wire(spec) { content: spec.content.to_vec().into() }
}

// An invalid id counts as absent, because the masters look up the name anyway.
field!(Option<ConfigId>, String, |id| id.map(|id| id.to_string()).unwrap_or_default(), |wire| {
    Result::ok(wire.parse())
});
mirror!(ConfigMount <=> v1::ConfigMount {
    config, id as config_id, target, uid, gid, mode, template, secret,
});
mirror!(ConfigRef <=> v1::ConfigRef { config, id as config_id });

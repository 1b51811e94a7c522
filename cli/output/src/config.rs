//! Table rows for configs.

use skein_proto::v1::Config;

use super::{TableRow, text};

impl TableRow for Config {
    columns!(|config, now| {
        let spec = config.spec.clone().unwrap_or_default();
        [
            column("NAME", spec.name.clone()),
            column("ID", config.id.clone()),
            column("SIZE", text::bytes(config.size_bytes)),
            column("AGE", text::age(config.created_at.as_ref(), now)),
            wide("LABELS", text::pairs(&spec.labels)),
        ]
    });

    name_and_json!(|row| row.spec.clone().unwrap_or_default().name, "Config");
}

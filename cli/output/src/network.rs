//! Table rows for networks.

use serde_json::Value;
use skein_proto::v1::Network;

use super::{TableRow, json};

impl TableRow for Network {
    columns!(|network, _| {
        let owners =
            if network.stacks.is_empty() { "(operators)".to_owned() } else { network.stacks.join(",") };
        let services: Vec<_> = network.services.iter().map(|service| service.name.as_str()).collect();
        [
            column("NAME", network.name.clone()),
            column("INTERNAL", if network.internal { "yes" } else { "no" }.to_owned()),
            column("OWNERS", owners),
            column("SERVICES", services.join(",")),
        ]
    });

    fn name(&self) -> String {
        self.name.clone()
    }

    fn json(&self) -> Value {
        json::of_message("Network", self)
    }
}

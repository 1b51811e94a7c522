//! Table rows for networks.

use skein_proto::v1::Network;

use super::TableRow;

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

    name_and_json!(|row| row.name.clone(), "Network");
}

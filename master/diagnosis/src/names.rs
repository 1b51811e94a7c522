//! The names by which findings refer to objects.

use skein_proto::v1::{Node, Service};

pub(crate) fn node_name(node: &Node) -> &str {
    node.description.as_ref().map_or(&node.id, |description| &description.name)
}

pub(crate) fn service_name(service: &Service) -> &str {
    service.spec.as_ref().map_or(&service.id, |spec| &spec.name)
}

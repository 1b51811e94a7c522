//! Sockets and connections to clients and instances, below the protocols that they carry.

pub(crate) mod client_stream;
pub(crate) mod coalescing_stream;
pub(crate) mod dial;
pub(crate) mod idle_connections;
pub(crate) mod instance_stream;
pub(crate) mod local_executor;
pub(crate) mod lost_nodes;
pub(crate) mod proxy_header;
pub(crate) mod splice;
pub(crate) mod udp_socket;
